//! The specification of a service, as the user requests it.
//!
//! Every struct tolerates missing fields (`serde(default)`), so that daemons of different versions can read each
//! other's registers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    Autoscale, Constraint, ContainerOptions, ContentId, Dependency, FileMount, Hooks, Job, Network,
    NodeId, Policy, Preference, Resources, ScoreWeights, ServiceKey, SpreadRule, TrafficPolicy,
    VolumeMount,
};

/// The specification of a service, without its replica count and whether it is started. Those two have their own
/// registers, so that concurrent edits of different aspects both take effect.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceSpec {
    /// Container image. Empty for host processes.
    pub image: String,
    /// Overrides the image's entry point.
    pub entrypoint: Vec<String>,
    /// The command and its arguments; for host processes, what to execute.
    pub command: Vec<String>,
    /// Environment variables.
    pub environment: BTreeMap<String, String>,
    /// Working directory inside the container or on the host.
    pub working_dir: Option<String>,
    /// User (and group) to run as, as Docker writes it.
    pub user: Option<String>,
    /// Host name inside the container.
    pub hostname: Option<String>,
    /// Labels put on the containers.
    pub labels: BTreeMap<String, String>,
    /// Replicated or one on every node.
    pub mode: Mode,
    /// Which runtime starts the replicas.
    pub runtime: RuntimeKind,
    /// Ports the replicas listen on.
    pub ports: Vec<PortSpec>,
    /// The service's networks: services can connect to each other if they share one. The namespace's default network
    /// when empty.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub networks: BTreeSet<Network>,
    /// How the proxies handle the service's connections. Not part of the revision.
    pub traffic: TrafficPolicy,
    /// The resources that placement reserves for a replica.
    pub reservation: Resources,
    /// Resource limits of a replica; zero means unlimited.
    pub limit: Resources,
    /// Lets the limits of running replicas follow their use. Each maximum is the limit in `limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_bounds: Option<Box<super::LimitBounds>>,
    /// Priority and other cluster-level policy. Not part of the revision.
    pub policy: Policy,
    /// Placement constraints and preferences.
    pub placement: Placement,
    /// The policy for restarting a replica that has exited.
    pub restart: RestartPolicy,
    /// How a new specification replaces the old one.
    pub update: UpdatePolicy,
    /// The update policy for rollbacks; the same as `update` when absent.
    pub rollback: Option<UpdatePolicy>,
    /// The health check, which controls traffic and restarts unless `readiness` or `liveness` overrides it. When
    /// absent, the image's own check is used.
    pub health: Option<HealthCheck>,
    /// A check that controls only traffic.
    pub readiness: Option<HealthCheck>,
    /// A check that controls only restarts.
    pub liveness: Option<HealthCheck>,
    /// Volumes, by name.
    pub volumes: Vec<VolumeMount>,
    /// Secrets of the service's namespace that replicas get as files.
    pub secrets: Vec<FileMount>,
    /// Configs of the service's namespace that replicas get as files.
    pub configs: Vec<FileMount>,
    /// Gives replicas a certificate that names the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<super::ServiceIdentity>,
    /// Signal that notifies a replica that a secret or config file has changed; none when absent.
    pub secret_signal: Option<String>,
    /// Signal that asks a replica to stop; `SIGTERM` when none is named.
    pub stop_signal: Option<String>,
    /// Milliseconds between the stop signal and `SIGKILL`.
    pub stop_grace_ms: Option<u64>,
    /// Minimum milliseconds between a replica's removal from the routes and the stop signal. The signal is delayed
    /// further while the proxies are still draining connections.
    pub drain_ms: Option<u64>,
    /// Dependencies that the first replica of a revision waits for. Not part of the revision.
    pub depends_on: Vec<Dependency>,
    /// Makes the service a job: its replicas run to completion.
    pub job: Option<Box<Job>>,
    /// Jobs that run as part of each deploy. Not part of the revision.
    pub hooks: Option<Box<Hooks>>,
    /// Lets the number of replicas follow the load. Not part of the revision.
    pub autoscale: Option<Box<Autoscale>>,
    /// Options that only a container engine supports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<ContainerOptions>>,
    /// Further containers, and the settings that only pods have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<Box<super::Pod>>,
    /// Identifies inputs that replicas read at startup and that no other field covers, such as the content of configs.
    /// A new edition replaces the replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edition: Option<String>,
    /// Number of restarts that users have requested; a change replaces the replicas. A deploy with a lower number keeps
    /// the current one.
    #[serde(skip_serializing_if = "is_zero")]
    pub restarts: u32,
    /// Fields that have changed without a new revision, with the original values that the revision was hashed from.
    /// Only the document stores them, so that no client can choose a revision.
    #[serde(skip)]
    pub original: Option<Box<BTreeMap<String, serde_json::Value>>>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl ServiceSpec {
    /// Grace between the stop signal and `SIGKILL` when the specification names none, as Docker.
    pub const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

    /// Default milliseconds between a replica's removal from the routes and the stop signal. This is about ten times as
    /// long as a register takes to reach every node, so proxies have stopped sending new connections and short
    /// responses have finished.
    pub const DEFAULT_DRAIN_MS: u64 = 1_500;

    /// Minimum milliseconds between a replica's removal from the routes and the stop signal. Defaults to zero without
    /// ports, since there are no clients to drain.
    pub fn drain_ms(&self) -> u64 {
        let usual = if self.ports.is_empty() {
            0
        } else {
            Self::DEFAULT_DRAIN_MS
        };
        self.drain_ms.unwrap_or(usual)
    }

    /// Milliseconds between the stop signal and `SIGKILL`.
    pub fn stop_grace_ms(&self) -> u64 {
        self.stop_grace_ms.unwrap_or(Self::DEFAULT_STOP_GRACE_MS)
    }

    /// Whether this is a job whose program belongs to a client: see [`Job::attended`].
    pub fn is_attended(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.attended)
    }

    /// Changes the edition when `what` changes, which replaces the replicas.
    pub fn follow(&mut self, what: &str) {
        let before = self.edition.take().unwrap_or_default();
        let edition = ContentId::of(format!("{before} {what}").as_bytes());
        self.edition = Some(edition.to_string());
    }

    /// Recreates the containers. Later deploys do not treat this as a change.
    pub fn force(&mut self, reason: &str) {
        self.follow(reason);
        self.edition = self
            .edition
            .take()
            .map(|edition| format!("{}{edition:.16}", crate::DockerRecord::FORCED));
    }

    /// Host ports that a replica reserves exclusively on its node.
    pub fn host_ports(&self) -> impl Iterator<Item = HostPort> + '_ {
        self.ports
            .iter()
            .filter(|p| p.publish_mode == PublishMode::Host)
            .flat_map(|p| {
                p.publications().map(|one| HostPort {
                    port: one.port,
                    protocol: p.protocol,
                })
            })
    }
}

