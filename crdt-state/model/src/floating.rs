//! Floating addresses, each of which one live node of its subnet holds.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingAddress {
    /// A node at the address's site. Other sites may use the same private subnet.
    pub beside: NodeId,
}

impl FloatingAddress {
    /// The most that a cluster has.
    pub const MAX: usize = 32;
}

/// A node's report on a floating address that it can hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingReport {
    pub address: IpAddr,
    pub holds: bool,
    /// Whether the node is drained or stopping, and holds the address only if no other node can.
    pub yields: bool,
    /// Whether the node has just been cut off. Of two holders it gives way, since most clients use the other.
    #[serde(default)]
    pub cut_off: bool,
    /// The hardware address of a device outside the cluster that answers for the address.
    pub conflict: Option<[u8; 6]>,
    /// Whether the holder answers this standby's probes; `None` if it cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hears: Option<bool>,
}

impl FloatingReport {
    /// Whether a standby misses the holder's answers, and no other gets them.
    pub fn none_hears<'a>(reports: impl IntoIterator<Item = &'a Self>) -> bool {
        let best = reports.into_iter().filter_map(|report| report.hears).max();
        best == Some(false)
    }
}

pub fn hardware_address(bytes: [u8; 6]) -> String {
    bytes.map(|byte| format!("{byte:02x}")).join(":")
}
