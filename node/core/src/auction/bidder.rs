//! The bidder, which offers this node's free capacity.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{NodeId, ServiceKey, ServiceSpec, Slot, SlotId};

use super::choosy::is_choosy;
use super::{BID_WINDOW_MS, FIRST_STATE_MS, Message, OFFER_MS, RoundId};
use crate::cluster::{ClusterView, volumes};
use crate::commitments::Offer;
use crate::io::Outbox;
use crate::placement::{Reason, Verdict, judge, marginal_scores};
use crate::replicas::Reconciler;
use crate::timers::Timers;

/// Maximum scores in one bid. Placing more replicas of a service on one node takes another round.
pub(super) const MAX_SCORES: u32 = 256;

/// Maximum calls and offers that a node tracks. Each is a few hundred bytes, and an auctioneer has at most 64 rounds in
/// flight, so this serves dozens of auctioneers at once.
const MAX_OPEN: usize = 2_048;

/// The limit per auctioneer: eight times what an honest one has in flight. An auctioneer that floods calls cannot crowd
/// out the others.
const MAX_OPEN_OF_ONE: usize = MAX_OPEN / 4;

type Key = (NodeId, RoundId);

/// Answers calls for bids on behalf of one node. Its offers are recorded in the node's commitments.
#[derive(Debug, Default)]
pub(crate) struct Bidder {
    /// Calls about revisions that have not arrived yet.
    waiting: BTreeMap<Key, Call>,
    /// Deadlines of offers and of waiting calls.
    timers: Timers<Key>,
}

#[derive(Debug)]
struct Call {
    service: ServiceKey,
    revision: String,
    slots: u32,
    by_force: bool,
    first: u32,
    moved_from: Option<NodeId>,
}

