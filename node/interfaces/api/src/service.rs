//! Services and their replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_model::{
    Canary, Endpoint, ExitReport, Health, Mode, NodeId, Outputs, Phase, PhaseChange, PortSpec,
    RuntimeKind, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId,
};
use serde::{Deserialize, Serialize};

use crate::{NodeState, PortProblem};

/// Maximum bytes of names in a query, because request headers are limited to 64 KiB. Beyond this the query asks for all
/// services.
const MAX_NAMES_BYTES: usize = 16 * 1024;

/// Creates services or gives them new specifications, all or none.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployRequest {
    /// The services to deploy. Other existing services are unchanged.
    pub services: Vec<DeployService>,
    /// Allow several replicas to write to data that only one has used so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share_data: bool,
    /// The revisions that this request was planned against, `null` for a service that did not exist. If any of these
    /// services has another revision by now, nothing changes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Option<String>>))]
    pub decided_on: BTreeMap<ServiceKey, Option<String>>,
    /// The project that this request was planned for. If it has got another service by now, nothing changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<KnownProject>,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

impl DeployRequest {
    /// Adds a specification that was derived from the service's `revision`. If another deploy has replaced that revision
    /// by now, the request is refused instead of undoing that deploy.
    #[must_use]
    pub fn replacing(mut self, service: ServiceKey, revision: String, spec: ServiceSpec) -> Self {
        self.decided_on.insert(service.clone(), Some(revision));
        self.services.push(DeployService {
            service,
            spec,
            replicas: None,
            canary: None,
            stopped: false,
            runs_on: false,
        });
        self
    }
}

/// A project's services in one namespace, as a deploy knew them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KnownProject {
    /// The project's name.
    pub name: String,
    /// The namespace of its services.
    pub namespace: String,
    /// The services of its file, and its orphans.
    pub services: BTreeSet<ServiceKey>,
    /// The `basis` of the stored objects into which the deploy was merged; empty if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<String>,
}

impl KnownProject {
    /// Whether the service belongs to the project, but the deploy did not know it.
    pub fn lacks(&self, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        service.namespace() == self.namespace
            && spec.policy.project.as_ref() == Some(&self.name)
            && !self.services.contains(service)
    }
}

/// One service of a [`DeployRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployService {
    /// Which service.
    pub service: ServiceKey,
    /// The complete specification.
    pub spec: ServiceSpec,
    /// The scale. If absent, a new service gets one replica and an existing service keeps its scale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// Update only these replicas until the rollout is promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// Whether to stop the service instead of running it. This lets a service that was dropped from its file release
    /// its port to others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Whether to leave running replicas alone. They adopt the specification when they restart for another reason.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_on: bool,
}

/// Removes services, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RemoveRequest {
    /// The services.
    pub services: Vec<ServiceKey>,
}

/// Restores removed objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UndoRequest {
    /// A service, a project, or a volume with its namespace.
    pub name: String,
    /// The default namespace for an unqualified name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// For a volume: the copy's id in its history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// The restored objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Undone {
    /// Services, as they were.
    pub services: Vec<ServiceKey>,
    /// Secrets and configs that the services use, each with its kind.
    pub items: Vec<String>,
    /// Volumes with their data restored.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// Which data has come back, and what became of the data that it replaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The response to a [`DeployRequest`]. The change is on this node's disk and is spreading to the other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployResponse {
    /// Whether the desired state changed.
    pub changed: bool,
    /// The services, in request order.
    pub services: Vec<DeployedService>,
    /// Warnings of admission.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A service after a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployedService {
    /// Which service.
    pub service: ServiceKey,
    /// Hash of its specification.
    pub revision: String,
}

/// The response to a change. The change is on this node's disk and is spreading to the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChangeResponse {
    /// Whether the desired state changed.
    pub changed: bool,
}

/// An action on a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RolloutStep {
    /// Pause the rollout.
    Pause,
    /// Resume the rollout and disregard earlier failures.
    Resume,
    /// Roll the canary's specification out to all slots.
    Promote,
    /// Roll it out to the group of nodes in `to` as well.
    Widen,
    /// Return to the previous specification.
    Rollback,
}

/// Controls a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RolloutRequest {
    /// The action.
    pub step: RolloutStep,
    /// For `widen`: a constraint on nodes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub to: String,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
    /// For `rollback` after a restart: end only that restart, instead of returning to the earlier version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub aborts: bool,
}

