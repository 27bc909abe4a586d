//! The auctioneer, which finds nodes for vacant slots.

mod scheduled;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{NodeId, ServiceKey, Slot};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::candidates::{Invitation, invite};
use super::choosy::{Rivals, is_choosy, missing_bids};
use super::delays::Delays;
use super::evenly::domains;
use super::round::{ENOUGH_MS, LastRound, Round};
use super::together::{Group, together};
use super::turns::Turns;
use super::vacancies::{Auction, FIRST_BACKOFF_MS, TRANSIENT_MS};
use super::{Message, RoundId, company};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes;
use crate::cluster::{ClusterView, Watch};
use crate::io::{Effect, Event, Outbox};
use crate::placement::{Reason, reserves_anything};
use crate::schedulers::Schedulers;
use crate::services::depend::Gate;
use crate::services::rollout::sites::awaits_turn;
use crate::timers::Timers;

/// Maximum rounds that one node has in flight. Each takes one round trip, so this allows thousands of rounds a second,
/// and it limits the capacity that bidders reserve for one auctioneer.
const MAX_ROUNDS: usize = 64;

/// Minimum milliseconds between two early retries triggered by changes in the cluster.
const RETRY_MS: u64 = 250;

/// Milliseconds after a node joins in which its first bid gets extra time. After that, a silent node has probably died,
/// and its replicas must be replaced soon.
pub(super) const NEWCOMER_MS: u64 = 10_000;

/// Auctions the vacant slots of the services for which this node ranks first.
#[derive(Debug)]
pub(crate) struct Auctioneer {
    me: NodeId,
    boot: u64,
    next_seq: u64,
    rng: ChaCha8Rng,
    auctions: BTreeMap<ServiceKey, Auction>,
    rounds: BTreeMap<RoundId, Round>,
    timers: Timers<ServiceKey>,
    deadlines: Timers<RoundId>,
    /// Services that wait for a round to end.
    queued: BTreeSet<ServiceKey>,
    /// Services with slots that no node takes.
    unplaced: BTreeSet<ServiceKey>,
    turns: Turns,
    delays: Delays,
    rivals: Rivals,
    schedulers: Schedulers,
    /// For each other node, until when its first bid gets extra time; 0 once it has answered or used that time.
    new_until: BTreeMap<NodeId, u64>,
}

impl Auctioneer {
    pub(crate) fn new(me: NodeId, boot: u64, seed: u64) -> Self {
        Self {
            me,
            boot,
            next_seq: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            auctions: BTreeMap::new(),
            rounds: BTreeMap::new(),
            timers: Timers::default(),
            deadlines: Timers::default(),
            queued: BTreeSet::new(),
            unplaced: BTreeSet::new(),
            turns: Turns::default(),
            delays: Delays::default(),
            rivals: Rivals::default(),
            schedulers: Schedulers::default(),
            new_until: BTreeMap::new(),
        }
    }

    /// The last round of a service that this node held.
    pub(crate) fn last_round(&self, service: &ServiceKey) -> Option<&LastRound> {
        self.auctions.get(service)?.last.as_ref()
    }

    /// Slots that were awarded and for which no claim has arrived yet.
    pub(crate) fn pending(&self, service: &ServiceKey) -> Vec<(Slot, NodeId)> {
        let pending = self.auctions.get(service).map(|a| &a.pending);
        let pending = pending.into_iter().flatten();
        pending.map(|(s, p)| (Slot::Replica(*s), p.node)).collect()
    }

    pub(crate) fn has_unplaced(&self) -> bool {
        !self.unplaced.is_empty()
    }

    /// Records that another node called for bids. If that node ranks higher, this one need not take over.
    pub(crate) fn heard_call(&mut self, service: &ServiceKey, from: NodeId, now: u64) {
        if from == self.me {
            return;
        }
        let own = self.auctions.get_mut(service).and_then(|auction| {
            auction.better_heard = Some(now);
            self.rounds.get_mut(&auction.round?)
        });
        // Two nodes may disagree on their ranks, so their ids decide between rounds that have crossed.
        match own {
            Some(_) if self.me < from => return,
            Some(round) => round.has_rival = true,
            None => {}
        }
        self.rivals.heard_call(service, now);
    }

