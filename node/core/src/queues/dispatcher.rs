//! Carries out the plan on the node that ranks first for queues.
//!
//! It asks only the planned node for a bid, which reserves the room and may refuse as in any auction. It knows nothing
//! but its own awards of the last seconds, so the next node in rank can go on at any time.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::{NodeId, ServiceKey, Slot, SlotId};

use super::plan::{Award, Circumstances, Plan};
use crate::auction::{Message, OFFER_MS, RoundId};
use crate::cluster::{Cluster, ClusterView};
use crate::io::Outbox;
use crate::placement::{Reason, job_of};
use crate::schedulers::{Answer, Offer, Schedulers};

/// Distinguishes its rounds from those of auctions and moves.
const QUEUE_ROUND: u64 = 1 << 62;

/// Milliseconds in which the awards of the previous dispatcher show as claims.
const HANDOVER_MS: u64 = 1_000;

/// Milliseconds for which each later rank watches the same slot stay vacant before it acts itself.
const TAKEOVER_MS: u64 = 10_000;

/// Milliseconds between two plans when nothing seems to change, and on the later ranks.
const LOOK_MS: u64 = 1_000;

/// Milliseconds until an award without a claim counts as lost, and the same after evictions.
const CLAIM_MS: (u64, u64) = (9_000, 30_000);

/// Milliseconds for which a node is not asked for a job after a transient refusal, and after any other.
const AVOID_MS: (u64, u64) = (50, 2_000);

/// Milliseconds between two evictions, in which the victims of the first show as leaving.
const EVICTION_MS: u64 = 500;

/// Rounds in flight beyond which no plan is made. A bidder tracks 512 of one node.
const MAX_ROUNDS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    boot: u64,
    next_seq: u64,
    /// Queued services with vacant slots.
    wanting: BTreeSet<ServiceKey>,
    rounds: BTreeMap<RoundId, Round>,
    avoided: BTreeMap<(ServiceKey, NodeId), u64>,
    schedulers: Schedulers,
    rank: Option<usize>,
    leads_others: bool,
    /// On a later rank: the slot that should be awarded next, and since when.
    neglected: Option<((ServiceKey, Vec<u32>), u64)>,
    has_changed: bool,
    not_before: u64,
    look_at: u64,
    evicts_at: u64,
}

#[derive(Debug)]
struct Round {
    award: Award,
    until: u64,
    is_awarded: bool,
}

