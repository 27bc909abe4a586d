//! Networks between hosts that an admin has declared private.

use serde::{Deserialize, Serialize};

/// A private network, by its subnet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PrivateNetworkRequest {
    /// A subnet of IPv4, such as `10.0.0.0/24`.
    pub subnet: String,
}

/// The private networks, and the paths of packets between their hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PrivateNetworks {
    /// The declared subnets.
    pub subnets: Vec<String>,
    /// All members by name. Empty while no network is private.
    pub nodes: Vec<PrivateNode>,
}

/// A node's use of private networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PrivateNode {
    /// The node's name.
    pub name: String,
    /// Its address in a private network.
    pub address: Option<String>,
    /// Why it does not use the direct path.
    pub obstacle: Option<String>,
    /// Its paths to the nodes of that network whose containers share a network with its own. All others use QUIC.
    pub paths: Vec<PrivatePath>,
}

/// The way of packets to another node of the same private network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PrivatePath {
    /// The other node's name.
    pub to: String,
    /// Whether packets stay in the kernel, without encryption. Otherwise they use QUIC.
    pub direct: bool,
    /// Why they use QUIC.
    pub why: Option<String>,
}
