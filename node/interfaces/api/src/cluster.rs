//! Nodes, tickets, versions.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_model::{Availability, Facts, NodeId, Resources};
use serde::{Deserialize, Serialize};

use crate::Maintenance;

/// The daemon's version and platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VersionInfo {
    /// Version of the daemon, by semantic versioning.
    pub version: String,
    /// Version of this API: `v1`.
    pub api: String,
    /// Operating system: `linux`.
    pub os: String,
    /// Architecture as Docker writes it: `amd64`, `arm64`.
    pub arch: String,
}

impl VersionInfo {
    pub const API: &'static str = "v1";

    /// Version information for a program of this version on this host.
    pub fn of_this_host(version: &str) -> Self {
        let arch = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        Self {
            version: version.to_owned(),
            api: Self::API.to_owned(),
            os: std::env::consts::OS.to_owned(),
            arch: arch.to_owned(),
        }
    }
}

/// Detailed status of the answering node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeStatus {
    /// The information that other nodes also have about this node.
    pub node: Node,
    /// Identity of the cluster.
    pub cluster: String,
    /// Where this API listens, such as `unix:///run/dunlin/api.sock`.
    pub api: String,
    /// Timing preset: `lan`, `wan` or `local`.
    pub profile: String,
    /// The data directory.
    pub data_dir: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Milliseconds since the daemon started.
    pub uptime_ms: u64,
    /// Resident memory of the daemon in bytes.
    pub rss: u64,
    /// The node's DNS server, if enabled.
    #[serde(default)]
    pub dns: Option<DnsStatus>,
    /// The desired-state document.
    pub document: DocumentStatus,
    /// Numbers of nodes, services, replicas and connections.
    pub counts: Counts,
    /// Whether an admin has removed this node from its cluster.
    #[serde(default)]
    pub removed: bool,
}

/// A node's DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DnsStatus {
    /// Listen addresses, for UDP and TCP.
    pub addresses: Vec<String>,
    /// The domain of service names, such as `dunlin.internal`.
    pub suffix: String,
    /// The server address given to replicas on this node. Absent if they get none, because the server listens on a port
    /// other than 53 or only on loopback.
    pub for_replicas: Option<String>,
}

/// What a node still waits for before its host can go down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HaltProgress {
    /// The replicas that may still run.
    pub running: Vec<String>,
    /// The longest of their grace periods, in milliseconds.
    pub grace_ms: u64,
}

/// The desired-state document as this node holds it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DocumentStatus {
    /// The document's id, `epoch-root`: the same on all nodes that agree.
    pub id: String,
    /// Digest of its newest changes: the same on all nodes that have the same state.
    pub heads: String,
    /// Number of changes in the document.
    pub changes: u64,
}

/// Totals as this node sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Counts {
    /// Members that are alive, including this node.
    pub alive: u32,
    /// All known members.
    pub nodes: u32,
    /// Services.
    pub services: u32,
    /// Replicas in the whole cluster, without those that have ended.
    pub replicas: u32,
    /// Replicas on this node.
    pub replicas_here: u32,
    /// Control connections with peers.
    pub connections: u32,
}

/// Optional details for the node list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct NodeQuery {
    /// Measure how the answering node reaches the others, which takes up to a second.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paths: bool,
    /// Ask the nodes for the current resource usage of their hosts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub usage: bool,
}

/// The kind of path between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = NodePathKind))]
pub enum PathKind {
    /// Over UDP, through routers if there are any.
    #[default]
    Direct,
    /// Over TCP on port 443.
    Tcp,
    /// Through another member.
    Relay,
}

/// How the answering node reaches another one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodePath {
    #[serde(default)]
    pub kind: PathKind,
    /// The address that a direct path leads to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub address: Option<SocketAddr>,
    /// The name of the member that relays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// Why the path is not direct.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The source address of that node's datagrams. Behind NAT it differs from the node's own address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub from: Option<SocketAddr>,
    /// Round trip over the control plane in microseconds; none if no answer came in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
}

/// All nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeList {
    /// Ordered by name, then id.
    pub nodes: Vec<Node>,
}

/// A node as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The node's name; not necessarily unique.
    pub name: String,
    /// Whether this is the answering node.
    pub this: bool,
    /// Membership state.
    pub state: NodeState,
    /// The node's role; `node` only runs workloads.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub role: String,
    /// Whether the node stores the cluster's root key unencrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_root_key: bool,
    /// Whether the node accepts replicas.
    pub availability: Availability,
    /// Maintenance windows.
    #[serde(default)]
    pub maintenance: Maintenance,
    /// Its membership address.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub address: Option<SocketAddr>,
    /// Labels. Cluster labels override those from the node's command line.
    pub labels: BTreeMap<String, String>,
    /// Detected properties of the host.
    pub facts: Facts,
    /// Total resources available to replicas.
    pub capacity: Resources,
    /// Resources that replicas have reserved.
    pub reserved: Resources,
    /// GPUs that replicas have reserved exclusively.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reserved_gpus: u32,
    /// Runtimes it offers: `process`, `docker`.
    pub runtimes: Vec<String>,
    /// Whether its disk accepts writes.
    pub disk_ok: bool,
    /// Whether schedules are passing between it and another host, and need both until that has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_handing_over: bool,
    /// How many replicas it holds, without those that have ended.
    pub replicas: u32,
    /// Version of its daemon.
    pub version: String,
    /// The boot epoch: a number that grows with each start of the daemon.
    pub boot: u64,
    /// When the daemon started.
    pub started_at: u64,
    /// Current usage of the whole host, including other programs, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_use: Option<Resources>,
    /// The network path from the answering node, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<NodePath>,
    /// The last contact with a node that is down, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seen: Option<u64>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// A node's membership state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node responds to probes.
    Alive,
    /// The node misses probes. It gets no traffic, but its replicas have not moved yet.
    Suspect,
    /// The node is considered failed, and its replicas move to other nodes.
    Down,
    /// The node has announced that it left.
    Left,
}