/// The progress of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RolloutStatus {
    /// The service.
    pub service: ServiceKey,
    /// The desired revision.
    pub revision: String,
    /// The revision being replaced, if known.
    pub previous: Option<String>,
    /// Whether the rollout is paused.
    pub paused: bool,
    /// Number of slots to which a canary is limited.
    pub canary: Option<u32>,
    /// Whether this rollout is a rollback.
    pub rollback: bool,
    /// Why the rollout was paused or rolled back.
    pub reason: Option<String>,
    /// How many replicas should exist.
    pub wanted: u32,
    /// Slots of the desired revision that have passed their monitoring period.
    pub proven: u32,
    /// Slots of the desired revision that are still being monitored.
    pub pending: u32,
    /// Slots of the desired revision that have failed.
    pub failed: u32,
    /// Slots of another revision.
    pub outdated: u32,
    /// Nodes that would run this global service, and are away. The other counts leave them out.
    #[serde(default)]
    pub away: u32,
    /// The groups of nodes to which a canary is limited.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// For a service that each site runs: its sites by stage. The numbers above then count sites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<crate::SiteGroup>,
    /// Whether a user holds this instance at its revision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// Why it keeps this revision if its own update, or another one of its release, is to be rolled back automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays: Option<String>,
}

/// The past and current specifications of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevisionList {
    /// Newest first; bounded by the history that is kept.
    pub revisions: Vec<RevisionEntry>,
}

/// One revision of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevisionEntry {
    /// Hash of `spec`.
    pub revision: String,
    /// When the revision was deployed, by the clock of the node that accepted it.
    pub at: u64,
    /// The author of the revision.
    pub author: String,
    /// Whether this is the desired revision.
    pub current: bool,
    /// The specification.
    pub spec: ServiceSpec,
}

/// Changes the number of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScaleRequest {
    /// The new number.
    pub replicas: u32,
    /// Allow several replicas to write to data that only one has used so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share_data: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ServiceQuery {
    /// Only this namespace; all when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Only services with this name, or with one of these comma-separated names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl ServiceQuery {
    /// All services of a namespace, or of all when none is given.
    pub fn within(namespace: Option<String>) -> Self {
        let name = None;
        Self { namespace, name }
    }

    /// Services of these names, in all namespaces.
    pub fn named<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let names: Vec<&str> = names.into_iter().collect();
        let name = names.join(",");
        Self {
            namespace: None,
            name: (name.len() <= MAX_NAMES_BYTES).then_some(name),
        }
    }

    /// Whether the query asks for this service.
    pub fn has(&self, service: &ServiceKey) -> bool {
        let is_named = |names: &String| names.split(',').any(|name| name == service.name());
        let namespace = self.namespace.as_deref();
        namespace.is_none_or(|n| n == service.namespace())
            && self.name.as_ref().is_none_or(is_named)
    }
}

/// Services.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceList {
    /// Ordered by namespace and name.
    pub services: Vec<ServiceSummary>,
}

/// The limits of an autoscaled service, and the reason for its current scale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AutoscaleStatus {
    /// Minimum number of replicas.
    pub min: u32,
    /// Maximum number of replicas.
    pub max: u32,
    /// The reason for the current scale; absent until a node has made a decision.
    pub reason: Option<String>,
    /// When the decision was made, in milliseconds since the Unix epoch by the deciding node's clock.
    pub since: Option<u64>,
    /// The name of the node that decided.
    pub decided_by: Option<String>,
}

/// A service in a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceSummary {
    /// Its name.
    pub service: ServiceKey,
    /// Replicated or one on every node.
    pub mode: Mode,
    /// Whether the service is a job. A job's replicas belong to its runs, which end.
    #[serde(default)]
    pub job: bool,
    /// The project that created the service. Empty if no project did; absent if its specification does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// False if the service is stopped.
    pub running: bool,
    /// How many replicas should exist now; for a daemon service, how many nodes match.
    pub wanted: u32,
    /// How many of them get traffic.
    pub ready: u32,
    /// Autoscaling status, if the service autoscales.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<AutoscaleStatus>,
    /// Its image; empty for host processes.
    pub image: String,
    /// The image's digest, if the deploy resolved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The command and its arguments.
    pub command: Vec<String>,
    /// Which runtime starts it.
    pub runtime: RuntimeKind,
    /// Its ports.
    pub ports: Vec<PortSpec>,
    /// Published ports that some nodes cannot open.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<PortProblem>,
    /// Hash of its specification.
    pub revision: String,
}

