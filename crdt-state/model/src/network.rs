//! Networks: groups of services that may connect to each other.
//!
//! Services that share a network reach each other, by the proxies and by their own addresses; others do not. A name
//! belongs to its namespace, so services outside cannot join. Services of different namespaces connect through networks
//! that both declare external.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Cidr, ServiceKey};

pub const DEFAULT_NETWORK: &str = "default";

/// Prefix of the name of a cluster-wide network.
const EXTERNAL: &str = "*/";

/// Longest name, in bytes. Container engines get the name with Dunlin's own prefix.
const MAX_NAME: usize = 63;

/// A network as a service names it: `back` belongs to the service's namespace, `*/back` to the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network {
    name: String,
    external: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "'{0}' is not a network name: use up to {MAX_NAME} of a-z, A-Z, 0-9, '_', '.' and '-', and \
     start with a letter or a digit"
)]
pub struct BadNetwork(String);

/// The networks of one service by their full names: `shop/back`, `*/back`.
pub type Networks = BTreeSet<String>;

impl Network {
    /// A network of the service's own namespace, or of the cluster.
    ///
    /// # Errors
    /// When the name breaks the rules of Docker's networks.
    pub fn new(name: &str, external: bool) -> Result<Self, BadNetwork> {
        let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
        let starts = name.starts_with(|c: char| c.is_ascii_alphanumeric());
        if starts && name.len() <= MAX_NAME && name.chars().all(inner) {
            let name = name.to_owned();
            return Ok(Self { name, external });
        }
        Err(BadNetwork(name.chars().take(80).collect()))
    }

    /// The name without its namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the network is cluster-wide.
    pub fn is_external(&self) -> bool {
        self.external
    }

    /// The network's full name for a service in `namespace`.
    pub fn full(&self, namespace: &str) -> String {
        match self.external {
            true => self.to_string(),
            false => format!("{namespace}/{}", self.name),
        }
    }
}

/// A service's options for one of its networks on the hosts that run it. They require a container engine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NetworkOptions {
    /// Whether the network reaches only services of the cluster, with no outside access.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// The subnet on each host; a free one when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub subnet: Option<Cidr>,
    /// Whether a service has a static address in the network, so that exactly this subnet is required.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fixed: bool,
    /// The range from which replicas without a static address get one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub ip_range: Option<Cidr>,
    /// The host's address in the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub gateway: Option<Ipv4Addr>,
    /// Bytes of the largest packet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The static IPv4 address of the service's replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub ipv4_address: Option<Ipv4Addr>,
    /// IPv6 addressing; containers get no IPv6 address when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<Ipv6Options>,
    /// The static IPv6 address of the service's replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub ipv6_address: Option<Ipv6Addr>,
}

/// IPv6 addressing of a network on each host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Ipv6Options {
    /// The subnet; a free one when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub subnet: Option<Cidr>,
    /// The range from which replicas without a static address get one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub ip_range: Option<Cidr>,
    /// The host's address in the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub gateway: Option<Ipv6Addr>,
}

impl NetworkOptions {
    /// The static addresses of the service's replica.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.ipv4_address.map(IpAddr::V4);
        v4.into_iter().chain(self.ipv6_address.map(IpAddr::V6))
    }

    pub fn has_address(&self) -> bool {
        self.addresses().next().is_some()
    }

    /// Identifies the shared options, unless all have their defaults. Names of bridges contain it.
    pub fn hash(&self) -> Option<String> {
        let shared = Some(self.shared()).filter(|shared| *shared != Self::default())?;
        let text = serde_json::to_string(&shared).unwrap_or_default();
        Some(blake3::hash(text.as_bytes()).to_hex()[..8].to_owned())
    }

    /// The options that apply to every service in the network.
    #[must_use]
    pub fn shared(&self) -> Self {
        Self {
            ipv4_address: None,
            ipv6_address: None,
            ..self.clone()
        }
    }
}

/// The full names of a service's networks; its namespace's default network if it names none.
pub fn networks_of(key: &ServiceKey, named: &BTreeSet<Network>) -> Networks {
    let namespace = key.namespace();
    if named.is_empty() {
        return Networks::from([format!("{namespace}/{DEFAULT_NETWORK}")]);
    }
    named.iter().map(|n| n.full(namespace)).collect()
}

/// Whether services in these networks may connect to each other.
pub fn share_network(one: &Networks, other: &Networks) -> bool {
    !one.is_disjoint(other)
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.external { EXTERNAL } else { "" };
        write!(f, "{mark}{}", self.name)
    }
}

impl FromStr for Network {
    type Err = BadNetwork;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix(EXTERNAL) {
            Some(name) => Self::new(name, true),
            None => Self::new(text, false),
        }
    }
}

impl TryFrom<String> for Network {
    type Error = BadNetwork;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(key: &str, names: &[&str]) -> Networks {
        let named = names.iter().map(|name| name.parse().unwrap()).collect();
        networks_of(&key.parse().unwrap(), &named)
    }

    #[test]
    fn names_are_of_their_namespace_unless_both_call_them_external() {
        let table = [
            ("a/web", &[][..], "a/db", &[][..], true),
            ("a/web", &[], "b/db", &[], false),
            ("a/web", &["default"], "a/db", &[], true),
            ("a/web", &["front"], "a/db", &[], false),
            ("a/web", &["front", "back"], "a/db", &["back"], true),
            ("a/web", &["front"], "a/db", &["back"], false),
            ("a/web", &["back"], "b/db", &["back"], false),
            ("a/web", &["*/back"], "b/db", &["*/back"], true),
            ("a/web", &["back"], "b/db", &["*/back"], false),
            ("a/web", &["back"], "a/db", &["*/back"], false),
        ];
        for (one, its, other, theirs, expected) in table {
            let (a, b) = (of(one, its), of(other, theirs));
            assert_eq!(share_network(&a, &b), expected, "{a:?} {b:?}");
            assert_eq!(share_network(&b, &a), expected, "{a:?} {b:?}");
        }
    }

    #[test]
    fn names_are_read_as_they_are_written() {
        for text in ["front", "front_end.2", "*/back", "0"] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), text);
        }
        let long = "a".repeat(MAX_NAME + 1);
        for bad in ["", "*/", "*", "a/b", "-a", "a b", "ä", "*/*/a", &long] {
            assert!(bad.parse::<Network>().is_err(), "{bad}");
        }
        // A service cannot name another namespace's network.
        assert!("shop/back".parse::<Network>().is_err());
    }
}
