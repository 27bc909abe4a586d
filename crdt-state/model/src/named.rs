//! Names with a virtual address and a port map of their own, which lead to one service or several.

use serde::{Deserialize, Serialize};

use super::{Protocol, ServiceKey};

/// A service's part in a named endpoint, which Kubernetes calls a Service. All members list it under the same name.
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
    /// The port on hosts. Only one member has it, and lists it among its own ports too.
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
