//! Rate limits for membership datagrams, per address and per member.
//!
//! Opening a datagram costs 50 µs, nearly all for the signature, and opened datagrams share one queue, so without
//! limits one flooding member would crowd out the others. The accounting keeps any sender from using up another's
//! share:
//!
//! - An address is charged for the signature checks that it causes, and so only for datagrams sealed with the cluster's
//!   key. Unknown peers can forge any source address.
//! - A member is charged for datagrams that it signed, not for those that merely claim its name.
//!
//! A member that also forges source addresses can make this node ignore an address. Other members then probe the node
//! there indirectly, and the control connection still works.

use std::net::IpAddr;
use std::time::Duration;

use dunlin_state::limit::{Limiter, network};
use dunlin_state::model::RateLimit;
use dunlin_trust::PublicKey;
use tokio::time::Instant;

/// Signature checks per address: a quarter of a core. Many nodes may share the limit, behind NAT, in one network or on
/// one host. A node receives about ten datagrams a second in total.
pub(super) const ADDRESS: RateLimit = RateLimit {
    per_second: 5_000,
    burst: 5_000,
};

/// Datagrams per member. An honest member sends about ten a second in total, and a few hundred in a burst.
pub(super) const SENDER: RateLimit = RateLimit {
    per_second: 500,
    burst: 1_000,
};

pub(super) struct Shares {
    began: Instant,
    addresses: Limiter<IpAddr>,
    senders: Limiter<PublicKey>,
}

impl Shares {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began: now,
            addresses: Limiter::new(ADDRESS),
            senders: Limiter::new(SENDER),
        }
    }

    /// Returns false while this address is over its rate limit.
    pub(super) fn may_open(&self, from: IpAddr, now: Instant) -> bool {
        self.addresses.has_room(&network(from), self.since(now))
    }

    /// Whether to verify a datagram's claimed sender. If so, charges the source address.
    pub(super) fn may_verify(&mut self, from: IpAddr, sender: &PublicKey, now: Instant) -> bool {
        let now = self.since(now);
        self.senders.has_room(sender, now) && self.addresses.admit(network(from), now)
    }

    /// Whether a member may pass on another's datagram. If so, charges that member.
    pub(super) fn may_relay(&mut self, relay: &PublicKey, now: Instant) -> bool {
        self.senders.admit(*relay, self.since(now))
    }

    /// Counts a verified datagram towards the member's rate limit.
    pub(super) fn heard(&mut self, sender: PublicKey, now: Instant) {
        let _had_room = self.senders.admit(sender, self.since(now));
    }

    fn since(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    fn member(n: u32) -> PublicKey {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&n.to_be_bytes());
        PublicKey(key)
    }

    #[test]
    fn an_address_is_held_to_its_share_however_many_members_speak_from_it() {
        let now = Instant::now();
        let mut shares = Shares::new(now);
        for n in 0..ADDRESS.burst {
            assert!(shares.may_open(HERE, now) && shares.may_verify(HERE, &member(n), now));
            shares.heard(member(n), now);
        }
        assert!(!shares.may_open(HERE, now) && !shares.may_verify(HERE, &member(0), now));
        assert!(shares.may_open(THERE, now) && shares.may_verify(THERE, &member(0), now));
        let later = now + Duration::from_millis(1);
        assert!(shares.may_open(HERE, later) && shares.may_verify(HERE, &member(0), later));
    }

    #[test]
    fn a_forged_sender_uses_up_nothing_of_the_real_ones_share() {
        let now = Instant::now();
        let mut shares = Shares::new(now);
        for _ in 0..SENDER.burst * 2 {
            assert!(shares.may_verify(HERE, &member(1), now));
        }
        assert!(shares.may_verify(THERE, &member(1), now));
    }
}