    /// Cuts short the backoff of unplaced services after a change that may let them fit.
    pub(crate) fn retry_now(&mut self, now: u64) {
        for service in &self.unplaced {
            let jitter = self.rng.next_u64() % TRANSIENT_MS;
            if let Some(auction) = self.auctions.get_mut(service) {
                let at = now.max(auction.retried.saturating_add(RETRY_MS)) + jitter;
                if at < auction.not_before {
                    auction.retried = at;
                    auction.not_before = at;
                    auction.failed_rounds = auction.failed_rounds.min(1);
                    self.timers.set(service, Some(at));
                }
            }
        }
    }

    /// Re-evaluates a service after its specification, claims or ranks have changed.
    pub(crate) fn review(
        &mut self,
        service: &ServiceKey,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let Some((known, watch, rank)) = lot(service, view) else {
            self.abandon(service, out);
            return self.drain_queue(view, now, out);
        };
        let vacant = watch.vacant();
        if vacant.is_empty() && !self.auctions.contains_key(service) {
            return;
        }
        let auction = self.auctions.entry(service.clone()).or_default();
        auction.note_vacancy(vacant, &view.cluster, now.mono);
        let gate = Gate::of(view);
        let waits = |slot: &u32| {
            let slot = Slot::Replica(*slot);
            gate.bars(service, known, slot).is_some() || awaits_turn(service, known, slot, view)
        };
        let need: Vec<u32> = vacant
            .iter()
            .copied()
            .filter(|slot| !auction.pending.contains_key(slot))
            .filter(|slot| !waits(slot))
            .collect();
        if vacant.iter().all(waits) {
            // Otherwise all ranks would have waited long enough when the dependency is met, and each would award the slot.
            auction.vacant_since = None;
        }
        auction.is_run = known.jobs.run.is_some();
        if vacant.is_empty() {
            self.unplaced.remove(service);
            auction.failed_rounds = 0;
        }
        // The winner of the first slot creates the volume that the other slots need.
        let first = !auction.pending.is_empty()
            && volumes::begins_shared(&view.cluster, service, &known.spec);
        let closed = !view.allows_auctions(now);
        let idle = need.is_empty() || first || auction.round.is_some() || closed;
        let mut start = auction.start_at(rank);
        if !idle && start <= now.mono {
            start = self.in_turn(service, known, view, now.mono);
        }
        if idle || start > now.mono {
            let start = (!idle).then_some(start);
            let pending = self.auctions.get(service).map(|auction| &auction.pending);
            let pending = pending.into_iter().flatten().map(|(_, p)| p.until);
            let wake = pending.chain(start).min();
            self.timers.set(service, wake);
            return;
        }
        if self.rounds.len() >= MAX_ROUNDS {
            self.queued.insert(service.clone());
            return;
        }
        self.open_round(service, known, &need, view, now, out);
    }

    /// The start time of an otherwise ready round, after yielding to services that should go first.
    fn in_turn(
        &mut self,
        service: &ServiceKey,
        known: &Service,
        view: &ClusterView,
        now: u64,
    ) -> u64 {
        let over = self.rivals.over_at(service);
        if over > now && is_choosy(&known.spec) {
            let latest = self.auction(service).wait_choosily(now);
            if latest > now {
                return over.min(latest);
            }
        }
        let is_patient = self.auction(service).is_patient(now);
        if is_patient && company::is_early(&self.auctions, service, view) {
            return self.auction(service).next_look(now);
        }
        let wait = self.turns.wait(known.spec.reservation, view, now);
        self.auction(service).in_turn(wait, now)
    }

    fn auction(&mut self, service: &ServiceKey) -> &mut Auction {
        self.auctions.entry(service.clone()).or_default()
    }

