//! How the proxies handle a service's connections.
//!
//! These settings do not change what a replica runs, so they are not part of the revision: an edit takes effect in the
//! proxies and replaces no replica.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::rules::{Bandwidth, CallerRule, EgressRule};
use super::{Cidr, HttpRoute, ServiceKey};

/// How the proxies balance and forward a service's connections.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TrafficPolicy {
    /// How a replica is chosen.
    pub balance: Balance,
    /// Which replicas are preferred.
    pub prefer: Locality,
    /// With `prefer` at `any`: whether replicas in other zones get their share although this zone has some.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_zones: bool,
    /// Maximum number of connections from one node's proxy to one replica; further ones wait.
    pub max_connections: Option<u32>,
    /// Maximum number of connections that wait for a replica on one node; further ones are refused.
    pub max_pending: Option<u32>,
    /// Rate limit for the connections that one source opens through one node.
    pub rate_limit: Option<RateLimit>,
    /// Sources that may connect; all when empty.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub allow: Vec<Cidr>,
    /// Sources that may not connect, even if `allow` includes them.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub deny: Vec<Cidr>,
    /// Whether replicas get the client's address in the PROXY protocol.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// A share of the connections that goes to another service.
    pub split: Option<Split>,
    /// Milliseconds that one replica may take to accept a connection.
    pub connect_timeout_ms: Option<u64>,
    /// Milliseconds without traffic after which a connection is closed.
    pub idle_timeout_ms: Option<u64>,
    /// Milliseconds for which existing connections to a departing replica stay open.
    pub drain_ms: Option<u64>,
    /// Aliases of the service in its namespace, as the user wrote them: `web_app`, `store-db`, `room-one.chat-service`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub names: BTreeSet<String>,
    /// Names by which services of this namespace reach services elsewhere: `external_links` of a Compose file.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<String, ServiceKey>,
    /// Names of this namespace that DNS answers with another host name: Kubernetes' `ExternalName`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub external_names: BTreeMap<String, String>,
    /// Routes by which the cluster's HTTP proxy forwards requests to the service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub http: Vec<HttpRoute>,
    /// What the service's name resolves to. When absent, peers get own addresses and other callers the virtual one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint_mode: Option<EndpointMode>,
    /// The named endpoints of the namespace that lead to the service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub endpoints: BTreeMap<String, super::NamedEndpoint>,
    /// The services that may call, such as `web:5432`. When absent, the namespace's default or else the networks decide.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub callers: Option<Vec<CallerRule>>,
    /// The outside destinations that replicas may call, such as `api.example.com:443`. When absent, the namespace's
    /// default applies, or else any.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub egress: Option<Vec<EgressRule>>,
    /// The limits of each replica's traffic.
    #[serde(skip_serializing_if = "Bandwidth::is_unlimited")]
    pub bandwidth: Bandwidth,
}

/// The addresses that all containers get for a service's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum EndpointMode {
    /// Its virtual address.
    Vip,
    /// The own addresses of its replicas.
    Dnsrr,
}

impl TrafficPolicy {
    /// Whether a connection that bypassed the proxies would miss a rule.
    pub fn needs_proxy(&self) -> bool {
        self.balance != Balance::default()
            || self.max_connections.is_some()
            || self.rate_limit.is_some()
            || !self.allow.is_empty()
            || !self.deny.is_empty()
            || self.proxy_protocol.is_some()
            || self.split.is_some()
    }

    /// The first setting that only a proxy can honour, by its key in a Compose file.
    pub fn setting_of_proxy(&self) -> Option<&'static str> {
        let settings = [
            ("balance", self.balance != Balance::default()),
            ("max_connections", self.max_connections.is_some()),
            ("rate_limit", self.rate_limit.is_some()),
            ("allow", !self.allow.is_empty()),
            ("deny", !self.deny.is_empty()),
            ("proxy_protocol", self.proxy_protocol.is_some()),
            ("split", self.split.is_some()),
            ("connect_timeout", self.connect_timeout_ms.is_some()),
            ("idle_timeout", self.idle_timeout_ms.is_some()),
        ];
        settings
            .into_iter()
            .find_map(|(key, is_set)| is_set.then_some(key))
    }

    /// The preference in effect on a node that has a zone, or has none. Traffic stays in its zone, unless the service
    /// says otherwise or its policy needs the same choice of replicas everywhere.
    pub fn locality(&self, has_zone: bool) -> Locality {
        let needs_all = matches!(self.balance, Balance::SourceHash | Balance::Weighted);
        match self.prefer {
            Locality::Any if has_zone && !self.all_zones && !needs_all => Locality::Zone,
            set => set,
        }
    }

    /// Default milliseconds for which connections to a departing replica stay open: as long as Docker waits before it
    /// kills a container that was asked to stop.
    pub const DEFAULT_DRAIN_MS: u64 = 10_000;

    /// Milliseconds for which existing connections to a departing replica stay open.
    pub fn drain_ms(&self) -> u64 {
        self.drain_ms.unwrap_or(Self::DEFAULT_DRAIN_MS)
    }
}

/// How a replica is chosen for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Balance {
    /// The better of two random replicas, by response time and number of connections.
    #[default]
    RandomOfTwo,
    /// One after the other.
    RoundRobin,
    /// The one with the fewest open connections.
    LeastConnections,
    /// In proportion to the label `weight` of the replicas' nodes.
    Weighted,
    /// The same replica for the same source address, as long as that replica exists.
    SourceHash,
}

/// Which replicas are preferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Locality {
    /// No preference within a zone.
    #[default]
    Any,
    /// Replicas on this node, then those in its zone, then the others.
    Node,
    /// Replicas in this node's zone (label `zone`), then the others.
    Zone,
}

/// A rate limit for one source: an IPv4 address or an IPv6 /64 network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RateLimit {
    /// Sustained connections per second, at least 1.
    pub per_second: u32,
    /// Connections allowed in one burst, at least 1.
    pub burst: u32,
}

/// Versions of the PROXY protocol (haproxy's `proxy-protocol.txt`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ProxyProtocol {
    /// One line of text.
    V1,
    /// Binary.
    V2,
}

/// A share of connections for another service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Split {
    /// The other service. It must have the same target port.
    pub service: ServiceKey,
    /// Percentage of connections that go to the other service, 0 to 100; none while it has no ready replica.
    pub percent: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_stays_in_its_zone_unless_the_service_needs_all_replicas() {
        let usual = TrafficPolicy::default();
        assert_eq!(usual.locality(true), Locality::Zone);
        assert_eq!(usual.locality(false), Locality::Any);
        let with = |all_zones, balance| {
            let policy = TrafficPolicy {
                all_zones,
                balance,
                ..TrafficPolicy::default()
            };
            policy.locality(true)
        };
        assert_eq!(with(true, Balance::RoundRobin), Locality::Any);
        assert_eq!(with(false, Balance::SourceHash), Locality::Any);
        assert_eq!(with(false, Balance::Weighted), Locality::Any);
    }
}
