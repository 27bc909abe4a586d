//! An index of single replicas by service, host name and own address.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_model::route::{ReplicaRoute, ServiceReplicas};
use dunlin_model::{ServiceKey, ServiceSpec};

use super::wire;

/// The position of a service, and of a replica in it.
type Place = (usize, usize);

#[derive(Debug, Default)]
pub(super) struct ReplicaNames {
    /// Sorted by path: the service and its namespace in wire form.
    services: Vec<(Box<[u8]>, ServiceKey, ServiceReplicas)>,
    /// By host name and namespace, in wire form.
    names: BTreeMap<Vec<u8>, Vec<Place>>,
    /// The same with an external network in place of the namespace.
    shared: BTreeMap<Vec<u8>, Vec<Place>>,
    addresses: BTreeMap<Ipv4Addr, Vec<Place>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Replica<'z> {
    pub(super) path: &'z [u8],
    pub(super) key: &'z ServiceKey,
    pub(super) spec: &'z ServiceSpec,
    pub(super) route: &'z ReplicaRoute,
}

/// A name below a namespace, in wire form.
pub(super) fn path(name: &str, namespace: &str) -> Vec<u8> {
    name.to_ascii_lowercase()
        .split('.')
        .chain([namespace])
        .flat_map(wire)
        .collect()
}

impl Replica<'_> {
    /// Its names, the one that it calls itself by first.
    pub(super) fn names(&self) -> impl Iterator<Item = String> + use<> {
        let ReplicaRoute {
            host_name,
            container,
            ..
        } = self.route;
        let domain = self
            .spec
            .container
            .as_ref()
            .and_then(|options| options.domainname.as_ref());
        let full = host_name
            .as_ref()
            .or(container.as_ref())
            .zip(domain)
            .map(|(host, domain)| format!("{host}.{domain}"));
        let is_valid = |name: &String| name.split('.').all(|label| (1..=63).contains(&label.len()));
        [full, host_name.clone(), container.clone()]
            .into_iter()
            .flatten()
            .filter(is_valid)
    }
}

impl ReplicaNames {
    pub(super) fn new(services: &BTreeMap<ServiceKey, ServiceReplicas>) -> Self {
        let services = services.iter().map(|(key, replicas)| {
            (
                path(key.name(), key.namespace()).into(),
                key.clone(),
                replicas.clone(),
            )
        });
        let mut index = Self {
            services: services.collect(),
            ..Self::default()
        };
        index.services.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (service, (own, key, replicas)) in index.services.iter().enumerate() {
            for (at, route) in replicas.all.iter().enumerate() {
                let replica = Replica {
                    path: own,
                    key,
                    spec: &replicas.spec,
                    route,
                };
                for name in replica.names() {
                    for network in replicas
                        .spec
                        .networks
                        .iter()
                        .filter(|network| network.is_external())
                    {
                        index
                            .shared
                            .entry(path(&name, network.name()))
                            .or_default()
                            .push((service, at));
                    }
                    index
                        .names
                        .entry(path(&name, key.namespace()))
                        .or_default()
                        .push((service, at));
                }
                for address in &route.addresses {
                    index
                        .addresses
                        .entry(address.ip)
                        .or_default()
                        .push((service, at));
                }
            }
        }
        index
    }

    pub(super) fn service(&self, path: &[u8]) -> Option<(&ServiceKey, &ServiceReplicas)> {
        let at = self
            .services
            .binary_search_by(|(known, ..)| (**known).cmp(path))
            .ok()?;
        self.services
            .get(at)
            .map(|(_, key, replicas)| (key, replicas))
    }

    pub(super) fn named(&self, path: &[u8]) -> impl Iterator<Item = Replica<'_>> + use<'_> {
        self.at(self.names.get(path))
    }

    pub(super) fn shared(&self, path: &[u8]) -> impl Iterator<Item = Replica<'_>> + use<'_> {
        self.at(self.shared.get(path))
    }

    pub(super) fn with(&self, address: Ipv4Addr) -> impl Iterator<Item = Replica<'_>> {
        self.at(self.addresses.get(&address))
    }

    fn at<'z>(&'z self, places: Option<&'z Vec<Place>>) -> impl Iterator<Item = Replica<'z>> {
        places.into_iter().flatten().filter_map(|(service, at)| {
            let (path, key, replicas) = self.services.get(*service)?;
            Some(Replica {
                path,
                key,
                spec: &replicas.spec,
                route: replicas.all.get(*at)?,
            })
        })
    }
}
