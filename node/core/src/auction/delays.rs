//! Measures how long slow nodes take to answer a call, so that later rounds wait for them.

use std::collections::BTreeMap;

use dunlin_state::model::NodeId;

use super::round::ROUND_WINDOW_MS;
use super::{BID_WINDOW_MS, OFFER_MS, RoundId};

/// Closed rounds whose late answers are still measured.
const MAX_CLOSED: usize = 256;
/// A round must close while its first offers are valid.
const MAX_WINDOW_MS: u64 = OFFER_MS - ROUND_WINDOW_MS;

#[derive(Debug, Default)]
pub(super) struct Delays {
    /// When the rounds were opened that closed without some answers.
    closed: BTreeMap<RoundId, u64>,
    /// The time of each slow node's last answer.
    took: BTreeMap<NodeId, u64>,
}

impl Delays {
    pub(super) fn closed_early(&mut self, round: RoundId, opened: u64) {
        self.closed.insert(round, opened);
        if self.closed.len() > MAX_CLOSED {
            self.closed.pop_first();
        }
    }

    /// `opened` is `None` for a round that has closed.
    pub(super) fn answered(&mut self, node: NodeId, round: RoundId, opened: Option<u64>, now: u64) {
        let Some(opened) = opened.or(self.closed.get(&round).copied()) else {
            return;
        };
        match now.saturating_sub(opened) {
            took if took < ROUND_WINDOW_MS => self.forget(node),
            took => drop(self.took.insert(node, took.min(MAX_WINDOW_MS))),
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.took.remove(&node);
    }

    /// Zero for a node that answers within the usual window.
    pub(super) fn of(&self, node: NodeId) -> u64 {
        self.took.get(&node).copied().unwrap_or(0)
    }

    /// The longest time that a round waits for these nodes.
    pub(super) fn window<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> u64 {
        let slowest = nodes.map(|node| self.of(*node)).max().unwrap_or(0);
        (slowest * 3 / 2 + BID_WINDOW_MS).clamp(ROUND_WINDOW_MS, MAX_WINDOW_MS)
    }
}