impl Bidder {
    pub(crate) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        replicas: &mut Reconciler,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        match message {
            Message::Call {
                round,
                service,
                revision,
                slots,
                by_force,
                first,
                moved_from,
            } => {
                let call = Call {
                    service,
                    revision,
                    slots: slots.min(MAX_SCORES),
                    by_force,
                    first,
                    moved_from,
                };
                self.on_call((from, round), call, replicas, view, now, out);
            }
            Message::Award { round, slots } => {
                self.on_award((from, round), slots, replicas, view, now, out);
            }
            // For the auctioneer; the controller does not route them here.
            Message::Bid { .. } | Message::Refusal { .. } | Message::AwardRefused { .. } => {}
        }
    }

    /// Answers the calls that waited for a new desired state.
    pub(crate) fn desired_changed(
        &mut self,
        replicas: &mut Reconciler,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let ready: Vec<Key> = self
            .waiting
            .iter()
            .filter(|(_, call)| known(&call.service, &call.revision, view).is_some())
            .map(|(key, _)| *key)
            .collect();
        for key in ready {
            if let Some(call) = self.waiting.remove(&key) {
                self.timers.set(&key, None);
                self.on_call(key, call, replicas, view, now, out);
            }
        }
    }

    /// Expires offers, and refuses calls for a revision that has not arrived in time.
    pub(crate) fn handle_timeout(&mut self, replicas: &mut Reconciler, now: Now, out: &mut Outbox) {
        for key in self.timers.take_due(now.mono) {
            replicas.commitments.offers.remove(&key);
            if self.waiting.remove(&key).is_some() {
                refuse(key, vec![Reason::StaleSpec], out);
            }
        }
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.timers.next()
    }

    fn on_call(
        &mut self,
        key: Key,
        call: Call,
        replicas: &mut Reconciler,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let offers = &replicas.commitments.offers;
        if offers.contains(&key) || self.waiting.contains_key(&key) {
            return;
        }
        let of_one = offers.count_of(key.0) + self.waiting.range(RoundId::all_of(key.0)).count();
        if offers.len() + self.waiting.len() >= MAX_OPEN || of_one >= MAX_OPEN_OF_ONE {
            return refuse(key, vec![Reason::Busy], out);
        }
        let Some((_, spec)) = known(&call.service, &call.revision, view) else {
            let patience = match view.desired_known {
                true => BID_WINDOW_MS,
                false => FIRST_STATE_MS,
            };
            let until = now.mono.saturating_add(patience);
            self.timers.set(&key, Some(until));
            self.waiting.insert(key, call);
            return;
        };
        if super::abstain::abstains(&call.service, key.0, view, now.mono, out) {
            return refuse(key, vec![Reason::CutOff], out);
        }
        let scores = match scores(&call, spec, replicas, view, now) {
            Ok(scores) => scores,
            Err(reasons) => return refuse(key, reasons, out),
        };
        let replicas_offered = scores.len();
        let offer = Offer::new(
            call.service,
            call.revision,
            spec,
            replicas_offered,
            call.by_force,
            call.moved_from,
        );
        replicas.commitments.offers.insert(key, offer);
        let until = now.mono.saturating_add(OFFER_MS);
        self.timers.set(&key, Some(until));
        let (to, round) = key;
        out.bid(to, Message::Bid { round, scores });
    }

    /// Claims the slots that this node has won, if they are still wanted and still fit.
    fn on_award(
        &mut self,
        key: Key,
        slots: Vec<(Slot, u64)>,
        replicas: &mut Reconciler,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let Some(offer) = replicas.commitments.offers.remove(&key) else {
            let slots = slots.into_iter().map(|(slot, _)| slot).collect();
            return refuse_award(key, slots, Reason::Lapsed, out);
        };
        self.timers.set(&key, None);
        if slots.is_empty() {
            return;
        }
        // Such an award was repeated, or its auctioneer has not heard of the claim.
        let held = view.cluster.held_epochs(&offer.service);
        let is_new = |(slot, epoch): &(Slot, u64)| held.get(slot).is_none_or(|held| held < epoch);
        let (slots, stale): (Vec<_>, Vec<_>) = slots.into_iter().partition(is_new);
        let stale = stale.into_iter().map(|(slot, _)| slot).collect();
        refuse_award(key, stale, Reason::Lapsed, out);
        let id = |slot| SlotId {
            service: offer.service.clone(),
            slot,
        };
        if offer.by_force {
            for (slot, epoch) in slots.into_iter().take(offer.replicas) {
                let made = replicas.evict(id(slot), epoch, &offer.revision, view, now, out);
                if let Err(reason) = made {
                    refuse_award(key, vec![slot], reason, out);
                }
            }
            return;
        }
        let Some((service, spec)) = known(&offer.service, &offer.revision, view) else {
            let slots = slots.into_iter().map(|(slot, _)| slot).collect();
            return refuse_award(key, slots, Reason::StaleSpec, out);
        };
        // The offer reserved the capacity until now, so a slot is refused only if something has changed since.
        let mut node = replicas.commitments.node_view(view, None);
        for (index, (slot, epoch)) in slots.into_iter().enumerate() {
            let refusal = refusal_of(slot, index, &offer, service, spec, replicas, view);
            let refusal = refusal.or_else(|| match judge(spec, &offer.service, &node) {
                Verdict::Refused(mut reasons) => Some(reasons.pop().unwrap_or(Reason::Lapsed)),
                Verdict::Fit { .. } => None,
            });
            if let Some(reason) = refusal {
                refuse_award(key, vec![slot], reason, out);
                continue;
            }
            node.add_replica(&offer.service, spec);
            replicas.take(id(slot), epoch, offer.moved_from, view, now, out);
        }
    }
}

