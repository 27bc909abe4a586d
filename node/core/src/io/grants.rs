//! What a voter keeps on disk about the parts of jobs.

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, ServiceKey};
use serde::{Deserialize, Serialize};

use crate::wire::parts::{Part, Try};

/// A part that a voter has granted permanently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub part: Part,
    pub node: NodeId,
    /// The attempt that the part was granted to.
    pub by: Try,
}

/// A voter's persistent state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// The granted parts, the oldest first.
    pub given: Vec<Grant>,
    /// For each job, the latest scheduled instant of which parts were forgotten, in seconds since the Unix epoch. No
    /// part of that instant or an earlier one is granted.
    pub forgotten: BTreeMap<ServiceKey, u64>,
}
