//! What nodes send to plugins, and what these answer.

use std::collections::BTreeMap;

use dunlin_model::{NodeId, ServiceKey, ServiceSpec, SlotId};
use serde::{Deserialize, Serialize};

use crate::{EventRecord, LogStream};

/// The request to `/review` of an admission plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Review {
    /// As in the history.
    pub author: String,
    /// Whether nothing is deployed, whatever the answer.
    pub dry_run: bool,
    /// All services of the change.
    pub services: Vec<ReviewedService>,
}

/// A service as a change would leave it. The values of variables are hidden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReviewedService {
    /// Its namespace and name.
    pub service: ServiceKey,
    /// Its new specification.
    pub spec: ServiceSpec,
    /// Its new scale; the maximum, if it scales automatically.
    pub replicas: u32,
    /// Its present specification, unless it is new.
    pub before: Option<ServiceSpec>,
}

/// An admission plugin's verdict on the whole change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReviewAnswer {
    /// Whether the change may be made.
    pub allowed: bool,
    /// Why not.
    pub reason: Option<String>,
    /// For the author of an allowed change.
    pub warnings: Option<Vec<String>>,
}

/// The request to `/records` of a monitor: what is new on one node, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct MonitorBatch {
    /// The node's name.
    pub node: String,
    /// Grows with each batch of that node, and stays the same when a batch is sent again.
    pub sequence: u64,
    /// With the right `events`.
    pub events: Vec<EventRecord>,
    /// With the right `logs`.
    pub logs: Vec<MonitorLine>,
    /// With the right `usage`.
    pub usage: Vec<MonitorUsage>,
    /// What the node has dropped since its previous batch.
    pub lost: MonitorLosses,
}

/// A line of a replica's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MonitorLine {
    /// When it was written.
    pub at: u64,
    /// Its writer.
    pub replica: SlotId,
    /// Standard output or error.
    pub stream: LogStream,
    /// Without the line ending.
    pub text: String,
}

/// What a replica uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MonitorUsage {
    /// When it was measured.
    pub at: u64,
    /// The replica.
    pub replica: SlotId,
    /// Microseconds of processor time since its start.
    pub cpu_us: Option<u64>,
    /// Bytes.
    pub memory: Option<u64>,
    /// Bytes since its start; absent for a process.
    pub received: Option<u64>,
    /// Likewise.
    pub sent: Option<u64>,
}

/// Numbers of records that were dropped, because a monitor did not take them in time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct MonitorLosses {
    /// Events.
    pub events: u64,
    /// Lines of logs.
    pub logs: u64,
    /// Samples of usage.
    pub usage: u64,
}

/// Any plugin's answer to `/status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PluginStatus {
    /// The text of each open alert, by its name. An alert ends when it is left out.
    pub alerts: Option<BTreeMap<String, String>>,
}

/// The request to `/offers` of a scheduler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SchedulerOffers {
    /// The service or job.
    pub service: ServiceKey,
    /// The run, for a job or hook.
    pub run: Option<String>,
    /// The values of variables are hidden.
    pub spec: ServiceSpec,
    /// The vacant slots.
    pub slots: Vec<u32>,
    /// The best comes first.
    pub offers: Vec<SchedulerOffer>,
}

/// One node's bid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SchedulerOffer {
    /// The node's id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// How many of the slots it would take.
    pub room: usize,
    /// Its score for the first of them; the auction prefers the highest.
    pub score: i64,
}

/// A scheduler's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SchedulerAnswer {
    /// The id of the node for each accepted slot. The other slots are declined.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, String>))]
    pub accept: BTreeMap<u32, NodeId>,
}
