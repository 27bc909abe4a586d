//! Rules of Kubernetes for a pod that the nodes apply around its containers.
//!
//! They are part of the [`Policy`](super::Policy) and so of no revision: deploying an unchanged manifest with a release
//! that knows more of them neither replaces a pod nor repeats a job.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ServiceSpec, UpdateOrder};

/// Rules of Kubernetes for a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PodPolicy {
    /// Whether updates begin with the highest slot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_top: bool,
    /// Whether all replicas of earlier revisions end before one of this revision starts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recreates: bool,
    /// Whether containers get `NAME_SERVICE_HOST` and `NAME_SERVICE_PORT` for the named endpoints of their namespace.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub service_links: bool,
    /// Whether the host name of a job's replica is the job's name with the replica's index.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub indexed: bool,
    /// Whether each retry of a job begins with empty scratch volumes, and so repeats the init containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fresh_retries: bool,
    /// Exit codes after which a job is not retried.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub fatal_codes: BTreeSet<i32>,
    /// Milliseconds after its first start at which a lasting pod is stopped for good.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The sources of bind mounts that the node creates if they are missing.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub creates: BTreeMap<String, PathKind>,
    /// Variables that hold the size of the node, because they ask for a limit that is not set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_sizes: Vec<NodeSize>,
}

/// What a node creates at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PathKind {
    /// An empty file.
    File,
    /// A folder with its parents.
    Folder,
}

/// A variable with the number of a node's processors, or the size of its memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeSize {
    /// The container that gets it.
    pub container: String,
    /// The variable's name.
    pub variable: String,
    /// Whether it counts memory.
    pub of_memory: bool,
    /// Its unit, in thousandths of a processor or of a byte.
    pub divisor: u64,
}

impl PodPolicy {
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

impl ServiceSpec {
    /// Whether no replica may run beside one of an earlier revision.
    pub fn recreates(&self) -> bool {
        self.policy.pod.recreates && self.update.order == UpdateOrder::StopFirst
    }

    /// Whether the main container restarts while its sidecars keep running.
    pub fn restarts_alone(&self) -> bool {
        self.is_of_kubernetes() && self.job.is_none() && self.sidecars().next().is_some()
    }
}
