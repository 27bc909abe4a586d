//! Operations of several steps that a node has begun and not finished.

use serde::{Deserialize, Serialize};

use crate::VolumeId;

/// A part of its node's report, so that other nodes know of the operation if that node is lost.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnfinishedOperation {
    /// Absent if it concerns the whole cluster.
    pub namespace: Option<String>,
    /// Such as "the removal of shop/web".
    pub title: String,
    /// What a person can do if the node stays away. Empty if nothing is needed, or another risk says it.
    pub by_hand: String,
    /// Volumes that it restores one after the other, each with the line that it had before. The namespace's services must
    /// not start in between.
    pub restores: Vec<(VolumeId, Option<u32>)>,
}

impl UnfinishedOperation {
    /// The most operations that a node reports, and the most volumes of each.
    pub const MAX: usize = 16;
}

/// An operation of several steps that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ListedOperation {
    /// Such as "the removal of shop/web".
    pub title: String,
    /// The node that performs it.
    pub node_name: String,
    /// Whether that node does not answer. The operation goes on when it is back.
    pub is_waiting: bool,
}
