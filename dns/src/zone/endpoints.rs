//! The names of named endpoints, also in the forms that Kubernetes gives them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use dunlin_model::route::{Presence, ReplicaRoute, RouteTable};
use dunlin_model::{NamedEndpoint, NamedPort, ServiceKey, Slot};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::records::address_record;
use super::replicas::path;
use super::{Caller, RecordSet, TTL, Zone, wire};
use crate::wire::WireName;

const SVC: &[u8] = b"\x03svc";
const CLUSTER_LOCAL: &[u8] = b"\x07cluster\x05local";

#[derive(Debug)]
pub(super) struct Named {
    name: ServiceKey,
    /// The path of the route with its virtual address.
    route: Vec<u8>,
    /// The path of each member, with its part.
    members: Vec<(Vec<u8>, NamedEndpoint)>,
}

pub(super) fn index(table: &RouteTable) -> BTreeMap<Vec<u8>, Named> {
    let path = |key: &ServiceKey| path(key.name(), key.namespace());
    let all = table.endpoints.iter().map(|(name, members)| {
        let members = members
            .iter()
            .map(|(key, part)| (path(key), part.clone()))
            .collect();
        (
            path(name),
            Named {
                name: name.clone(),
                route: path(&name.of_endpoint()),
                members,
            },
        )
    });
    all.collect()
}

pub(super) fn aliases(table: &RouteTable) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let all = table.services.iter().flat_map(|(key, route)| {
        route.traffic.external_names.iter().map(|(name, host)| {
            let labels = Vec::from_iter(host.split('.').map(wire));
            (path(name, key.namespace()), labels.concat())
        })
    });
    all.collect()
}

/// A query for a named endpoint, or for a name below one.
pub(crate) struct Asked<'z, 'n> {
    zone: &'z Zone,
    endpoint: &'z Named,
    /// The labels before the endpoint's name.
    below: &'n [u8],
    /// Whether the name ends in the cluster's own suffix, where a service of the same name has further names.
    pub(crate) is_native: bool,
}

impl Zone {
    pub(crate) fn has_endpoints(&self) -> bool {
        !self.endpoints.is_empty()
    }

    pub(crate) fn has_aliases(&self) -> bool {
        !self.aliases.is_empty()
    }

    fn may_follow_endpoint(&self, ending: &[u8]) -> bool {
        let domain = ending.strip_prefix(SVC);
        ending == self.suffix_wire()
            || domain
                .is_some_and(|domain| [&[], CLUSTER_LOCAL, self.suffix_wire()].contains(&domain))
    }

    /// The host name that an external name stands for.
    pub(crate) fn alias(&self, name: &WireName) -> Option<&[u8]> {
        let ending = name.from_label(2);
        let host = self.aliases.get(name.as_bytes().strip_suffix(ending)?)?;
        self.may_follow_endpoint(ending).then_some(host)
    }

    /// `None` for all other names, so that those of a real Kubernetes cluster are still forwarded.
    pub(crate) fn endpoint<'n>(&self, name: &'n WireName) -> Option<Asked<'_, 'n>> {
        // At most a port and a protocol come before the endpoint's name.
        (0..=2).find_map(|first| {
            let (from, ending) = (name.from_label(first), name.from_label(first + 2));
            let is_native = ending == self.suffix_wire();
            if !self.may_follow_endpoint(ending) {
                return None;
            }
            let endpoint = self.endpoints.get(from.strip_suffix(ending)?)?;
            Some(Asked {
                zone: self,
                endpoint,
                below: name.as_bytes().strip_suffix(from)?,
                is_native,
            })
        })
    }
}

