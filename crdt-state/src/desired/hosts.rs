//! Each host name has one owner: the cluster if it serves the name itself, or else the namespace that had it first.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
use super::snapshot::Desired;
use crate::model::{HttpRoute, PanelSite, ServiceKey, ServiceSpec};

impl Desired {
    /// The host names that the cluster serves itself, each with the service that stands for it in routes. Deploys and the
    /// route table both give way to them. A service's wildcard may cover one, because the proxy prefers exact names.
    pub(crate) fn cluster_hosts(&self) -> BTreeMap<String, ServiceKey> {
        let panel = || {
            let config = self.items.configs.get(&PanelSite::config().ok()?)?;
            let site: PanelSite = serde_json::from_slice(&config.stored).ok()?;
            Some((site.host, PanelSite::service()?))
        };
        panel().into_iter().collect()
    }
}

/// The services that name each host, so that a large deploy does not compare its routes with all others.
#[derive(Debug, Default)]
pub(super) struct HostIndex {
    cluster: BTreeMap<String, ServiceKey>,
    named: BTreeMap<String, BTreeSet<ServiceKey>>,
    /// Indexed by the part after the first label, which a wildcard such as `*.example.org` covers.
    below: BTreeMap<String, BTreeSet<ServiceKey>>,
}

impl HostIndex {
    fn of(desired: &Desired) -> Self {
        let mut index = Self {
            cluster: desired.cluster_hosts(),
            ..Self::default()
        };
        for (service, known) in &desired.services {
            index.add(service, &known.spec);
        }
        index
    }

    fn add(&mut self, service: &ServiceKey, spec: &ServiceSpec) {
        for HttpRoute { host, .. } in &spec.traffic.http {
            let named = self.named.entry(host.clone()).or_default();
            named.insert(service.clone());
            if let Some((_, rest)) = host.split_once('.') {
                let below = self.below.entry(rest.to_owned()).or_default();
                below.insert(service.clone());
            }
        }
    }

    /// All services that have, or had, a host name that overlaps with `host`.
    fn candidates(&self, host: &str) -> impl Iterator<Item = &ServiceKey> {
        let rest = host.split_once('.').map(|(_, rest)| rest);
        let wide = rest.and_then(|rest| self.named.get(&format!("*.{rest}")));
        let below = host.strip_prefix("*.");
        let below = below.and_then(|below| self.below.get(below));
        let found = [self.named.get(host), wide, below];
        found.into_iter().flatten().flatten()
    }
}

impl Draft {
    /// A host name in `spec` that a service of another namespace already has, and that service. Services of one
    /// namespace may share a name, each with its own paths. A wildcard such as `*.example.org` also claims the names
    /// below it. Routes with `yields` are ignored.
    pub(super) fn host_clash<'a>(
        &'a self,
        service: &ServiceKey,
        spec: &'a ServiceSpec,
    ) -> Option<(&'a str, &'a ServiceKey)> {
        let insisting = spec.traffic.http.iter().filter(|route| !route.yields);
        insisting.into_iter().find_map(|route| {
            let holder = self.host_holder(service, &route.host);
            holder.map(|holder| (route.host.as_str(), holder))
        })
    }

    /// The specification without those `yields` routes that clash with another namespace.
    pub(super) fn without_taken_hosts<'a>(
        &self,
        service: &ServiceKey,
        spec: Cow<'a, ServiceSpec>,
    ) -> Cow<'a, ServiceSpec> {
        let gives_way =
            |route: &HttpRoute| route.yields && self.host_holder(service, &route.host).is_some();
        if !spec.traffic.http.iter().any(gives_way) {
            return spec;
        }
        let mut spec = spec.into_owned();
        spec.traffic.http.retain(|route| !gives_way(route));
        Cow::Owned(spec)
    }

    /// Adds the specification's host names to the index, for later commands of the proposal.
    pub(super) fn note_hosts(&mut self, service: &ServiceKey, spec: &ServiceSpec) {
        if let Some(hosts) = self.hosts.get_mut() {
            hosts.add(service, spec);
        }
    }

    fn host_holder(&self, service: &ServiceKey, host: &str) -> Option<&ServiceKey> {
        let hosts = self.hosts.get_or_init(|| HostIndex::of(&self.desired));
        if let Some(own) = hosts.cluster.get(host) {
            return Some(own);
        }
        hosts.candidates(host).find(|other| {
            // An earlier command may have removed the name from that service.
            let known = self.desired.services.get(*other).into_iter();
            let mut held = known.flat_map(|known| &known.spec.traffic.http);
            other.namespace() != service.namespace() && held.any(|held| same_name(host, &held.host))
        })
    }
}

/// Whether one request can match both names.
fn same_name(one: &str, other: &str) -> bool {
    let covers = |wide: &str, name: &str| {
        let below = wide.strip_prefix("*.");
        below.is_some_and(|below| name.split_once('.').is_some_and(|(_, rest)| rest == below))
    };
    one == other || covers(one, other) || covers(other, one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_meet_where_one_request_may_be_for_both() {
        for (one, other, meet) in [
            ("a.org", "a.org", true),
            ("*.a.org", "x.a.org", true),
            ("x.a.org", "*.a.org", true),
            ("*.a.org", "a.org", false),
            ("*.a.org", "y.x.a.org", false),
            ("", "a.org", false),
            ("", "", true),
        ] {
            assert_eq!(same_name(one, other), meet, "{one} {other}");
        }
    }

    #[test]
    fn the_index_finds_each_name_that_meets_another() {
        let names = [
            "",
            "org",
            "a.org",
            "x.a.org",
            "y.x.a.org",
            "*.org",
            "*.a.org",
            "*.x.a.org",
        ];
        let service: ServiceKey = "shop/web".parse().unwrap();
        for held in names {
            let mut spec = ServiceSpec::default();
            spec.traffic.http = vec![HttpRoute {
                host: held.to_owned(),
                ..HttpRoute::default()
            }];
            let mut index = HostIndex::default();
            index.add(&service, &spec);
            for asked in names {
                let found = index.candidates(asked).next().is_some();
                assert_eq!(found, same_name(asked, held), "{asked} {held}");
            }
        }
    }
}
