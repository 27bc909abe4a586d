//! Messages between the holder of a slot and its voters.

use dunlin_state::model::SlotId;
use serde::{Deserialize, Serialize};

use super::parts;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Holder to voter: requests a vote for the slot.
    Ask {
        slot: SlotId,
        /// The send time by the holder's clock. Echoed in the answer.
        sent: u64,
        /// Set if the voter's last vote is still valid: the number of its last [`Message::Forgot`], or 0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        counts: Option<u64>,
        /// The stamp of the voters that the holder counts, if they can change while it runs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        voters: Option<u64>,
        /// The holder's [token](crate::io::NodeConfig::token), if it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
    },
    /// Voter to holder: this voter has just started. If its last vote is still valid, ask again with this number.
    Forgot {
        slot: SlotId,
        /// Chosen at the voter's start.
        number: u64,
    },
    /// Voter to holder: the vote is granted, and no other node gets it while it is valid.
    Granted {
        slot: SlotId,
        /// Copied from the request.
        sent: u64,
        /// The stamp of the holder's data for the slot, as recorded on the voter's disk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        noted: Option<u64>,
        /// The stamp of the voters that this voter counts.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        voters: Option<u64>,
        /// Copied from the request, since the answer may reach a clone of the holder.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
    },
    /// Voter to holder: the vote is denied.
    Denied {
        slot: SlotId,
        /// Copied from the request.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
        /// Whether another host with the holder's id has the vote.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        twin: bool,
    },
    /// Holder to voter: the slot no longer runs on the holder.
    Release {
        slot: SlotId,
        /// The send time by the holder's clock. A vote that the holder has asked for since then stays.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sent: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
    },
    /// A message about a part of a job, which is granted permanently.
    Part(parts::Message),
}