/// The rule that determines a service's number of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Mode {
    /// As many as its `scale` register says.
    #[default]
    Replicated,
    /// One on every node that matches (a daemon service).
    Global,
}

/// Which runtime starts a service's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RuntimeKind {
    /// Docker when its socket answers and the service names an image, else processes.
    #[default]
    Auto,
    /// Supervised host processes.
    Process,
    /// Docker or Podman.
    Docker,
}

/// Transport protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Protocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
}

/// How a published port is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum PublishMode {
    /// On every node, by the proxies.
    #[default]
    Ingress,
    /// Only on the nodes that run a replica, bound by it; an exclusive resource of the node.
    Host,
}

/// A port that replicas listen on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PortSpec {
    /// The port inside the container; a process gets a free host port in its place.
    pub target: u16,
    /// The port published on hosts, if any.
    pub published: Option<u16>,
    /// The host address to publish on; all when absent.
    pub host_ip: Option<String>,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// Whether the proxies or the replica itself serve the published port.
    pub publish_mode: PublishMode,
    /// Further places where the port is published.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub also: Vec<Publication>,
}

/// A host address and port on which a port is published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Publication {
    /// The port on hosts.
    pub port: u16,
    /// The host address; all when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<String>,
}

impl PortSpec {
    pub fn publications(&self) -> impl Iterator<Item = Publication> + '_ {
        let first = self.published.map(|port| Publication {
            port,
            host_ip: self.host_ip.clone(),
        });
        first.into_iter().chain(self.also.iter().cloned())
    }
}

/// A port of a host, held by at most one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HostPort {
    /// The port number.
    pub port: u16,
    /// TCP or UDP.
    pub protocol: Protocol,
}

/// Rules for where replicas may run (constraints) and should preferably run (strategy).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Placement {
    /// Constraints that a node must all meet.
    pub constraints: Vec<Constraint>,
    /// Whether replicas are spread out or packed.
    pub strategy: Strategy,
    /// Maximum number of replicas of this service on one node.
    pub max_per_node: Option<u32>,
    /// Services that must not share a node with this one.
    pub anti_affinity: Vec<ServiceKey>,
    /// Services that must have a replica on a node before it takes one of this service. Placed replicas stay if the
    /// other service's replicas leave.
    pub affinity: Vec<ServiceKey>,
    /// Weighted preferences for or against nodes.
    pub preferences: Vec<Preference>,
    /// Labels and facts over which replicas are spread evenly.
    pub spread: Vec<SpreadRule>,
    /// How much each resource counts in the load of a node.
    pub weights: ScoreWeights,
    /// The architecture that the image requires, which a node must also meet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_image: Option<Constraint>,
}

impl Placement {
    /// Whether `node.id` constraints exclude this node. All other constraints test self-reported properties: a
    /// malicious member can lie about those, but not about its id.
    pub fn excludes(&self, node: NodeId) -> bool {
        let mut by_id = self
            .constraints
            .iter()
            .filter(|c| c.key().eq_ignore_ascii_case("node.id"));
        by_id.any(|constraint| !constraint.holds(Some(&node.to_string())))
    }

