//! Checks a specification against the [rights](NamespaceRights) of its namespace. Settings that are deployed already stay allowed.

use std::collections::{BTreeMap, BTreeSet};

use crate::desired::command::Command;
use crate::desired::draft::plain_fields;
use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Desired;
use crate::model::names_namespace;
use crate::model::{Cidr, ItemKind, NamespaceRights, ServiceKey, ServiceSpec};

/// A thing that a service takes from what all namespaces share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Demand<'a> {
    Priority(i32),
    Subnet(Cidr),
    Port(u16),
    Domain(&'a str),
    Network(&'a str),
    /// It gets that service's outputs, or keeps it off its nodes.
    Service(&'a ServiceKey),
}

fn demands(spec: &ServiceSpec) -> BTreeSet<Demand<'_>> {
    let mut all = BTreeSet::from([Demand::Priority(spec.policy.priority)]);
    for one in spec.containers() {
        for network in one
            .container
            .iter()
            .flat_map(|options| options.network_options.values())
        {
            all.extend(
                network
                    .subnet
                    .into_iter()
                    .chain(network.ipv6.as_ref().and_then(|v6| v6.subnet))
                    .map(Demand::Subnet),
            );
        }
        all.extend(
            one.ports
                .iter()
                .flat_map(|port| port.publications())
                .map(|place| Demand::Port(place.port)),
        );
        all.extend(
            one.traffic
                .http
                .iter()
                .map(|route| Demand::Domain(&route.host)),
        );
        all.extend(
            one.networks
                .iter()
                .filter(|network| network.is_external())
                .map(|network| Demand::Network(network.name())),
        );
        all.extend(
            one.depends_on
                .iter()
                .map(|on| &on.service)
                .chain(&one.placement.anti_affinity)
                .map(Demand::Service),
        );
    }
    all
}

impl Demand<'_> {
    /// If the rights lack it: its description, and the flag that grants it.
    fn excess(&self, rights: &NamespaceRights) -> Option<(String, &'static str)> {
        match *self {
            Self::Priority(priority) => (priority > rights.max_priority)
                .then(|| (format!("priority {priority}"), "max-priority")),
            Self::Subnet(subnet) => {
                let covers = |range: &Cidr| {
                    range.prefix() <= subnet.prefix() && range.contains(subnet.address())
                };
                (!rights.subnets.iter().any(covers))
                    .then(|| (format!("the subnet {subnet}"), "subnets"))
            }
            Self::Port(port) => (!rights
                .ports
                .as_ref()?
                .iter()
                .any(|[first, last]| (*first..=*last).contains(&port)))
            .then(|| (format!("port {port}"), "ports")),
            Self::Domain(host) => {
                let covers = |domain: &String| {
                    host.strip_suffix(domain)
                        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
                };
                (!rights.domains.as_ref()?.iter().any(covers))
                    .then(|| (format!("the host name '{host}'"), "domains"))
            }
            Self::Network(name) => (!rights.networks.as_ref()?.contains(name))
                .then(|| (format!("the shared network {name}"), "networks")),
            Self::Service(_) => None,
        }
    }
}

pub(super) fn check(
    current: &Desired,
    service: &ServiceKey,
    spec: &ServiceSpec,
    own: &BTreeSet<String>,
) -> Result<(), Rejection> {
    let namespace = service.namespace();
    let held = current
        .services
        .get(service)
        .map(|known| demands(&known.spec))
        .unwrap_or_default();
    for new in demands(spec).difference(&held) {
        if let Demand::Service(other) = new
            && other.namespace() != namespace
            && !names_namespace(own, other.namespace())
        {
            return Err(Rejection::Forbidden(format!(
                "service '{service}' names {other}, which is outside your namespaces; have an admin deploy it"
            )));
        }
        if let Some((what, flag)) = new.excess(current.trust.settings.rights(namespace)) {
            return Err(Rejection::Forbidden(format!(
                "service '{service}': its namespace has no right to {what}; an admin grants it with `dunlin namespace set {namespace} --{flag}`"
            )));
        }
    }
    Ok(())
}

/// Refuses only changes that take more, so that a namespace above its limit can shrink.
pub(super) fn check_bytes(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    let size = |spec| {
        serde_json::Value::from(plain_fields(spec))
            .to_string()
            .len() as u64
    };
    let mut written = BTreeMap::<_, Vec<_>>::new();
    for command in commands {
        match command {
            Command::Deploy { service, spec, .. } => written
                .entry(service.namespace())
                .or_default()
                .push(((None, service.name()), size(spec))),
            Command::PutItem { kind, item, new } => written
                .entry(item.namespace())
                .or_default()
                .push(((Some(*kind), item.name()), new.stored.len() as u64)),
            _ => {}
        }
    }
    for (namespace, written) in written {
        let services = current
            .services
            .iter()
            .filter(|(key, known)| key.namespace() == namespace && known.jobs.run.is_none());
        let mut sizes = BTreeMap::from_iter(
            services.map(|(key, known)| ((None, key.name()), size(&known.spec))),
        );
        for kind in ItemKind::ALL {
            let items = current
                .items
                .of(kind)
                .iter()
                .filter(|(key, _)| key.namespace() == namespace);
            sizes.extend(
                items.map(|(key, item)| ((Some(kind), key.name()), item.stored.len() as u64)),
            );
        }
        let (before, max) = (
            sizes.values().sum(),
            current.trust.settings.rights(namespace).state_bytes,
        );
        sizes.extend(written);
        if sizes.values().sum::<u64>() > max.max(before) {
            return Err(Rejection::Forbidden(format!(
                "namespace '{namespace}' may store {max} bytes of services, secrets and configs; remove some, or an admin grants more with `dunlin namespace set {namespace} --state-size`"
            )));
        }
    }
    Ok(())
}

impl Desired {
    fn demands_in(&self, namespace: &str) -> impl Iterator<Item = (&ServiceKey, Demand<'_>)> {
        let services = self
            .services
            .iter()
            .filter(move |(key, known)| key.namespace() == namespace && known.jobs.run.is_none());
        services
            .flat_map(|(key, known)| demands(&known.spec).into_iter().map(move |one| (key, one)))
    }

    /// The default rights, widened by what the namespace's services have.
    pub fn rights_in_use(&self, namespace: &str) -> NamespaceRights {
        let mut rights = NamespaceRights::default();
        for (_, one) in self.demands_in(namespace) {
            match one {
                Demand::Priority(priority) => {
                    rights.max_priority = rights.max_priority.max(priority)
                }
                Demand::Subnet(subnet) => drop(rights.subnets.insert(subnet)),
                Demand::Port(_) | Demand::Domain(_) | Demand::Network(_) | Demand::Service(_) => {}
            }
        }
        rights
    }

    /// What the namespace's services have beyond its rights.
    pub fn beyond_rights(&self, namespace: &str) -> impl Iterator<Item = String> {
        let rights = self.trust.settings.rights(namespace);
        self.demands_in(namespace).filter_map(|(service, one)| {
            Some(format!(
                "{service} keeps {} until it is changed or removed",
                one.excess(rights)?.0
            ))
        })
    }
}
