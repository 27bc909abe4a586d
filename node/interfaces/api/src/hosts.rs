//! Waiting hosts, open tickets, upgrades and floating addresses.

use std::collections::BTreeMap;

use dunlin_model::{Upgrade, UpgradePhase, WaitingHost};
use serde::{Deserialize, Serialize};

/// The content type of an uploaded program or package.
pub const FILE_TYPE: &str = "application/octet-stream";

/// Hosts and clusters on the local networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct LanStatus {
    /// The hosts that could join this cluster, by name.
    pub waiting: Vec<WaitingHost>,
    /// The codes of those that are admitted and have not joined yet.
    pub admitted: Vec<String>,
    /// Until when all waiting hosts are admitted.
    pub admit_until: Option<u64>,
    /// Present while the answering node is alone and empty.
    pub search: Option<LanSearch>,
}

impl LanStatus {
    /// What a host waits for, in words.
    pub fn state_of(&self, host: &WaitingHost) -> String {
        let state = if self.admitted.contains(&host.code()) {
            "admitted"
        } else {
            "waiting"
        };
        let needs = match (host.undecided, host.consents) {
            (true, _) => "; it sees several clusters and needs `dunlin join auto CLUSTER`",
            (false, false) => "; it needs `dunlin join auto`",
            (false, true) => "",
        };
        format!("{state}{needs}")
    }
}

/// What an empty node has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct LanSearch {
    /// The code with which clusters list this host.
    pub code: String,
    /// `none`, `auto` or `auto:CLUSTER`.
    pub consent: String,
    /// The clusters that it could join.
    pub clusters: Vec<LanCluster>,
    /// The state and the next step, in words.
    pub summary: String,
}

/// A cluster on the local network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct LanCluster {
    /// The cluster's id.
    pub id: String,
    /// The name and address of one member.
    pub member: String,
    /// Whether it has admitted this host.
    pub admits: bool,
}

/// Admits waiting hosts, by default with the role `node`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AdmitRequest {
    /// Names or codes.
    pub hosts: Vec<String>,
    /// Also all hosts that have agreed to join.
    pub all: bool,
    /// Also those that come within this many milliseconds; 0 ends that.
    pub for_ms: Option<u64>,
    /// Makes the hosts admins, in their order, until the cluster has this many. They must be named by their codes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admins_up_to: Option<u32>,
}

/// The hosts that were admitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AdmittedHosts {
    /// The hosts, as they were listed.
    pub hosts: Vec<WaitingHost>,
    /// The codes of those that become admins. Absent unless that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admins: Option<Vec<String>>,
}

/// The tickets that can still be used, without their secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TicketList {
    /// By expiry.
    pub tickets: Vec<TicketSummary>,
}

/// A ticket without its secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TicketSummary {
    /// The ticket's public key.
    pub id: String,
    /// The role that it grants.
    pub role: String,
    /// When it expires.
    pub expires_at: u64,
    /// How often it can be used; 0 for unlimited.
    pub uses: u32,
    /// How often it has been used.
    pub used: usize,
    /// The labels of the hosts that join with it.
    pub labels: BTreeMap<String, String>,
    /// The user who made it.
    pub created_by: String,
    /// The name of the node that has signed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl std::fmt::Display for TicketSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.10} (role {}", self.id, self.role)?;
        for (key, value) in &self.labels {
            write!(f, ", {key}={value}")?;
        }
        write!(f, ", made by {})", self.created_by)
    }
}

/// The last upgrade and its progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct UpgradeStatus {
    /// Absent if there was none, or it was cancelled.
    pub upgrade: Option<Upgrade>,
    /// By name.
    pub nodes: Vec<NodeUpgrade>,
}

/// One node's part in an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct NodeUpgrade {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// Whether the node is down. It upgrades when it returns.
    pub away: bool,
    /// The version that it runs.
    pub version: String,
    /// Its step.
    pub phase: UpgradePhase,
    /// Why it waits or has given up.
    pub reason: String,
}

/// All floating addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AddressList {
    /// By address.
    pub addresses: Vec<AddressStatus>,
}

/// A floating address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AddressStatus {
    /// The address.
    pub address: String,
    /// The nodes that hold it: one, except for a moment after a failure or a partition.
    pub holders: Vec<String>,
    /// The live nodes that can take it over.
    pub standbys: Vec<String>,
    /// The hardware address of a device outside the cluster that uses it.
    pub conflict: Option<String>,
    /// Whether the holder has stopped answering the probes of all standbys.
    pub unreached: bool,
}
