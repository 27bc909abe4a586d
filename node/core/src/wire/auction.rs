//! Messages between auctioneers and bidders.

use dunlin_state::model::{NodeId, ServiceKey, Slot};
use serde::{Deserialize, Serialize};

use crate::placement::Reason;

/// Identifies a round of one auctioneer. `boot` distinguishes answers to rounds from before a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RoundId {
    /// The auctioneer's boot count.
    pub boot: u64,
    /// Counts the auctioneer's rounds since that boot.
    pub seq: u64,
}

impl RoundId {
    const FIRST: Self = Self { boot: 0, seq: 0 };
    const LAST: Self = Self {
        boot: u64::MAX,
        seq: u64::MAX,
    };

    /// All rounds of an auctioneer.
    pub(crate) fn all_of(auctioneer: NodeId) -> std::ops::RangeInclusive<(NodeId, Self)> {
        (auctioneer, Self::FIRST)..=(auctioneer, Self::LAST)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Auctioneer to candidate: requests scores for a number of replicas.
    Call {
        round: RoundId,
        service: ServiceKey,
        revision: String,
        /// The most replicas to bid for.
        slots: u32,
        /// Whether the bidder may evict replicas of lower priority.
        #[serde(default)]
        by_force: bool,
        /// One of the slots. If they need data, it is on the same node for all of them.
        #[serde(default)]
        first: u32,
        /// The node that runs the replica, if the call is for a move instead of a vacant slot.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        moved_from: Option<NodeId>,
    },
    /// Candidate to auctioneer: its scores. The offer holds for [`crate::auction::OFFER_MS`].
    Bid {
        round: RoundId,
        /// The score of the first, second, … replica; higher is better.
        scores: Vec<i64>,
    },
    /// Candidate to auctioneer: it cannot run a replica.
    Refusal {
        round: RoundId,
        reasons: Vec<Reason>,
    },
    /// Auctioneer to bidder: the slots won, with their fencing epochs. An empty list releases the offer.
    Award {
        round: RoundId,
        /// The slots that were won, with their fencing epochs.
        slots: Vec<(Slot, u64)>,
    },
    /// Bidder to auctioneer: it no longer takes the awarded slots.
    AwardRefused {
        round: RoundId,
        slots: Vec<Slot>,
        reason: Reason,
    },
}