    fn open_round(
        &mut self,
        service: &ServiceKey,
        known: &Service,
        need: &[u32],
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let cluster = &view.cluster;
        // Slots that a held rollout has not reached use the previous specification and need a separate round.
        let target = |slot: &u32| known.target(Slot::Replica(*slot));
        let Some((revision, spec)) = need.first().map(target) else {
            return;
        };
        let alike = need.iter().filter(|slot| target(slot).0 == revision);
        let alike = alike.copied().collect();
        let Group {
            slots: mut need,
            homes,
        } = together(cluster, service, spec, alike, self.next_seq);
        let auction = self.auctions.entry(service.clone()).or_default();
        let forced = auction.may_force(&need, now.mono);
        let by_force = std::mem::take(&mut auction.by_force) && !forced.is_empty();
        if by_force {
            need = forced;
        }
        let vacant = need.len();
        let Invitation { mut nodes, slots } =
            invite(cluster, &view.desired, service, spec, vacant, &mut self.rng);
        let answer = |home: &NodeId| cluster.health(*home) == NodeHealth::Alive;
        let company = company::nodes(&self.auctions, service, view);
        nodes.extend(
            homes
                .into_iter()
                .chain(self.schedulers.chosen_nodes(service))
                .filter(answer)
                .chain(company.iter().copied()),
        );
        let id = RoundId {
            boot: self.boot,
            seq: self.next_seq,
        };
        self.next_seq += 1;
        let revision = revision.to_owned();
        let lot = need.iter().copied().take(slots).collect();
        let message = Message::Call {
            round: id,
            service: service.clone(),
            revision: revision.clone(),
            slots: u32::try_from(slots).unwrap_or(u32::MAX),
            by_force,
            first: need.first().copied().unwrap_or_default(),
            moved_from: None,
        };
        nodes.iter().for_each(|to| out.bid(*to, message.clone()));
        // A placement lasts, so a busy node must not lose a replica that prefers it.
        let matters = |node: &NodeId| is_choosy(spec) || self.is_new(*node, now);
        let awaited = nodes
            .iter()
            .copied()
            .filter(matters)
            .chain(company)
            .collect();
        let mut round = Round::new(service.clone(), revision, lot, by_force, nodes, now.mono);
        round.wait_for(awaited, self.delays.window(round.silent()));
        self.rounds.insert(id, round);
        self.deadlines.set(&id, Some(now.mono + ENOUGH_MS));
        self.auctions.entry(service.clone()).or_default().round = Some(id);
        self.timers.set(service, None);
    }