/// Activates, cordons or drains a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AvailabilityRequest {
    /// The new availability.
    pub availability: Availability,
}

/// Names the nodes that the caller knows to be off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseRequest {
    /// Their names or ids.
    pub nodes: Vec<String>,
}

/// Changes the labels that the cluster gives a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct LabelsRequest {
    /// Labels to set.
    pub set: BTreeMap<String, String>,
    /// Keys to drop.
    pub remove: Vec<String>,
    /// The risks that the caller accepts, separated by commas: `stops-site`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// Requests a ticket with which a host can join or a user can access the API remotely.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TicketRequest {
    /// Validity in milliseconds; the node's default if absent.
    pub ttl_ms: Option<u64>,
    /// The role that the ticket grants: `node` (default), `operator`, `operator:NAMESPACE[,…]`, `viewer` or `admin`.
    /// All but `node` need an admin node, both now and when the ticket is used.
    pub role: Option<String>,
    /// How often the ticket can be used; 0 for unlimited. Defaults to unlimited for the role `node` and to 1 for other
    /// roles.
    pub uses: Option<u32>,
    /// The pool of the hosts that join with it. In a tightened cluster, `uses` is 1 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Labels of the hosts that join with it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A ticket with which another host may join. It is a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Ticket {
    /// The text for `dunlin up --join`.
    pub ticket: String,
    /// When the ticket expires.
    pub expires_at: Option<u64>,
    /// The role that the ticket grants.
    pub role: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
#[serde(default)]
pub struct RemoveQuery {
    /// Allow removing the answering node, a node known only by its id, or one whose data would be lost.
    pub force: bool,
    /// The reason, recorded with the removal.
    pub reason: Option<String>,
    /// The tickets of the node that stay valid: their ids or the beginnings of those, separated by commas.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub keep_tickets: String,
    /// Replace the authorities that sign the identities of services, so that the node's certificates end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub revoke_identities: bool,
}

/// Options of leaving.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
#[serde(default)]
pub struct LeaveQuery {
    /// Leave even with backups or the data of a volume. The last node needs this only for backups.
    pub force: bool,
}

/// The result of removing a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RemovalResponse {
    /// Whether the node belonged to the cluster.
    pub changed: bool,
    /// Whether the node had the key of the certificate authority that users' devices trust. The cluster then replaces
    /// the authority, and devices must trust the new one.
    pub had_authority: bool,
    /// Whether the name was that of a user and not of a node.
    pub was_user: bool,
    /// The named volumes whose active copy was on the node.
    pub volumes: Vec<String>,
    /// The open tickets that the node had made, and that have ended with it.
    pub ended_tickets: Vec<crate::TicketSummary>,
    /// Those that stay valid.
    pub kept_tickets: Vec<crate::TicketSummary>,
    /// The tickets with which the node has joined, and which still admit hosts.
    pub open_tickets: Vec<crate::TicketSummary>,
}

/// One signed change of desired state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// Milliseconds since the Unix epoch, by the clock of the node that accepted the change.
    pub at: u64,
    /// The desired-state key that was written.
    pub what: String,
    /// Whether the change removed the key.
    pub removed: bool,
    /// The user or program, as identified by the node that accepted the change.
    pub author: String,
    /// The key that signed the change.
    pub key: Option<String>,
    /// The role of the signing key.
    pub role: Option<String>,
    /// Whether the change is ignored because its signer had been removed.
    pub void: bool,
}

/// The audit log, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditList {
    /// The changes that are still kept.
    pub entries: Vec<AuditEntry>,
}

/// Requests a ticket's role for the key of the TLS connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RedeemRequest {
    /// The ticket's invite key, in base32.
    pub invite: String,
    /// The invite key's signature over the cluster, the client's key and the answering node, in hexadecimal.
    pub proof: String,
}

/// The role and certificates that a user gets for a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Membership {
    /// The role: `viewer`, `operator`, `operator:NAMESPACE[,NAMESPACE…]` or `admin`.
    pub role: String,
    /// The certificate chain from the cluster's root key to the client's key, in hexadecimal. Empty if the cluster has
    /// recorded the key as a login instead.
    pub chain: String,
    /// When the certificates expire; 0 if the login lasts as long as its user.
    pub expires_at: u64,
}
