//! Messages about the parts of jobs that must never start twice.

use dunlin_state::model::{NodeId, SlotId};
use serde::{Deserialize, Serialize};

/// One slot of one run of a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Part {
    pub slot: SlotId,
    /// When the run's revision was deployed, in milliseconds since the Unix epoch: a new deploy runs the job again.
    /// Zero for a scheduled or requested run, which is unique already.
    pub deployed: u64,
}

/// One attempt of a node to be granted a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Try {
    /// Drawn at random when the node claims the slot, so it differs after a restart.
    pub id: u64,
    /// How often the node has released its grants and started over.
    pub round: u32,
}

/// Messages between holders of slots and voters about parts of jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Holder to voter: asks to start this part.
    Ask {
        part: Part,
        by: Try,
        /// The stamp of the electorate that the holder follows, unless the job names its voters.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        electorate: Option<u64>,
    },
    /// Voter to holder: granted permanently, and to no other attempt.
    Given { part: Part, by: Try },
    /// Voter to holder: another attempt has it.
    Taken {
        part: Part,
        /// The attempt that asked.
        by: Try,
        /// The node of the other attempt; `None` if the voter has forgotten it.
        node: Option<NodeId>,
        /// The attempt that has the part.
        other: Try,
    },
    /// Holder to voter: this attempt has not started the part and never will.
    TakeBack { part: Part, by: Try },
}