    pub(crate) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        self.treat_like_others(from);
        if let Message::Bid { round, .. } | Message::Refusal { round, .. } = &message {
            let opened = self.rounds.get(round).map(|open| open.opened);
            self.delays.answered(from, *round, opened, now.mono);
        }
        match message {
            Message::Bid { round, scores } => {
                let open = self.rounds.get_mut(&round);
                if !open.is_some_and(|open| open.bid(from, scores)) {
                    return release(from, round, out);
                }
                self.close_if_over(round, view, now, out);
            }
            Message::Refusal { round, reasons } => {
                if let Some(open) = self.rounds.get_mut(&round) {
                    open.refuse(from, reasons);
                }
                self.close_if_over(round, view, now, out);
            }
            Message::AwardRefused {
                round,
                slots,
                reason,
            } => {
                for service in self.award_refused((round, from), &slots, &reason, now) {
                    self.review(&service, view, now, out);
                }
            }
            // For the bidder; the controller does not route them here.
            Message::Call { .. } | Message::Award { .. } => {}
        }
    }

    /// Handles a node's refusal of an award. Returns the services that have vacant slots again.
    fn award_refused(
        &mut self,
        award: (RoundId, NodeId),
        slots: &[Slot],
        reason: &Reason,
        now: Now,
    ) -> Vec<ServiceKey> {
        // The round in the message is already closed, so search the pending slots.
        let mut touched = Vec::new();
        for (service, auction) in &mut self.auctions {
            let before = auction.pending.len();
            auction.pending.retain(|slot, pending| {
                (pending.round, pending.node) != award || !slots.contains(&Slot::Replica(*slot))
            });
            if auction.pending.len() < before {
                let wait = if reason.is_transient() {
                    TRANSIENT_MS
                } else {
                    FIRST_BACKOFF_MS
                };
                auction.not_before = now.mono + wait + self.rng.next_u64() % TRANSIENT_MS;
                touched.push(service.clone());
            }
        }
        touched
    }

    /// Records that a node is alive. If it has just joined, rounds wait longer for its first bid.
    pub(crate) fn node_came(&mut self, node: NodeId, now: Now) {
        if node != self.me {
            let until = now.mono.saturating_add(NEWCOMER_MS);
            self.new_until.entry(node).or_insert(until);
        }
    }

    fn is_new(&self, node: NodeId, now: Now) -> bool {
        let until = self.new_until.get(&node);
        until.is_some_and(|until| now.mono < *until)
    }

    /// From now on rounds wait for this node no longer than for others.
    fn treat_like_others(&mut self, node: NodeId) {
        if let Some(until) = self.new_until.get_mut(&node) {
            *until = 0;
        }
    }

    /// Stops waiting for an unresponsive node, unless it has just joined and may only be busy.
    pub(crate) fn node_lost(
        &mut self,
        node: NodeId,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        if !view.cluster.health(node).holds_claims() {
            self.new_until.remove(&node);
            self.delays.forget(node);
        } else if self.is_new(node, now) {
            return;
        }
        let waiting: Vec<RoundId> = self
            .rounds
            .iter_mut()
            .filter_map(|(id, round)| round.lose(node).then_some(*id))
            .collect();
        for id in waiting {
            self.close_if_over(id, view, now, out);
        }
    }

    pub(crate) fn handle_timeout(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        for id in self.deadlines.take_due(now.mono) {
            if let Some(round) = self.rounds.get(&id) {
                self.deadlines.set(&id, Some(round.next_look(now.mono)));
            }
            self.close_if_over(id, view, now, out);
        }
        for service in self.timers.take_due(now.mono) {
            self.review(&service, view, now, out);
        }
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let times = [self.timers.next(), self.deadlines.next()];
        times.into_iter().flatten().min()
    }

    fn close_if_over(&mut self, id: RoundId, view: &ClusterView, now: Now, out: &mut Outbox) {
        match self.rounds.get(&id) {
            Some(round) if round.is_over(now.mono) => {}
            Some(_) | None => return,
        }
        let Some(round) = self.rounds.remove(&id) else {
            return;
        };
        self.deadlines.set(&id, None);
        for node in round.silent() {
            self.treat_like_others(*node);
            self.delays.closed_early(id, round.opened);
        }
        let service = round.service.clone();
        self.award(id, round, view, now, out);
        self.review(&service, view, now, out);
        self.drain_queue(view, now, out);
    }

    fn drain_queue(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        while self.rounds.len() < MAX_ROUNDS
            && let Some(next) = self.queued.pop_first()
        {
            self.review(&next, view, now, out);
        }
    }

    fn award(
        &mut self,
        id: RoundId,
        mut round: Round,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let service = round.service.clone();
        let is_early = company::favour(&mut round, &self.auctions, view);
        let chosen = self.consult(&mut round, view, now.mono, out);
        let Some(auction) = self.auctions.get_mut(&service) else {
            return round.bidders().for_each(|to| release(to, id, out));
        };
        auction.round = None;
        let lot = lot(&service, view);
        let spec = |known: &Service| known.spec_of(&round.revision).cloned();
        let lot = lot.and_then(|(known, watch, _)| Some((spec(known)?, known, watch)));
        let Some((spec, known, watch)) = lot else {
            return round.bidders().for_each(|to| release(to, id, out));
        };
        let still: Vec<u32> = round
            .slots
            .iter()
            .copied()
            .filter(|slot| watch.vacant().contains(slot))
            .filter(|slot| known.target(Slot::Replica(*slot)).0 == round.revision)
            .collect();
        let is_early = is_early && auction.is_patient(now.mono);
        let forbidden = |slot, node| {
            is_early
                || chosen.get(&slot).is_some_and(|chosen| *chosen != node)
                || watch.holders(Slot::Replica(slot)).any(|(n, _)| n == node)
        };
        let given = auction.pending.iter().map(|(slot, p)| (*slot, p.node));
        let domains = domains(&view.cluster, &view.desired, &spec, watch, given);
        let missing = missing_bids(&round, &spec, view, now.wall);
        let is_flawed = round.has_rival && is_choosy(&spec)
            || round.misses_winner(&missing, &still, &domains, forbidden);
        let repeats = auction.repeats(is_flawed, now.mono);
        let awards = round.assign(&still, domains, |slot, node| {
            repeats || forbidden(slot, node)
        });
        for bidder in round.bidders() {
            let slots = awards.get(&bidder).map_or(&[][..], Vec::as_slice);
            if slots.is_empty() && (round.by_force || !reserves_anything(&spec)) {
                continue;
            }
            // The award and the claim take another round trip.
            let at = now.mono + self.delays.of(bidder);
            let slots = auction.promise(slots, (id, bidder), watch, round.by_force, at);
            out.bid(bidder, Message::Award { round: id, slots });
        }
        if awards.is_empty() && !still.is_empty() {
            let is_transient = is_early || repeats || round.is_transient();
            if self.back_off(&round, is_transient, view, now.mono) {
                out.effect(Effect::Event(unplaced(&service, still.len())));
            }
        } else {
            auction.failed_rounds = 0;
            self.unplaced.remove(&service);
        }
        self.auction(&service).last = Some(round.summary(&awards, now.wall));
    }

    /// Schedules the next round after one that placed nothing. Returns whether to warn the user.
    fn back_off(
        &mut self,
        round: &Round,
        is_transient: bool,
        view: &ClusterView,
        now: u64,
    ) -> bool {
        let auction = self.auctions.entry(round.service.clone()).or_default();
        let wait = auction.back_off(is_transient, round.is_making_room());
        let outranks = !is_transient && outranks(&round.service, &view.desired);
        auction.consider_force(round.by_force, outranks);
        auction.not_before = now + wait + self.rng.next_u64() % (wait / 5).max(1);
        self.unplaced.insert(round.service.clone()) && !is_transient
    }

    /// Ends the auction of a service that this node no longer auctions.
    fn abandon(&mut self, service: &ServiceKey, out: &mut Outbox) {
        self.timers.set(service, None);
        self.queued.remove(service);
        self.unplaced.remove(service);
        let Some(round) = self.auctions.remove(service).and_then(|a| a.round) else {
            return;
        };
        self.deadlines.set(&round, None);
        let bidders = self.rounds.remove(&round);
        let bidders = bidders.iter().flat_map(Round::bidders);
        bidders.for_each(|to| release(to, round, out));
    }
}

