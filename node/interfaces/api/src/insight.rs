//! Diagnostics: explanations, history, progress and node health.

use dunlin_model::{Networks, NodeId, Phase, ServiceKey, Slot};
use serde::{Deserialize, Serialize};

use crate::{AutoscaleStatus, PortProblem, ServiceVerdict};

/// Explains a service's state, slot by slot, and why each node can or cannot run it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Explanation {
    /// The service.
    pub service: ServiceKey,
    /// A one-sentence summary.
    pub summary: String,
    /// Full names of the service's networks. Services that share a network can reach each other.
    pub networks: Networks,
    /// How many replicas should exist now.
    pub wanted: u32,
    /// How many of them get traffic.
    pub ready: u32,
    /// Autoscaling status, if the service autoscales.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<AutoscaleStatus>,
    /// How other services affect this service's placement, if they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
    /// Every slot, ordered.
    pub slots: Vec<SlotState>,
    /// Every node. Nodes that fit come first, the best one first.
    pub nodes: Vec<NodeVerdict>,
    /// How well the service is. Absent for the run of a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<ServiceVerdict>,
    /// The rules for its callers, egress and bandwidth, with those of its namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
    pub rules: Option<dunlin_model::rules::ServiceRules>,
}

/// A slot and the node that holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SlotState {
    /// Which slot.
    pub slot: Slot,
    /// The node that holds the slot; absent if the slot is vacant.
    pub node: Option<NodeId>,
    /// That node's name.
    pub node_name: Option<String>,
    /// The replica's lifecycle phase.
    pub phase: Option<Phase>,
    /// Whether the replica gets traffic.
    pub ready: bool,
    /// Why the replica gets no traffic.
    pub message: Option<String>,
}

/// Whether a node can run another replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeVerdict {
    /// Which node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Whether the node can run the replica.
    pub verdict: Verdict,
    /// The node's score, if it fits. Higher is better, and only the order is meaningful.
    pub score: Option<f64>,
    /// How full it is in its busiest hour, in percent: the greater of reservations and expected use.
    #[serde(default)]
    pub load: Option<u64>,
    /// All reasons why the node does not fit.
    pub reasons: Vec<RefusalReason>,
}

/// Whether a node may take a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The node can run the replica.
    Fits,
    /// The node cannot run the replica.
    Refused,
}

/// One reason why a node may not take a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RefusalReason {
    /// A description of the reason.
    pub text: String,
    /// A suggested fix.
    pub fix: Option<String>,
}

/// The change history of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct History {
    /// The service.
    pub service: ServiceKey,
    /// Newest first.
    pub entries: Vec<HistoryEntry>,
}

/// One change of one aspect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryEntry {
    /// Which aspect: `spec`, `image`, `scale`, `running`.
    pub aspect: String,
    /// When the change was made, by the clock of the node that accepted it.
    pub at: u64,
    /// The author of the change.
    pub author: String,
    /// A short description of the new value.
    pub summary: String,
    /// The revision that the change created, if any.
    pub revision: Option<String>,
    /// Whether this change is in effect.
    pub current: bool,
    /// Whether it lost against a concurrent change of the same aspect.
    pub lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ConvergenceQuery {
    /// Only this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Only this service, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(value_type = Option<String>))]
    pub service: Option<ServiceKey>,
}

/// Progress of the cluster toward the desired state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Convergence {
    /// Ordered by namespace and name.
    pub services: Vec<ServiceProgress>,
}

/// Progress of a service toward its desired state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceProgress {
    /// The service.
    pub service: ServiceKey,
    /// The desired revision.
    pub revision: String,
    /// How many replicas should exist now.
    pub wanted: u32,
    /// Of a service with an instance for each site: its scale. The other numbers are then sums over the sites that answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_site: Option<u32>,
    /// Whether it is started and wants no replica now, like a job between its runs.
    #[serde(default)]
    pub idle: bool,
    /// How many of them get traffic, of any revision.
    pub ready: u32,
    /// How many of the ready replicas run the desired revision.
    pub updated: u32,
    /// Whether the service matches its desired state: all slots run the desired revision and are ready, or have
    /// completed as the restart policy allows, and no surplus replica is left.
    pub converged: bool,
    /// Whether the replicas have converged, regardless of hooks.
    #[serde(default)]
    pub settled: bool,
    /// Whether all replicas have been ready for as long as the update policy requires.
    #[serde(default = "yes")]
    pub proven: bool,
    /// Why the service has not converged, as far as the node knows.
    pub reason: Option<String>,
    /// Why the rollout has halted, or another problem that needs a person to act.
    #[serde(default)]
    pub halted: Option<String>,
    /// Why no replica will start: no node can start one, or a dependency of the service will not start either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<String>,
    /// The reason for the rollback, if the desired revision is one.
    #[serde(default)]
    pub undone: Option<String>,
    /// Whether it has gone back only because another service of its release has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// Published ports that some nodes cannot open. The service has not converged while one of its ports is closed on
    /// every node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<PortProblem>,
    /// Warnings that apply even though the service has converged, such as a failing health check from a replica's
    /// image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The nodes that are down and may run replicas under looser rules. It is set only if nothing else is waited for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<UnconfirmedRules>,
    /// Whether only a canary gets the desired revision. The other replicas count as updated while they keep theirs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_canary: bool,
    /// Whether a hook of its revision is due or has failed, and the rollout is not paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_hook: bool,
    /// Whether a new replica is still within the time that its health check allows for its start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starting: bool,
}

/// Nodes whose containers may pass calls that a service's `callers` or `egress` drop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UnconfirmedRules {
    /// Their names.
    pub nodes: Vec<String>,
    /// How long ago a change of the service tightened its rules, if its history has that change.
    pub tightened_ms_ago: Option<u64>,
    /// Whether the service has not converged: one of the nodes does not roam, or that is the project's latest change.
    pub holds_back: bool,
}

impl std::fmt::Display for UnconfirmedRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const SHOWN: usize = 20;
        let (shown, rest) = self.nodes.split_at(self.nodes.len().min(SHOWN));
        write!(f, "the rules do not hold yet on {}", shown.join(", "))?;
        if !rest.is_empty() {
            write!(f, " and {} more", rest.len())?;
        }
        f.write_str("; containers keep their old rules until their node's daemon has the change")
    }
}

fn yes() -> bool {
    true
}

/// The results of checking a node's setup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DoctorReport {
    /// Which node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The checks, the most important first.
    pub checks: Vec<Check>,
}

/// One check of a node's setup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Check {
    /// A short name.
    pub name: String,
    /// The outcome.
    pub status: CheckStatus,
    /// The findings.
    pub detail: String,
    /// A suggested fix.
    pub fix: Option<String>,
}

/// The outcome of a [`Check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CheckStatus {
    /// The check passed.
    Ok,
    /// The node works, with a drawback.
    Warn,
    /// A feature does not work.
    Fail,
}
