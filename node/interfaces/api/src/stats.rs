//! Resource usage of replicas.

use dunlin_model::{NodeId, ServiceKey, SlotId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct StatsQuery {
    /// Only this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Only this service, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(value_type = Option<String>))]
    pub service: Option<ServiceKey>,
    /// Report usage from this time until now, instead of current usage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Whether to keep sending values, about once a second.
    pub follow: bool,
}

/// A line of the stream. Unavailable values are absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum StatsRecord {
    /// A replica's current usage.
    Replica {
        /// Which replica.
        slot: SlotId,
        /// Its node.
        node: NodeId,
        /// That node's name.
        node_name: String,
        /// CPU use since the last sample, in thousandths of a core.
        cpu_millis: Option<u64>,
        /// Bytes of memory, excluding memory that the kernel can reclaim immediately.
        memory: Option<u64>,
        /// Bytes of memory that its specification allows.
        memory_limit: Option<u64>,
        /// Processes.
        processes: Option<u64>,
        /// Bytes received since it started; containers only.
        received: Option<u64>,
        /// Bytes sent since it started; containers only.
        sent: Option<u64>,
        /// The limits of its bandwidth, if it has any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bandwidth: Option<dunlin_model::rules::Bandwidth>,
    },
    /// A replica's usage since the requested time.
    Past {
        /// Which replica.
        slot: SlotId,
        /// Its node.
        node: NodeId,
        /// That node's name.
        node_name: String,
        /// Average CPU use, in thousandths of a core.
        cpu_millis: u64,
        /// CPU use in the busiest minute, in thousandths of a core.
        cpu_peak: u64,
        /// Bytes of memory, on average.
        memory: u64,
        /// Peak bytes of memory.
        memory_peak: u64,
        /// Bytes received; containers only.
        received: u64,
        /// Bytes sent; containers only.
        sent: u64,
        /// CPU use in equal intervals of the period, oldest first, in thousandths of a core.
        #[serde(default)]
        trend: Vec<u64>,
        /// Bytes in its volumes, measured once an hour. A shared volume counts for one of its replicas.
        #[serde(default)]
        disk: u64,
        /// The same at the start of the period.
        #[serde(default)]
        disk_before: u64,
    },
    /// The usage of a whole host since the requested time, including other programs.
    Host {
        /// Which node.
        node: NodeId,
        /// Its name.
        node_name: String,
        /// Thousandths of a core, on average.
        cpu_millis: u64,
        /// CPU use in the busiest minute, in thousandths of a core.
        cpu_peak: u64,
        /// Bytes of memory, on average.
        memory: u64,
        /// Peak bytes of memory.
        memory_peak: u64,
        /// CPU use in equal intervals of the period, oldest first, in thousandths of a core.
        #[serde(default)]
        trend: Vec<u64>,
        /// Size of the disk with the daemon's data.
        disk: u64,
        /// Bytes in use on that disk.
        disk_used: u64,
        /// Milliseconds until the disk is full, extrapolated from the last three days.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk_full_in: Option<u64>,
    },
    /// Requests that came to a service through the proxies of a node.
    Requests {
        /// Which service.
        service: ServiceKey,
        /// The node that proxied the requests.
        node: NodeId,
        /// That node's name.
        node_name: String,
        /// Number of requests.
        count: u64,
    },
    /// No usage data is available for this replica.
    Unknown {
        /// Which replica.
        slot: SlotId,
        /// Its node.
        node: NodeId,
        /// That node's name.
        node_name: String,
        /// Why no data is available.
        reason: String,
    },
    /// A node could not be reached, so its replicas are missing from the stream.
    Unreachable {
        /// Which node.
        node: NodeId,
        /// Its name.
        node_name: String,
        /// Why the node could not be reached.
        reason: String,
    },
    /// All replicas have been reported once.
    End,
}