impl Dispatcher {
    pub(crate) fn new(boot: u64) -> Self {
        Self {
            boot,
            ..Self::default()
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let rank = self.rank.filter(|_| !self.wanting.is_empty())?;
        Some(if self.has_changed && rank == 0 {
            self.not_before
        } else {
            self.look_at.max(self.not_before)
        })
    }

    /// Follows changes of membership.
    pub(crate) fn follow(&mut self, cluster: &Cluster, now: Now) {
        self.rank = cluster.queue_rank();
        let leads_others = self.rank == Some(0) && cluster.alive().len() > 1;
        if leads_others && !self.leads_others {
            self.not_before = now.mono + HANDOVER_MS;
        }
        self.leads_others = leads_others;
    }

    /// Notes that room may have become free.
    pub(crate) fn changed(&mut self) {
        self.has_changed = true;
    }

    pub(crate) fn review(&mut self, key: &ServiceKey, view: &ClusterView) {
        let is_queued = view
            .desired
            .services
            .get(key)
            .is_some_and(|service| service.is_queued() && view.places(service));
        let vacant = view
            .cluster
            .watch(key)
            .map(|watch| watch.vacant())
            .filter(|vacant| is_queued && !vacant.is_empty());
        if vacant.is_some() {
            self.wanting.insert(key.clone());
            self.changed();
        } else if !self.wanting.remove(key) {
            return;
        }
        self.rounds.retain(|_, Round { award, .. }| {
            if award.service == *key {
                award
                    .slots
                    .retain(|slot| vacant.is_some_and(|vacant| vacant.contains(slot)));
            }
            !award.slots.is_empty()
        });
    }

    /// Makes a plan if one is due. Returns whether it has called for bids.
    pub(crate) fn dispatch(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) -> bool {
        if self.poll_timeout().is_none_or(|at| now.mono < at) {
            return false;
        }
        self.expire(view, now.mono);
        self.has_changed = false;
        // A plan costs in proportion to nodes and services.
        self.not_before =
            now.mono + (view.cluster.alive().len() + view.desired.services.len() / 20) as u64;
        let soon = self
            .avoided
            .values()
            .copied()
            .chain([self.evicts_at])
            .filter(|at| *at > now.mono);
        self.look_at = soon.fold(now.mono + LOOK_MS, u64::min);
        if !view.allows_auctions(now) || self.rounds.len() >= MAX_ROUNDS {
            return false;
        }
        self.schedulers.expire(now.mono, out);
        let given = Circumstances {
            schedulers: Some(&self.schedulers),
            awarded: self.rounds.values().map(|round| &round.award).collect(),
            avoided: self
                .avoided
                .keys()
                .map(|(job, node)| (job, *node))
                .collect(),
            may_evict: self.evicts_at <= now.mono,
            wall: now.wall,
        };
        let Plan { awards, offers, .. } = Plan::of(view, &given);
        self.consult(offers.into_values(), view, now.mono, out);
        if !self.has_turn(awards.first(), now.mono) {
            return false;
        }
        let mut merged: BTreeMap<_, Award> = BTreeMap::new();
        for award in awards {
            let key = (
                award.by_force,
                award.service.clone(),
                award.revision.clone(),
                award.node,
            );
            merged
                .entry(key)
                .and_modify(|known| known.slots.extend(&award.slots))
                .or_insert(award);
        }
        merged
            .into_values()
            .for_each(|award| self.call(award, now.mono, out));
        true
    }

    /// Only the first rank makes offers: the others cannot tell a declined slot from a neglected one.
    fn consult(
        &mut self,
        offers: impl Iterator<Item = Offer>,
        view: &ClusterView,
        now: u64,
        out: &mut Outbox,
    ) {
        for offer in offers.filter(|_| self.rank == Some(0)) {
            self.schedulers.offer(offer, &view.desired, now, out);
        }
        let looks = self
            .wanting
            .iter()
            .map(|service| self.schedulers.next_look(service, now));
        self.look_at = looks.fold(self.look_at, u64::min);
    }

    pub(crate) fn scheduled(&mut self, answer: &Answer, now: Now, out: &mut Outbox) {
        self.has_changed |= self.schedulers.answer(answer, now.mono, out);
    }

    fn expire(&mut self, view: &ClusterView, now: u64) {
        self.avoided.retain(|_, until| *until > now);
        let is_over = |_: &RoundId, round: &mut Round| {
            round.until <= now || !view.cluster.health(round.award.node).holds_claims()
        };
        for (_, round) in Vec::from_iter(self.rounds.extract_if(.., is_over)) {
            self.avoid(&round.award, now + AVOID_MS.1, view);
        }
    }

    fn has_turn(&mut self, first: Option<&Award>, now: u64) -> bool {
        let before = self.neglected.take();
        let Some((first, rank)) = first.zip(self.rank) else {
            return false;
        };
        let slot = (first.service.clone(), first.slots.clone());
        let since = before
            .filter(|(known, _)| *known == slot)
            .map_or(now, |(_, since)| since);
        self.neglected = Some((slot, since));
        now >= since + rank as u64 * TAKEOVER_MS
    }

    fn call(&mut self, award: Award, now: u64, out: &mut Outbox) {
        let round = RoundId {
            boot: self.boot,
            seq: self.next_seq | QUEUE_ROUND,
        };
        self.next_seq += 1;
        if award.by_force {
            self.evicts_at = now + EVICTION_MS;
        }
        let call = Message::Call {
            round,
            service: award.service.clone(),
            revision: award.revision.clone(),
            slots: award.slots.len() as u32,
            by_force: award.by_force,
            first: award.slots.first().copied().unwrap_or(0),
            moved_from: None,
        };
        out.bid(award.node, call);
        self.schedulers.spend(&award.service, &award.slots);
        self.rounds.insert(
            round,
            Round {
                award,
                until: now + OFFER_MS,
                is_awarded: false,
            },
        );
    }

    fn avoid(&mut self, award: &Award, until: u64, view: &ClusterView) {
        if let Some(service) = view.desired.services.get(&award.service) {
            self.avoided
                .insert((job_of(&award.service, service).clone(), award.node), until);
        }
        self.changed();
    }

    pub(crate) fn has_asked(answer: &Message) -> bool {
        matches!(answer, Message::Bid { round, .. } | Message::Refusal { round, .. } | Message::AwardRefused { round, .. } if round.seq & QUEUE_ROUND != 0)
    }

    pub(crate) fn handle(
        &mut self,
        from: NodeId,
        answer: Message,
        view: &mut ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let (id, refused, reasons) = match answer {
            Message::Bid { round, .. }
                if self
                    .rounds
                    .get(&round)
                    .is_some_and(|round| round.is_awarded) =>
            {
                return;
            }
            Message::Bid { round, scores } => {
                let slots = self.award(from, round, scores.len(), &mut view.cluster, now.mono);
                return out.bid(from, Message::Award { round, slots });
            }
            Message::Refusal { round, reasons } => (round, None, reasons),
            // The bidder says the same of an award that arrives twice.
            Message::AwardRefused {
                reason: Reason::Lapsed,
                ..
            } => return,
            Message::AwardRefused {
                round,
                slots,
                reason,
            } => (round, Some(slots), vec![reason]),
            Message::Call { .. } | Message::Award { .. } => return,
        };
        let Some(Round { award, .. }) = self
            .rounds
            .get_mut(&id)
            .filter(|round| round.award.node == from)
        else {
            return;
        };
        award.slots.retain(|slot| {
            refused
                .as_ref()
                .is_some_and(|slots| !slots.contains(&Slot::Replica(*slot)))
        });
        let award = award.clone();
        if award.slots.is_empty() {
            self.rounds.remove(&id);
        }
        let pause = if reasons.iter().all(Reason::is_transient) {
            AVOID_MS.0
        } else {
            AVOID_MS.1
        };
        self.avoid(&award, now.mono + pause, view);
    }

    fn award(
        &mut self,
        from: NodeId,
        id: RoundId,
        offered: usize,
        cluster: &mut Cluster,
        now: u64,
    ) -> Vec<(Slot, u64)> {
        let Some(Round {
            award,
            until,
            is_awarded,
        }) = self
            .rounds
            .get_mut(&id)
            .filter(|round| round.award.node == from)
        else {
            return Vec::new();
        };
        award.slots.truncate(offered);
        *is_awarded = true;
        *until = now
            + if award.by_force {
                CLAIM_MS.1
            } else {
                CLAIM_MS.0
            };
        let slots = award.slots.iter().map(|index| {
            let slot = Slot::Replica(*index);
            let epoch = cluster
                .watch(&award.service)
                .map_or(0, |watch| watch.highest_epoch(slot))
                .saturating_add(1);
            cluster.note_epoch(
                &SlotId {
                    service: award.service.clone(),
                    slot,
                },
                epoch,
            );
            (slot, epoch)
        });
        slots.collect()
    }
}