/// A service in full.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceDetail {
    /// Its name.
    pub service: ServiceKey,
    /// The desired specification.
    pub spec: ServiceSpec,
    /// Hash of `spec`: replicas of another revision are replaced.
    pub revision: String,
    /// How many replicas a replicated service has.
    pub scale: u32,
    /// False if the service is stopped.
    pub running: bool,
    /// How many replicas should exist now.
    pub wanted: u32,
    /// How many of them get traffic.
    pub ready: u32,
    /// Autoscaling status, if the service autoscales.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<AutoscaleStatus>,
    /// Its virtual address, when it has one.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub address: Option<IpAddr>,
    /// Its replicas, ordered by slot, the superseded ones last.
    pub replicas: Vec<Replica>,
    /// Slots that no node holds.
    pub vacant: Vec<Slot>,
    /// Outputs of the last run of this job that succeeded, for the services that wait for it.
    #[serde(default, skip_serializing_if = "Outputs::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, String>))]
    pub outputs: Outputs,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ReplicaQuery {
    /// Only this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Only this service, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(value_type = Option<String>))]
    pub service: Option<ServiceKey>,
    /// Only on this node, given by id, unique id prefix or name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// Replicas.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaList {
    /// Ordered by service and slot, with superseded replicas after the current one.
    pub replicas: Vec<Replica>,
    /// Slots of these services that no node holds; empty if the query names a node.
    pub vacant: Vec<SlotId>,
    /// Services that wait for another service before their current specification can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingService>,
    /// Services that have no replica until a client connects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asleep: Vec<ServiceKey>,
    /// Warnings about whole services, such as conflicting changes from two sides of a partition, or exceeded quotas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A service that waits for a dependency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WaitingService {
    /// Which service.
    pub service: ServiceKey,
    /// A description of the dependency that the service waits for.
    pub reason: String,
    /// Whether the wait cannot end until a person intervenes.
    pub in_vain: bool,
}

/// A replica as its node reports it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Replica {
    /// The replica's service.
    pub service: ServiceKey,
    /// Which slot it fills.
    pub slot: Slot,
    /// The node that holds it.
    pub node: NodeId,
    /// That node's name.
    pub node_name: String,
    /// Membership state of that node. The other fields are from the node's last report.
    pub node_state: NodeState,
    /// The replica's lifecycle phase.
    pub phase: Phase,
    /// Whether it should get traffic. False if its node is down or has left.
    pub ready: bool,
    /// The result of the health check; absent if there is no check or the replica is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// Whether its node wants to hand it over.
    pub leaving: bool,
    /// Whether another claim to the same slot beats this one, so that it will stop.
    pub superseded: bool,
    /// The fencing epoch.
    pub epoch: u64,
    /// Hash of the specification it runs.
    pub revision: String,
    /// Number of restarts.
    pub restarts: u32,
    /// The addresses of the replica's ports.
    pub endpoints: Vec<Endpoint>,
    /// When the node claimed the slot.
    pub since: u64,
    /// When the current attempt started.
    pub started_at: Option<u64>,
    /// Why it is not running.
    pub message: Option<String>,
    /// How it last ended.
    pub last_exit: Option<ExitReport>,
    /// Recent phase changes, oldest first.
    #[serde(default)]
    pub history: Vec<PhaseChange>,
    /// The container's or process group's id.
    pub workload: Option<String>,
    /// Its own address in each network, at which containers of all hosts reach it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, String>))]
    pub addresses: BTreeMap<String, Ipv4Addr>,
    /// Present if the replica is no longer wanted, and its node is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_stop: Option<PendingStop>,
}

/// A replica that its node stops when it returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PendingStop {
    /// Names the node, and says what happens to the replica and its data.
    pub note: String,
    /// Whether the service must not count as stopped until then; the note says why.
    pub doubtful: bool,
}

/// The result of a change that may have warnings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChangeReport {
    /// Whether anything has changed.
    pub changed: bool,
    /// Warnings for the user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}