/// The service, its indexed claims and this node's rank, if this node is one of its auctioneers.
fn lot<'a>(service: &ServiceKey, view: &'a ClusterView) -> Option<(&'a Service, &'a Watch, usize)> {
    let known = view.desired.services.get(service)?;
    if known.is_queued() || !view.places(known) || view.yields_to_leaves(service, known) {
        return None;
    }
    let rank = view.cluster.my_rank(service)?;
    Some((known, view.cluster.watch(service)?, rank))
}

/// The warning for unplaced slots. It is emitted once, until something changes.
fn unplaced(service: &ServiceKey, slots: usize) -> Event {
    let replicas = if slots == 1 { "replica" } else { "replicas" };
    let text = format!(
        "no node can run {slots} {replicas} of {service}; `dunlin explain {service}` says why"
    );
    Event::general(true, text)
}

/// Whether another service has a lower priority, so that its replicas could be preempted.
fn outranks(service: &ServiceKey, desired: &Desired) -> bool {
    let priority = |service: &Service| service.spec.policy.priority;
    let Some(mine) = desired.services.get(service).map(priority) else {
        return false;
    };
    let mut others = desired.services.values();
    others.any(|other| priority(other) < mine)
}

fn release(to: NodeId, round: RoundId, out: &mut Outbox) {
    let slots = Vec::new();
    out.bid(to, Message::Award { round, slots });
}
