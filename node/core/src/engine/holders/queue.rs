//! Schedules which volume report is sent next, to which peer, and when.
//!
//! New reports go to all peers, and all reports go to a peer that has just connected. Sending is rate-limited, since a
//! member can invent reports without end. Peers are served round-robin, so that one that keeps reconnecting does not
//! starve the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use dunlin_state::model::NodeId;

use super::pace::Pace;

/// Which registers each peer has been sent.
#[derive(Default)]
pub(super) struct SendQueue {
    /// The nodes with a register to send, in order of arrival.
    changed: BTreeMap<u64, NodeId>,
    numbers: BTreeMap<NodeId, u64>,
    last: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// The peer that was sent a register last.
    turn: Option<NodeId>,
    pace: Pace,
}

#[derive(Default)]
struct Peer {
    /// The peer has been sent every register up to this number.
    sent_up_to: u64,
    /// Queued registers that the peer has itself sent to this node, and so does not need.
    knows: BTreeSet<u64>,
}

impl SendQueue {
    pub(super) fn connected(&mut self, peer: NodeId) {
        self.peers.insert(peer, Peer::default());
    }

    pub(super) fn disconnected(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Queues a node's register, to be sent to all peers.
    pub(super) fn add(&mut self, node: NodeId) {
        self.remove(node);
        self.last += 1;
        self.changed.insert(self.last, node);
        self.numbers.insert(node, self.last);
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        if let Some(number) = self.numbers.remove(&node) {
            self.changed.remove(&number);
            for peer in self.peers.values_mut() {
                peer.knows.remove(&number);
            }
        }
    }

    /// Records that a peer already has the stored register of `node`.
    pub(super) fn heard_from(&mut self, peer: NodeId, node: NodeId) {
        if let Some(number) = self.numbers.get(&node)
            && let Some(peer) = self.peers.get_mut(&peer)
            && peer.sent_up_to < *number
        {
            peer.knows.insert(*number);
        }
    }

    /// When there will be more to send, in milliseconds of the monotonic clock.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let mut peers = self.peers.values();
        let waits = peers.any(|peer| peer.sent_up_to < self.last);
        waits.then(|| self.pace.until())
    }

    /// The next peer, and the node of the register to send it. Skips nodes for which `worth` is false.
    pub(super) fn next(
        &mut self,
        worth: impl Fn(NodeId) -> bool,
        now: u64,
    ) -> Option<(NodeId, NodeId)> {
        if !self.pace.allows(now) {
            return None;
        }
        let after = self.turn.map_or(Unbounded, Excluded);
        let rest = self.peers.range((after, Unbounded));
        // Wrap around to all peers. Visiting a peer twice is harmless, since it has nothing left to get.
        let order = rest.chain(&self.peers).map(|(peer, _)| *peer);
        for id in order.collect::<Vec<_>>() {
            let Some(peer) = self.peers.get_mut(&id) else {
                continue;
            };
            while let Some((number, node)) = self.changed.range(peer.sent_up_to + 1..).next() {
                peer.sent_up_to = *number;
                // A node also gets its own register: it may have lost its state.
                if !peer.knows.remove(number) && worth(*node) {
                    self.turn = Some(id);
                    return Some((id, *node));
                }
            }
            peer.sent_up_to = self.last;
        }
        None
    }

    pub(super) fn sent(&mut self, bytes: usize, now: u64) {
        self.pace.spend(bytes, now);
    }
}
