//! Decides which packets this node passes on for other members.

use std::time::Duration;

use dunlin_state::limit::Limiter;
use dunlin_state::model::{NodeId, RateLimit};

use super::{Hop, Path, Paths, Wire};

/// Sealed datagrams that one member may have relayed. They do not count against the limit of bytes, so that bulk
/// traffic cannot make a node look dead.
const DATAGRAMS: RateLimit = RateLimit {
    per_second: 200,
    burst: 400,
};

/// Smallest burst in bytes: a few batches of packets.
const LEAST_BURST: u64 = 64 << 10;

/// What a member asks this node to pass on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    Datagram,
    /// So many bytes of QUIC packets.
    Packets(usize),
}

/// A token bucket.
#[derive(Debug)]
pub(super) struct Bucket {
    per_second: u64,
    /// The capacity and the content, in thousandths of a token.
    size: u64,
    left: u64,
    filled: u64,
}

impl Bucket {
    pub(super) fn new(per_second: u64, burst: u64) -> Self {
        let size = burst.saturating_mul(1_000);
        Self {
            per_second,
            size,
            left: size,
            filled: 0,
        }
    }

    pub(super) fn take(&mut self, tokens: u64, now: u64) -> bool {
        let passed = now.saturating_sub(self.filled);
        self.filled = self.filled.max(now);
        let more = passed.saturating_mul(self.per_second);
        self.left = self.left.saturating_add(more).min(self.size);
        let rest = self.left.checked_sub(tokens.saturating_mul(1_000));
        rest.map(|rest| self.left = rest).is_some()
    }
}

#[derive(Debug)]
pub(super) struct Limits {
    bytes: Bucket,
    datagrams: Limiter<NodeId>,
}

impl Limits {
    pub(super) fn new(per_second: u64) -> Self {
        Self {
            bytes: Bucket::new(per_second, LEAST_BURST.max(per_second / 8)),
            datagrams: Limiter::new(DATAGRAMS),
        }
    }

    fn admit(&mut self, from: NodeId, load: Load, now: u64) -> bool {
        match load {
            _ if self.bytes.per_second == 0 => false,
            Load::Datagram => self.datagrams.admit(from, Duration::from_millis(now)),
            Load::Packets(bytes) => self.bytes.take(bytes as u64, now),
        }
    }
}

/// Why packets are not passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// This node has no direct path to one of the two members.
    NoPath,
    Limit,
}

impl Paths {
    /// Where to pass on what `from` has sent for the member with the short id `to`. A packet passes one relay at most.
    ///
    /// # Errors
    /// Why it is dropped.
    pub fn forward(&mut self, from: Hop, to: u64, load: Load, now: u64) -> Result<Hop, Refusal> {
        // A recorded packet can be sent again from anywhere, and would use up the limit.
        let is_there = self
            .peers
            .get(&from.node)
            .is_some_and(|peer| match from.wire {
                Wire::Udp(source) => {
                    let back = peer.chosen.map(|chosen| chosen.back);
                    peer.source == Some(source) || back == Some(Path::Direct(from.wire))
                }
                Wire::Tcp(carrier) => peer.carrier == Some(carrier),
            });
        let node = self
            .member(to)
            .filter(|node| is_there && *node != from.node);
        let node = node.ok_or(Refusal::NoPath)?;
        let peer = self.peers.get_mut(&node).ok_or(Refusal::NoPath)?;
        let wire = peer.wire().ok_or(Refusal::NoPath)?;
        if !self.relayed.admit(from.node, load, now) {
            return Err(Refusal::Limit);
        }
        peer.sent = now;
        Ok(Hop { node, wire })
    }
}