impl<'z> Asked<'z, '_> {
    /// The records, which may be none. `None` if there is no such name.
    pub(crate) fn records(
        &self,
        kind: RecordType,
        caller: Option<&Caller<'z>>,
    ) -> Option<Cow<'z, RecordSet>> {
        let parts = || self.endpoint.members.iter().map(|(_, part)| part);
        let is_port = parts()
            .flat_map(|part| &part.ports)
            .any(|port| self.means(port));
        let has_addresses = self.below.is_empty()
            || self
                .endpoint
                .members
                .iter()
                .any(|member| self.replicas(member, false).next().is_some());
        if !is_port && !has_addresses {
            return None;
        }
        let found = match kind {
            RecordType::SRV if is_port => self.services().map(Cow::Owned),
            RecordType::A | RecordType::ANY if has_addresses => {
                let gets_own = !self.below.is_empty() || parts().all(|part| part.headless);
                let own = caller
                    .filter(|_| gets_own)
                    .and_then(|caller| self.own_addresses(caller));
                own.map(Cow::Owned)
                    .or_else(|| self.virtual_addresses().map(Cow::Borrowed))
            }
            _ => None,
        };
        Some(found.unwrap_or_else(|| Cow::Owned(RecordSet::none())))
    }

    fn means(&self, port: &NamedPort) -> bool {
        self.below.is_empty()
            || self.below == path(&format!("_{}", port.name), &format!("_{}", port.protocol))
    }

    /// The replicas of a member that the name stands for, or with `all` those of the whole endpoint.
    fn replicas(
        &self,
        (member, part): &'z (Vec<u8>, NamedEndpoint),
        all: bool,
    ) -> impl Iterator<Item = &'z ReplicaRoute> {
        let worst = if part.unready {
            Presence::Coming
        } else {
            Presence::Ready
        };
        let replicas = self
            .zone
            .replicas
            .service(member)
            .into_iter()
            .flat_map(|(_, replicas)| &replicas.all);
        let chosen = replicas.filter(|replica| {
            part.slot
                .is_none_or(|only| replica.slot == Slot::Replica(only))
        });
        chosen.filter(move |replica| match all || self.below.is_empty() {
            true => replica.presence <= worst,
            false => replica
                .host_name
                .as_ref()
                .is_some_and(|host| *wire(host) == *self.below),
        })
    }

    fn own_addresses(&self, caller: &Caller<'z>) -> Option<RecordSet> {
        let (owner, mut records) = (self.zone.suffix.name(), Vec::new());
        for member in &self.endpoint.members {
            let addresses = caller.choose(self.replicas(member, false), Presence::Coming)?;
            records.extend(
                addresses
                    .into_iter()
                    .map(|address| address_record(owner, TTL, address.into())),
            );
        }
        Some(RecordSet::new(owner, &records).unwrap_or_else(RecordSet::none))
    }

    fn virtual_addresses(&self) -> Option<&'z RecordSet> {
        let services = &self.zone.services;
        if self.below.is_empty() {
            return services
                .get(&self.endpoint.route)?
                .own_addresses(RecordType::A);
        }
        self.endpoint.members.iter().find_map(|member| {
            services
                .get(&member.0)?
                .of_slot(self.replicas(member, false).next()?.slot, RecordType::A)
        })
    }

    fn services(&self) -> Option<RecordSet> {
        let name = &self.endpoint.name;
        let whole = format!("{}.{}.svc.cluster.local.", name.name(), name.namespace());
        let mut targets = std::collections::BTreeSet::new();
        for member in &self.endpoint.members {
            for port in member.1.ports.iter().filter(|port| self.means(port)) {
                let hosts = self
                    .replicas(member, true)
                    .filter_map(|replica| replica.host_name.as_ref());
                match member.1.headless {
                    true => {
                        targets.extend(hosts.map(|host| (format!("{host}.{whole}"), port.target)))
                    }
                    false => targets.extend([(whole.clone(), port.port)]),
                }
            }
        }
        // The owner becomes a pointer to the question. No target ends in this name, so none points into the question.
        let owner = Name::from_ascii("invalid.").ok()?;
        let records = targets.into_iter().filter_map(|(host, port)| {
            let data = SRV::new(0, 1, port, Name::from_ascii(host).ok()?);
            Some(Record::from_rdata(owner.clone(), TTL, RData::SRV(data)))
        });
        RecordSet::new(&owner, &Vec::from_iter(records))
    }
}
