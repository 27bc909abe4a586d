//! Names with a virtual address and a port map of their own, which lead to one service or several.

use serde::{Deserialize, Serialize};

use super::{
    HostPort, HttpRoute, PortSpec, Protocol, Publication, PublishMode, ServiceKey, ServiceSpec,
};

/// A service's part in a named endpoint, which Kubernetes calls a Service. All members list it under the same name,
/// each with its published ports and HTTP routes, so it outlives any one of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct NamedEndpoint {
    /// The port map.
    pub ports: Vec<NamedPort>,
    /// Whether containers get the replicas' own addresses for the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub headless: bool,
    /// Whether replicas that are not ready count too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unready: bool,
    /// Whether one client always reaches the same replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sticky: bool,
    /// The only slot that takes part; all when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
}

/// A port of a named endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct NamedPort {
    /// Its name in SRV records.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The port of this member.
    pub target: u16,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The port on hosts. Every member lists it among its own ports too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published: Option<u16>,
    /// Whether a deploy may choose another port on hosts, if that one is taken.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub movable: bool,
}

impl ServiceKey {
    /// The entry of the route table for the named endpoint of this name. A service may have the name itself.
    #[must_use]
    pub fn of_endpoint(&self) -> Self {
        self.marked("--svc", "")
    }
}

impl NamedPort {
    /// Kubernetes' range of node ports, in an order that depends on the port and the name of its endpoint.
    pub fn node_ports(&self, endpoint: &str) -> impl Iterator<Item = u16> + use<> {
        const FIRST: u16 = 30_000;
        const COUNT: u16 = 2_768;
        let [a, b, ..] = *blake3::hash(format!("{endpoint} {}", self.port).as_bytes()).as_bytes();
        let start = u16::from_be_bytes([a, b]) % COUNT;
        (0..COUNT).map(move |step| FIRST + (start + step) % COUNT)
    }
}

impl NamedEndpoint {
    fn published(&self) -> impl Iterator<Item = HostPort> {
        self.ports.iter().filter_map(|named| {
            Some(HostPort {
                port: named.published?,
                protocol: named.protocol,
            })
        })
    }
}

impl PortSpec {
    pub fn publish(&mut self, port: u16) {
        match self.published {
            None => self.published = Some(port),
            Some(_) => self.also.push(Publication {
                port,
                host_ip: None,
            }),
        }
    }
}

impl ServiceSpec {
    /// A port of a pod, which is added if it is new.
    pub fn declare(&mut self, target: u16, protocol: Protocol) -> &mut PortSpec {
        // Sorted, so that the order of the objects does not change the revision.
        let found = self
            .ports
            .binary_search_by_key(&(target, protocol), |port| (port.target, port.protocol));
        let index = found.unwrap_or_else(|index| {
            self.ports.insert(
                index,
                PortSpec {
                    target,
                    protocol,
                    ..PortSpec::default()
                },
            );
            index
        });
        &mut self.ports[index]
    }

    /// The named endpoint for which the service publishes this port.
    pub fn endpoint_at(&self, port: HostPort) -> Option<&str> {
        let mut all = self.traffic.endpoints.iter();
        all.find(|(_, part)| part.published().any(|own| own == port))
            .map(|(name, _)| name.as_str())
    }

    /// A named endpoint of both services for which they have different published ports or routes. The proxies would
    /// serve those of both, also a route without the other's protection.
    pub fn disputed_endpoint(&self, other: &Self) -> Option<&str> {
        let entrances = |spec: &Self, name: &str| {
            let ports = Vec::from_iter(spec.traffic.endpoints.get(name)?.published());
            let routes = spec
                .traffic
                .http
                .iter()
                .filter(|route| route.endpoint == name);
            Some((
                ports,
                routes.map(HttpRoute::as_clients_see_it).collect::<Vec<_>>(),
            ))
        };
        let mut names = self.traffic.endpoints.keys().map(String::as_str);
        names.find(|name| {
            other.traffic.endpoints.contains_key(*name)
                && entrances(self, name) != entrances(other, name)
        })
    }

    /// Makes an earlier specification fit to replace the present one. Its project, its named endpoints and its rules
    /// for calls do not depend on a revision, and a hook does not run again.
    pub fn prepare_rollback(&mut self, present: &Self) {
        self.policy.project.clone_from(&present.policy.project);
        self.skip_hook();
        self.take_rules(present);
        if self.is_of_kubernetes() && present.is_of_kubernetes() && self.job.is_none() {
            self.take_endpoints(present);
        }
    }

    /// Takes `callers`, `egress` and `bandwidth` from another specification, since only a file may change them.
    pub fn take_rules(&mut self, other: &Self) {
        self.traffic.callers.clone_from(&other.traffic.callers);
        self.traffic.egress.clone_from(&other.traffic.egress);
        self.traffic.bandwidth = other.traffic.bandwidth;
        self.require_features();
    }

    fn take_endpoints(&mut self, present: &Self) {
        for port in self
            .ports
            .iter_mut()
            .filter(|port| port.publish_mode == PublishMode::Ingress)
        {
            (port.published, port.also) = (None, Vec::new());
        }
        let earlier = std::mem::take(&mut self.traffic.endpoints);
        self.traffic.http.clone_from(&present.traffic.http);
        for (name, mut part) in present.traffic.endpoints.clone() {
            for port in &mut part.ports {
                // The earlier program may listen on another port.
                let known = earlier.get(&name).into_iter().flat_map(|old| &old.ports);
                let mut known = known.filter(|old| old.protocol == port.protocol);
                let old = known
                    .clone()
                    .find(|old| old.name == port.name)
                    .or_else(|| known.find(|old| old.port == port.port));
                let target = old.map_or(port.target, |old| old.target);
                for (route, now) in self.traffic.http.iter_mut().zip(&present.traffic.http) {
                    if now.endpoint == name
                        && now.port == Some(port.target)
                        && port.protocol == Protocol::Tcp
                    {
                        route.port = Some(target);
                    }
                }
                port.target = target;
                if part.headless {
                    port.port = target;
                }
                let own = self.declare(target, port.protocol);
                if let Some(published) = port.published {
                    own.publish(published);
                }
            }
            self.traffic.endpoints.insert(name, part);
        }
    }
}