    /// All constraints that a node must meet.
    pub fn needs(&self) -> impl Iterator<Item = &Constraint> {
        self.constraints.iter().chain(&self.for_image)
    }
}

/// How eligible nodes are ranked for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Strategy {
    /// Spreads replicas over nodes and balances the load.
    #[default]
    Spread,
    /// The fullest node that still has room.
    Pack,
    /// Any node, chosen by a hash, regardless of its load.
    Random,
}

/// When a replica that ended is started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RestartCondition {
    /// Never.
    Never,
    /// After a non-zero exit.
    OnFailure,
    /// Always.
    #[default]
    Any,
}

/// Restarts of a replica on its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestartPolicy {
    /// When to restart.
    pub condition: RestartCondition,
    /// First delay in milliseconds; doubles with each failure up to five minutes.
    pub delay_ms: u64,
    /// Consecutive failures after which restarts stop; unlimited when absent.
    pub max_attempts: Option<u32>,
    /// Milliseconds of running after which a replica counts as recovered and the backoff is reset.
    pub window_ms: u64,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay_ms: 500,
            max_attempts: None,
            window_ms: 10_000,
        }
    }
}

/// How replicas move to a new specification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UpdatePolicy {
    /// How many slots change at a time, at least one.
    pub parallelism: u32,
    /// Milliseconds after `monitor` until the next slot changes. The new replica stays on trial meanwhile.
    pub delay_ms: u64,
    /// Whether the old replica or the new one goes first.
    pub order: UpdateOrder,
    /// Milliseconds for which a new replica has to be ready without a break to be proven.
    pub monitor_ms: u64,
    /// Thousandths of the slots that may fail before the update fails.
    pub max_failure_permille: u32,
    /// The action taken when the update fails.
    pub failure_action: FailureAction,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay_ms: 0,
            order: UpdateOrder::StopFirst,
            monitor_ms: 1_000,
            max_failure_permille: 0,
            failure_action: FailureAction::Pause,
        }
    }
}

/// Which replica of a slot goes first in an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum UpdateOrder {
    /// The old one is stopped, then the new one started in its place.
    #[default]
    StopFirst,
    /// The new one is started on another node; the old one stops once the new one is ready.
    StartFirst,
}

/// The action taken when an update fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum FailureAction {
    /// The rollout pauses.
    #[default]
    Pause,
    /// The rollout continues.
    Continue,
    /// The service rolls back to the previous specification.
    Rollback,
}

/// A health check as in Compose, with a few extensions. A zero selects Docker's default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HealthCheck {
    /// The test to run.
    pub test: HealthTest,
    /// Milliseconds between checks.
    pub interval_ms: u64,
    /// Milliseconds until a check times out.
    pub timeout_ms: u64,
    /// Failures in a row that make a replica unhealthy.
    pub retries: u32,
    /// Successes in a row that make a replica healthy again; one when zero.
    pub successes: u32,
    /// Milliseconds after the start in which failures do not count.
    pub start_period_ms: u64,
    /// Milliseconds between checks until the first success; chosen automatically when zero.
    pub start_interval_ms: u64,
}

impl HealthCheck {
    /// Docker's default.
    pub const DEFAULT_INTERVAL_MS: u64 = 30_000;
    /// Docker's default.
    pub const DEFAULT_TIMEOUT_MS: u64 = 30_000;
    /// Docker's default.
    pub const DEFAULT_RETRIES: u32 = 3;
}

/// The test of a [`HealthCheck`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum HealthTest {
    /// Checks are switched off, also those of the image.
    #[default]
    None,
    /// A command run in the container, without a shell.
    Exec(Vec<String>),
    /// A command line run by the container's shell.
    Shell(String),
    /// An HTTP request; 200 to 399 is a success.
    Http(HttpTest),
    /// A TCP connection to this port of the specification; to the first one when absent.
    Tcp(Option<u16>),
}

/// An HTTP request that a healthy replica answers with a status of 200 to 399.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpTest {
    /// The port as the specification names it; the first TCP port when absent.
    pub port: Option<u16>,
    /// Path and query.
    pub path: String,
    /// The `Host` header; the address when absent.
    pub host: Option<String>,
    /// Further headers.
    pub headers: BTreeMap<String, String>,
    /// Plain HTTP when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<HttpScheme>,
}

/// The protocol of an [`HttpTest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum HttpScheme {
    /// TLS with any certificate.
    Https,
    /// gRPC's health service. The path, without its slash, names the service.
    Grpc,
}

impl Default for HttpTest {
    fn default() -> Self {
        Self {
            port: None,
            path: "/".to_owned(),
            host: None,
            headers: BTreeMap::new(),
            scheme: None,
        }
    }
}

/// Whether a node takes new replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Availability {
    /// Takes replicas.
    #[default]
    Active,
    /// Keeps its replicas and takes no new ones.
    Cordoned,
    /// Hands all its replicas over to other nodes.
    Drained,
}
