//! The auction state of one service: its vacancy, its pending awards and its backoff.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, Slot};

use super::company::PATIENCE_MS;
use super::round::LastRound;
use super::turns::TURN_MS;
use super::{RoundId, TAKEOVER_MS};
use crate::cluster::{Cluster, Watch};

/// Milliseconds until an awarded slot counts as vacant again if no claim arrives. A push through the cluster takes a
/// tenth of that.
pub(super) const PENDING_MS: u64 = 1_500;

/// Backoff in milliseconds after the first round without a winner; doubles with each further one.
pub(super) const FIRST_BACKOFF_MS: u64 = 250;

/// Maximum backoff in milliseconds for a service that no node takes. Relevant changes end the wait early.
const MAX_BACKOFF_MS: u64 = 5_000;

/// Milliseconds before a retry after transient refusals.
pub(super) const TRANSIENT_MS: u64 = 100;

/// Milliseconds before the first recheck of whether the location of a project's data is known.
const FIRST_LOOK_MS: u64 = 10;

/// Milliseconds before a retry while a node is evicting replicas, which takes a while.
const MAKING_ROOM_MS: u64 = 1_000;

/// Milliseconds for which a slot stays pending when its winner must first evict replicas. The winner drains connections
/// and waits for programs to exit; its successor is notified meanwhile.
const FORCED_PENDING_MS: u64 = 15_000;

/// Minimum milliseconds between two preemptions for one slot. A short-lived replica should not evict one replica after
/// another.
const COOL_DOWN_MS: u64 = 60_000;

/// Consecutive failed rounds before preemption is tried. A single round may have failed on offers that were about to be
/// released.
const PATIENT_ROUNDS: u32 = 2;
/// How many times longer a run waits for a slow winner or auctioneer. A second replica of a service is stopped again,
/// but a run would do its work twice.
const RUN_PATIENCE: u64 = 6;

#[derive(Debug, Default)]
pub(super) struct Auction {
    /// When the present vacancy began, or last shrank.
    pub(super) vacant_since: Option<u64>,
    pub(super) vacant: usize,
    pub(super) is_run: bool,
    /// When a node of a better rank was last seen auctioning the service.
    pub(super) better_heard: Option<u64>,
    pub(super) not_before: u64,
    /// Until when this vacancy yields to larger replicas.
    yielding: Option<u64>,
    /// Until when this vacancy waits for the location of the project's data.
    patient_until: Option<u64>,
    /// Until when a service with preferences or a spread waits for missing bids and for the rounds of other nodes.
    choosy_until: Option<u64>,
    /// Rounds in a row that placed nothing.
    pub(super) failed_rounds: u32,
    pub(super) retried: u64,
    pub(super) round: Option<RoundId>,
    pub(super) pending: BTreeMap<u32, Pending>,
    /// Whether the next round may evict replicas of lower priority.
    pub(super) by_force: bool,
    /// The time of the last preemption for each slot.
    forced: BTreeMap<u32, u64>,
    /// The highest epoch awarded for each slot in this vacancy: a winner's claim may arrive late.
    pub(super) promised: BTreeMap<u32, u64>,
    pub(super) last: Option<LastRound>,
}

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) round: RoundId,
    pub(super) node: NodeId,
    pub(super) until: u64,
}

impl Auction {
    pub(super) fn note_vacancy(&mut self, vacant: &BTreeSet<u32>, cluster: &Cluster, now: u64) {
        self.pending.retain(|slot, pending| {
            vacant.contains(slot)
                && pending.until > now
                && cluster.health(pending.node).holds_claims()
        });
        let shrank = vacant.len() < self.vacant;
        self.vacant = vacant.len();
        if vacant.is_empty() {
            self.vacant_since = None;
            self.yielding = None;
            self.patient_until = None;
            self.choosy_until = None;
            self.promised.clear();
        } else if shrank || self.vacant_since.is_none() {
            self.vacant_since = Some(now);
        }
    }

    fn patience(&self, usual: u64) -> u64 {
        if self.is_run {
            usual * RUN_PATIENCE
        } else {
            usual
        }
    }

