//! A point-in-time view of the cluster, from which a deploy is planned.

use dunlin_model::{NodeId, ServiceKey, ServiceSpec};
use serde::{Deserialize, Serialize};

use crate::{ItemSummary, Node, Volume};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct SnapshotQuery {
    /// Include history for the services of this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub past_of: Option<String>,
}

/// The cluster state from which a deploy is planned, limited to the parts that the caller may read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Snapshot {
    /// When the snapshot was taken, by the clock of the answering node.
    pub at: u64,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// All services, ordered by namespace and name.
    pub services: Vec<KnownService>,
    /// Every volume that has data on some node.
    pub volumes: Vec<Volume>,
    /// All secrets, without their values.
    pub secrets: Vec<ItemSummary>,
    /// All configs, without their values.
    pub configs: Vec<ItemSummary>,
    /// Whether the answering node takes a project's `files` together with its services.
    #[serde(default)]
    pub takes_files: bool,
}

/// A service of a [`Snapshot`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KnownService {
    /// Its name.
    pub service: ServiceKey,
    /// The desired specification.
    pub spec: ServiceSpec,
    /// Hash of `spec`.
    pub revision: String,
    /// False if the service is stopped.
    pub running: bool,
    /// The nodes that hold the service's replicas, excluding superseded replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeId>,
    /// When its specification or image last changed, if that is still known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<u64>,
    /// Names of the configs that its earlier revisions need, which a rollback may bring back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_configs: Vec<String>,
    /// The nodes on which a container of it runs with an address that other hosts do not reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_on: Vec<NodeId>,
    /// Whether it is a job of which any run has succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_succeeded: bool,
    /// Whether it is a job whose run for this revision has failed. A deploy repeats that run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// Whether it is a job whose run for this revision has not ended yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_due: bool,
    /// For a job: when its last run ended, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<u64>,
}

impl Snapshot {
    /// The nodes that are expected to be away often.
    pub fn roaming(&self) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(|node| dunlin_model::roams(|name| node.labels.get(name)))
    }

    /// The service of this name, if there is one.
    pub fn service(&self, key: &ServiceKey) -> Option<&KnownService> {
        self.services.iter().find(|known| known.service == *key)
    }
}

impl KnownService {
    /// The project that created the service. Empty if no project did; absent if its specification does not say.
    pub fn project(&self) -> Option<&str> {
        self.spec.policy.project.as_deref()
    }
}