/// Scores of the first, second, … further replica that this node could take, or why it takes none.
fn scores(
    call: &Call,
    spec: &ServiceSpec,
    replicas: &Reconciler,
    view: &ClusterView,
    now: Now,
) -> Result<Vec<i64>, Vec<Reason>> {
    let service = &call.service;
    if let Some(reason) = refusal(call, replicas, view, now) {
        return Err(vec![reason]);
    }
    let first = Slot::Replica(call.first);
    // The auctioneer has not seen the claim yet. A bid for one more replica would lose the slot to a worse node.
    let slot = SlotId {
        service: service.clone(),
        slot: first,
    };
    if is_choosy(spec)
        && replicas.commitments.holds(service, first)
        && view.cluster.claimants(&slot).any(|node| node == view.me())
    {
        return Err(vec![Reason::HoldsSlot]);
    }
    let lacks = volumes::lacks(&view.cluster, service, spec, first, view.me());
    if !lacks.is_empty() {
        return Err(lacks.into_iter().map(Reason::from).collect());
    }
    let commitments = &replicas.commitments;
    // Allow one move at a time, so that the assumptions behind the move still hold.
    if call.moved_from.is_some() && (commitments.offers.has_move() || replicas.is_moving()) {
        return Err(vec![Reason::Busy]);
    }
    let scores = if call.by_force {
        let found = commitments.victims(service, &call.revision, call.slots, view);
        found.map(|found| found.into_iter().map(|eviction| eviction.score).collect())
    } else {
        let mut node = commitments.node_view(view, None);
        node.newcomer = view.cluster.expected_use(service, first);
        marginal_scores(spec, service, &node, call.slots)
    };
    match scores {
        Err(_) if commitments.evictions.make_room_for(service) => Err(vec![Reason::MakingRoom]),
        scores => scores,
    }
}

/// Why this node would not start the revision, apart from placement.
fn refusal(call: &Call, replicas: &Reconciler, view: &ClusterView, now: Now) -> Option<Reason> {
    if view.leaving {
        return Some(Reason::Gone);
    }
    if view.recalling {
        return Some(Reason::Busy);
    }
    let known = view.desired.services.get(&call.service)?;
    let policy = &known.spec.policy;
    if view.isolation.bars(policy, false, now.mono).is_some() {
        return Some(Reason::CutOff);
    }
    replicas.refusal(&call.service, &call.revision, now.mono)
}

/// Why this node refuses the n-th slot of an award, for reasons other than capacity.
fn refusal_of(
    slot: Slot,
    index: usize,
    offer: &Offer,
    service: &Service,
    spec: &ServiceSpec,
    replicas: &Reconciler,
    view: &ClusterView,
) -> Option<Reason> {
    match slot {
        _ if index >= offer.replicas => Some(Reason::Lapsed),
        Slot::Node(_) => Some(Reason::Lapsed),
        Slot::Replica(n) if n >= service.wanted_replicas() => Some(Reason::StaleSpec),
        // The slot would start with a different revision than the one awarded, and that revision's dependencies may not
        // be ready yet.
        _ if service.target(slot).0 != offer.revision => Some(Reason::StaleSpec),
        _ if replicas.commitments.holds(&offer.service, slot) => Some(Reason::HoldsSlot),
        Slot::Replica(_) => {
            let mut lacks = volumes::lacks(&view.cluster, &offer.service, spec, slot, view.me());
            lacks.pop().map(Reason::from)
        }
    }
}

/// The service and a revision's specification, if this node knows both.
fn known<'a>(
    service: &ServiceKey,
    revision: &str,
    view: &'a ClusterView,
) -> Option<(&'a Service, &'a ServiceSpec)> {
    let known = view.desired.services.get(service)?;
    Some((known, known.spec_of(revision)?))
}

fn refuse((to, round): Key, reasons: Vec<Reason>, out: &mut Outbox) {
    out.bid(to, Message::Refusal { round, reasons });
}

fn refuse_award((to, round): Key, slots: Vec<Slot>, reason: Reason, out: &mut Outbox) {
    if slots.is_empty() {
        return;
    }
    let refused = Message::AwardRefused {
        round,
        slots,
        reason,
    };
    out.bid(to, refused);
}
