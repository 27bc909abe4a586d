//! Networks between hosts that an admin has declared private. Packets cross them in the kernel, without encryption.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{Cidr, NodeId};

/// The most private networks of a cluster.
pub const MAX_PRIVATE_NETWORKS: usize = 32;

/// The UDP port of VXLAN. Swarm and Flannel may run on the same hosts, and use 4789 and 8472.
pub const DIRECT_PORT: u16 = 4793;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadPrivateNetwork {
    #[error("'{0:.60}' is not a subnet of IPv4 such as 10.0.0.0/24")]
    Syntax(String),
    #[error(
        "{0} has public addresses; a private network lies in 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 or 100.64.0.0/10"
    )]
    Public(Cidr),
}

/// Reads a subnet that may be declared private.
///
/// # Errors
/// When it has no room for two hosts, or packets to it could cross the internet.
pub fn private_network(text: &str) -> Result<Cidr, BadPrivateNetwork> {
    let subnet = text.parse::<Cidr>().ok();
    let subnet = subnet.filter(|subnet| subnet.address().is_ipv4() && subnet.prefix() < 32);
    let subnet = subnet.ok_or_else(|| BadPrivateNetwork::Syntax(text.to_owned()))?;
    let ranges = [(10, 0, 8), (172, 16, 12), (192, 168, 16), (100, 64, 10)];
    let is_inside = |(first, second, prefix)| {
        Cidr::new([first, second, 0, 0].into(), prefix)
            .is_some_and(|range| prefix <= subnet.prefix() && range.overlaps(&subnet))
    };
    match ranges.into_iter().any(is_inside) {
        true => Ok(subnet),
        false => Err(BadPrivateNetwork::Public(subnet)),
    }
}

/// The report of a node that has an address in a private network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateReport {
    pub address: Ipv4Addr,
    /// Why the node cannot use the direct path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// The nodes of that network whose containers share a network with its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paths: BTreeMap<NodeId, DirectState>,
}

impl PrivateReport {
    pub const MAX_PATHS: usize = 256;
    /// Bytes of an obstacle.
    pub const MAX_OBSTACLE: usize = 240;
}

/// What the probes of a direct path have found, from best to worst. Packets use QUIC unless it works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectState {
    Works,
    Testing,
    /// Only small probes return.
    SmallMtu,
    NoAnswer,
}

/// The part of the route table that direct paths need. It is empty while no network is private.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrivateRoutes {
    pub networks: Vec<Cidr>,
    /// Includes nodes whose daemon is down, since their containers go on.
    pub addresses: BTreeMap<NodeId, Ipv4Addr>,
    /// The own addresses of containers whose file sets their hardware address. Only their node knows that one.
    pub other_macs: BTreeSet<(NodeId, Ipv4Addr)>,
}

impl PrivateRoutes {
    pub fn network_of(&self, address: Ipv4Addr) -> Option<Cidr> {
        let mut networks = self.networks.iter().copied();
        networks.find(|network| network.contains(address.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subnets_that_the_internet_does_not_route_can_be_private() {
        for good in [
            "10.0.0.0/8",
            "172.31.4.0/22",
            "192.168.1.0/31",
            "100.64.0.0/10",
        ] {
            assert_eq!(private_network(good).unwrap().to_string(), good);
        }
        for public in [
            "0.0.0.0/0",
            "10.0.0.0/7",
            "172.32.0.0/16",
            "127.0.0.0/8",
            "192.0.2.0/24",
        ] {
            let refusal = private_network(public);
            assert!(
                matches!(refusal, Err(BadPrivateNetwork::Public(_))),
                "{public}"
            );
        }
        for bad in ["", "lan", "10.0.0.1", "10.0.0.0/33", "fd00::/8"] {
            let refusal = private_network(bad);
            assert!(
                matches!(refusal, Err(BadPrivateNetwork::Syntax(_))),
                "{bad}"
            );
        }
    }
}
