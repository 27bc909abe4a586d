//! Decides when a node knows enough of the cluster to act on the *absence* of claims.
//!
//! A node that has just started knows only its own claims, so every other slot looks vacant. Two actions therefore wait
//! until it has heard from its peers or is sure that there are none: starting claims from before the restart (other
//! nodes may have taken them over), and auctioning vacant slots.

use dunlin_state::model::Resources;

/// Milliseconds that a node which had peers listens for them before it starts its own claims
/// again. A node without a network starts its work after this.
const BOOT_LISTEN_MS: u64 = 2_000;

/// Milliseconds between the first register of another node and starting own claims: the rest of
/// the registers come in the same answer or the next.
const FIRST_REGISTER_MS: u64 = 200;

/// Milliseconds that a node which had peers listens before it auctions what looks vacant. Longer
/// than for its own claims: a mistake here starts replicas that run elsewhere.
const AUCTION_LISTEN_MS: u64 = 5_000;

/// Milliseconds after the first register of another node from which auctions are held, if the
/// registers of all live members are there.
const AUCTION_SETTLE_MS: u64 = 500;

/// Milliseconds that auctions wait for the register of a new member. Its claims are unknown until then.
const INCOMPLETE_PATIENCE_MS: u64 = 3_000;

/// The delays after startup before a node holds auctions.
#[derive(Debug)]
pub(crate) struct Startup {
    /// The deadline for starting claims from before the restart; `None` once they have started.
    gate_at: Option<u64>,
    /// When auctions begin at the latest.
    auctions_at: u64,
    /// Since when the register of some live member is missing.
    incomplete_since: Option<u64>,
    /// When a wait ends and services should be re-evaluated.
    recheck_at: Option<u64>,
    /// Recovered claims may commit this much, although the capacity is smaller now.
    excess: Option<Resources>,
}

impl Startup {
    pub(crate) fn new(peers_known: bool, now: u64) -> Self {
        let listen = |ms: u64| if peers_known { now + ms } else { now };
        let auctions_at = listen(AUCTION_LISTEN_MS);
        Self {
            gate_at: Some(listen(BOOT_LISTEN_MS)),
            auctions_at,
            incomplete_since: None,
            recheck_at: Some(auctions_at),
            excess: None,
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.gate_at.into_iter().chain(self.recheck_at).min()
    }

    pub(crate) fn heard_register(&mut self, now: u64) {
        if let Some(gate) = &mut self.gate_at {
            *gate = (*gate).min(now + FIRST_REGISTER_MS);
        }
        if self.auctions_at > now + AUCTION_SETTLE_MS {
            self.auctions_at = now + AUCTION_SETTLE_MS;
            self.recheck_at = Some(self.auctions_at);
        }
    }

    /// Whether an overcommitment dates from before the restart, because the host's capacity was reduced. The node takes
    /// nothing new until its claims fit again.
    pub(crate) fn may_exceed(&self, committed: Resources) -> bool {
        self.excess.is_some_and(|excess| committed.fits_in(excess))
    }

    pub(crate) fn allow_excess(&mut self, committed: Resources) {
        self.excess = Some(committed);
    }

    /// Whether it is time to start claims from before the restart. Returns true only once.
    pub(crate) fn opens_gate(&mut self, now: u64) -> bool {
        self.gate_at.take_if(|at| *at <= now).is_some()
    }

    /// Whether it is time to re-evaluate all services. Returns true once per deadline.
    pub(crate) fn is_recheck_due(&mut self, now: u64) -> bool {
        self.recheck_at.take_if(|at| *at <= now).is_some()
    }

    /// Tracks whether the registers of some members are missing.
    pub(crate) fn note_completeness(&mut self, complete: bool, now: u64) {
        match (complete, self.incomplete_since) {
            (true, Some(_)) => {
                self.incomplete_since = None;
                self.recheck_at = Some(now.max(self.auctions_at));
            }
            (false, None) => {
                self.incomplete_since = Some(now);
                let patience = now + INCOMPLETE_PATIENCE_MS;
                let at = self.recheck_at.map_or(patience, |at| at.min(patience));
                self.recheck_at = Some(at);
            }
            (false, Some(since)) => {
                let patience = since + INCOMPLETE_PATIENCE_MS;
                if self.recheck_at.is_none() && patience > now {
                    self.recheck_at = Some(patience);
                }
            }
            (true, None) => {}
        }
    }

    /// Whether enough registers have arrived to hold auctions.
    pub(crate) fn is_over(&self, now: u64) -> bool {
        let patient = self
            .incomplete_since
            .is_none_or(|since| now >= since + INCOMPLETE_PATIENCE_MS);
        now >= self.auctions_at && patient
    }
}