    /// The earliest start of a round. Lower ranks wait for the higher ones, and wait longer when those are known to be
    /// active.
    pub(super) fn start_at(&self, rank: usize) -> u64 {
        let rank = u64::try_from(rank).unwrap_or(u64::MAX);
        if rank == 0 {
            return self.not_before;
        }
        let since = self.vacant_since.unwrap_or(0);
        let heard = self
            .better_heard
            .map_or(0, |at| at.saturating_add(MAX_BACKOFF_MS));
        let idle_since = since.max(heard);
        let patience = rank.saturating_mul(self.patience(TAKEOVER_MS));
        self.not_before.max(idle_since.saturating_add(patience))
    }

    /// The start time of an otherwise ready round that should yield `wait` milliseconds to larger replicas. It yields
    /// once per vacancy, and stops early when they are placed.
    pub(super) fn in_turn(&mut self, wait: u64, now: u64) -> u64 {
        let until = *self.yielding.get_or_insert(now.saturating_add(wait));
        now.saturating_add(wait.min(TURN_MS)).min(until.max(now))
    }

    /// Whether the service still waits for the location of its project's data.
    pub(super) fn is_patient(&mut self, now: u64) -> bool {
        now < *self.patient_until.get_or_insert(now + PATIENCE_MS)
    }

    /// When to recheck that location: soon at first, since it is usually known after one round trip and one push.
    pub(super) fn next_look(&self, now: u64) -> u64 {
        let until = self.patient_until.unwrap_or(now);
        let waited = (now + PATIENCE_MS).saturating_sub(until);
        now + (waited / 4).clamp(FIRST_LOOK_MS, TRANSIENT_MS)
    }

    /// Begins or continues the wait of a service with preferences or a spread; returns its latest end.
    pub(super) fn wait_choosily(&mut self, now: u64) -> u64 {
        *self.choosy_until.get_or_insert(now + PATIENCE_MS)
    }

    /// Whether a round that has missed a winner or met another round should award nothing.
    pub(super) fn repeats(&mut self, is_flawed: bool, now: u64) -> bool {
        if !is_flawed {
            self.choosy_until = None;
        }
        is_flawed && now < self.wait_choosily(now)
    }

    /// The slots that may preempt other replicas now.
    pub(super) fn may_force(&self, slots: &[u32], now: u64) -> Vec<u32> {
        let cool = |slot: &u32| {
            let at = self.forced.get(slot);
            at.is_none_or(|at| now.saturating_sub(*at) >= COOL_DOWN_MS)
        };
        slots.iter().copied().filter(cool).collect()
    }

    /// After a round that placed nothing, decides whether the next round allows preemption.
    pub(super) fn consider_force(&mut self, was_forced: bool, outranks: bool) {
        self.by_force = !was_forced && outranks && self.failed_rounds >= PATIENT_ROUNDS;
    }

    /// Records the award of `slots` to `node`, and returns their epochs.
    pub(super) fn promise(
        &mut self,
        slots: &[u32],
        (round, node): (RoundId, NodeId),
        watch: &Watch,
        by_force: bool,
        now: u64,
    ) -> Vec<(Slot, u64)> {
        let until = if by_force {
            self.forced.extend(slots.iter().map(|slot| (*slot, now)));
            now + FORCED_PENDING_MS
        } else {
            now + self.patience(PENDING_MS)
        };
        let mut won = Vec::with_capacity(slots.len());
        for index in slots {
            let slot = Slot::Replica(*index);
            let promised = self.promised.entry(*index).or_default();
            let epoch = watch.highest_epoch(slot).max(*promised).saturating_add(1);
            *promised = epoch;
            self.pending.insert(*index, Pending { round, node, until });
            won.push((slot, epoch));
        }
        won
    }

    /// Counts a round that placed nothing; returns the wait before the next in milliseconds.
    pub(super) fn back_off(&mut self, transient: bool, making_room: bool) -> u64 {
        if making_room {
            return MAKING_ROOM_MS;
        }
        if transient {
            return TRANSIENT_MS;
        }
        let doublings = self.failed_rounds.min(10);
        self.failed_rounds = self.failed_rounds.saturating_add(1);
        (FIRST_BACKOFF_MS << doublings).min(MAX_BACKOFF_MS)
    }
}
