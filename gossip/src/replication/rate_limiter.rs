//! Limits the bytes that each peer can request.
//!
//! A request of sixty bytes may have an answer of megabytes: this node's whole state. A peer that has requested as much
//! as any node can need gets no answers until its budget refills. It gets missing data from other peers, or in a later
//! round of anti-entropy.

use std::collections::BTreeMap;

use dunlin_state::model::NodeId;

/// Burst size in bytes: the largest message with a document plus the fullest register table.
const MOST: u64 = 24 * 1024 * 1024;

/// Refill rate in bytes per second, which is the sustained limit.
const FORGIVEN_PER_S: u64 = 256 * 1024;

/// Most tracked peers. The peer that has received least is forgotten first.
const MAX_DEBTORS: usize = 1_024;

/// Outlives connections, since a peer could otherwise reset its limit by reconnecting.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    known: BTreeMap<NodeId, Debt>,
}

#[derive(Debug, Clone, Copy)]
struct Debt {
    bytes: u64,
    /// When `bytes` was computed, in monotonic milliseconds.
    at: u64,
}

impl Debt {
    fn now(self, mono: u64) -> u64 {
        let forgiven = mono.saturating_sub(self.at).saturating_mul(FORGIVEN_PER_S) / 1_000;
        self.bytes.saturating_sub(forgiven)
    }
}

impl RateLimiter {
    /// Returns false while `peer` has received too many bytes.
    pub(super) fn may_ask(&self, peer: NodeId, mono: u64) -> bool {
        let debt = self.known.get(&peer);
        debt.is_none_or(|debt| debt.now(mono) < MOST)
    }

    pub(super) fn charge(&mut self, peer: NodeId, bytes: usize, mono: u64) {
        if bytes == 0 {
            return;
        }
        if !self.known.contains_key(&peer) && self.known.len() >= MAX_DEBTORS {
            self.make_room(mono);
        }
        let debt = self
            .known
            .entry(peer)
            .or_insert(Debt { bytes: 0, at: mono });
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        debt.bytes = debt.now(mono).saturating_add(bytes);
        debt.at = mono;
    }

    fn make_room(&mut self, mono: u64) {
        self.known.retain(|_, debt| debt.now(mono) > 0);
        if self.known.len() >= MAX_DEBTORS {
            let least = self.known.iter().min_by_key(|(_, debt)| debt.now(mono));
            let least = least.map(|(peer, _)| *peer);
            least.and_then(|peer| self.known.remove(&peer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u16) -> NodeId {
        let mut key = [0; 32];
        key[..2].copy_from_slice(&number.to_be_bytes());
        NodeId::from_bytes(key)
    }

    #[test]
    fn a_peer_that_got_everything_waits_and_then_asks_again() {
        let mut rate_limiter = RateLimiter::default();
        assert!(rate_limiter.may_ask(peer(1), 0));
        rate_limiter.charge(peer(1), MOST as usize, 0);
        assert!(!rate_limiter.may_ask(peer(1), 0));
        assert!(
            rate_limiter.may_ask(peer(2), 0),
            "others are not held to it"
        );
        assert!(rate_limiter.may_ask(peer(1), 1_000));
        rate_limiter.charge(peer(1), FORGIVEN_PER_S as usize, 1_000);
        assert!(!rate_limiter.may_ask(peer(1), 1_000));
    }

    #[test]
    fn a_new_peer_does_not_wipe_out_a_great_debt() {
        let mut rate_limiter = RateLimiter::default();
        rate_limiter.charge(peer(0), MOST as usize, 0);
        for number in 1..5_000 {
            rate_limiter.charge(peer(number), 1_000_000, 0);
        }
        assert_eq!(rate_limiter.known.len(), MAX_DEBTORS);
        assert!(!rate_limiter.may_ask(peer(0), 0));
    }
}
