//! Leases for strict singletons, and grants for job parts that must never start twice.

mod writers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{
    Claim, MAX_AHEAD_MS, NodeId, Phase, ServiceKey, ServiceSpec, Slot, SlotId,
};

use super::takeovers::Takeovers;
use super::volumes::writers::halted;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::{self, KnownData, fences};
use crate::cluster::{ClusterView, voters};
use crate::commitments::lease::parts::{self, Grants, Wanted};
use crate::commitments::lease::{self, Leases, Memory, Message, Part};
use crate::services::electorate::{self, Ballot, Jury};

/// The votes that this node's replicas hold, and those that this node has cast as a voter.
#[derive(Debug)]
pub(crate) struct Votes {
    me: NodeId,
    pub(super) leases: Leases,
    pub(super) parts: Grants,
    pub(super) writers: writers::Writers,
    /// Whether any service or run needs votes.
    any_strict: bool,
    /// For each lease, the claimed slots that run with it or wait for it.
    users: BTreeMap<SlotId, BTreeSet<SlotId>>,
    /// The leases of halted replicas, each with the time at which its last votes have expired.
    abandoned: BTreeMap<SlotId, u64>,
    pub(super) nominees: BTreeMap<ServiceKey, (NodeId, NodeId)>,
}

/// An effect of a change of votes.
#[derive(Debug)]
pub(super) enum Effect {
    Send {
        to: NodeId,
        message: Message,
    },
    /// The lease of a slot has begun or been extended.
    Leased(SlotId),
    /// The replica of this slot uses no lease any more.
    Unleased(SlotId),
    /// The permission to run a slot may have changed, and no deadline goes with it.
    Granted(SlotId),
}

impl Votes {
    /// `parts` holds this node's grants as a voter from before its restart.
    pub(super) fn new(
        (me, token): (NodeId, Option<u64>),
        seed: u64,
        parts: Memory,
        now: u64,
    ) -> Self {
        Self {
            me,
            leases: Leases::new(me, seed ^ 3, now).with_token(token),
            parts: Grants::new(seed ^ 5, parts),
            writers: writers::Writers::default(),
            any_strict: false,
            users: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            nominees: BTreeMap::new(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let times = [
            self.leases.poll_timeout(),
            self.parts.poll_timeout(),
            self.writers.poll_timeout(),
        ];
        times.into_iter().flatten().min()
    }

    /// Whether a majority of the slot's voters has recorded the data that this node has for it, or is about to have.
    pub(super) fn know_data(
        &mut self,
        slot: &SlotId,
        spec: &ServiceSpec,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        let stamp = volumes::stamp(&view.cluster, spec, slot, self.me);
        stamp.is_some_and(|stamp| self.leases.is_noted(slot, stamp, now.mono))
    }

    /// Until when the runtime may let a replica run, in milliseconds of the monotonic clock.
    pub(super) fn until(&self, slot: &SlotId) -> u64 {
        self.leases.until(slot)
    }

    pub(super) fn users_of(&self, lease: &SlotId) -> BTreeSet<SlotId> {
        let mut users = self.users.get(lease).cloned().unwrap_or_default();
        let is_of_writer = self.writers.ballots().contains_key(lease);
        users.extend(is_of_writer.then(|| lease.clone()));
        users
    }

    /// Updates `any_strict` after desired state has changed.
    pub(super) fn note_strict(&mut self, view: &ClusterView) {
        let mut services = view.desired.services.values();
        self.any_strict = services.any(Service::is_exclusive);
    }

    pub(super) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        view: &ClusterView,
        now: Now,
    ) -> Vec<Effect> {
        if let Message::Part(message) = message {
            let effects = self.handle_part(from, message, view, now);
            self.deliver(effects, view, now)
        } else {
            let data = match &message {
                Message::Ask { slot, .. } => known_data(slot, from, view),
                _ => KnownData::default(),
            };
            let effects = self.leases.handle(from, message, data, now.mono);
            for effect in &effects {
                if let lease::Effect::Send {
                    message: Message::Granted { slot, .. },
                    ..
                } = effect
                {
                    self.writers.pass(slot);
                }
            }
            self.of_leases(effects)
        }
    }

    fn of_leases(&self, effects: Vec<lease::Effect>) -> Vec<Effect> {
        let effects = effects.into_iter().map(|effect| match effect {
            lease::Effect::Send { to, message } => Effect::Send { to, message },
            lease::Effect::Changed(slot) if self.writers.is_owned(&slot) => Effect::Granted(slot),
            lease::Effect::Changed(slot) => Effect::Leased(slot),
        });
        effects.collect()
    }

    /// Asks again for votes that are about to expire or have not been granted yet.
    pub(super) fn handle_timeout(&mut self, view: &ClusterView, now: Now) -> Vec<Effect> {
        let due = self.leases.poll_timeout();
        let mut effects = Vec::new();
        if due.is_some_and(|at| at <= now.mono) {
            let of_leases = self.leases.handle_timeout(now.mono);
            effects.extend(self.of_leases(of_leases));
        }
        effects.extend(self.parts_due(view, now));
        effects.extend(self.writers.handle_timeout(now));
        effects
    }

    /// Requests the votes that this node's claims and takeovers need, and releases the others.
    pub(super) fn review<'c, I: Iterator<Item = &'c Claim>>(
        &mut self,
        claims: impl Fn() -> I,
        takeovers: &Takeovers,
        view: &ClusterView,
        now: Now,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self.any_strict || !self.leases.is_idle() || !self.writers.is_idle() {
            effects.extend(self.writers.review(claims(), view, now));
            let of_claims = claims().filter_map(|claim| {
                let lease = fences::lease_of(&view.desired, &claim.slot)?;
                (lease == claim.slot || !claim.phase.has_ended()).then_some((lease, &claim.slot))
            });
            let of_takeovers = takeovers.groups().iter().flat_map(|(slot, group)| {
                group.leases.iter().map(move |lease| (lease.clone(), slot))
            });
            let mut former =
                BTreeSet::from_iter(std::mem::take(&mut self.users).into_values().flatten());
            for (lease, user) in of_claims.chain(of_takeovers) {
                former.remove(user);
                self.users.entry(lease).or_default().insert(user.clone());
            }
            effects.extend(former.into_iter().map(Effect::Unleased));
            let resting = self.abandon_halted(view, now);
            let asked = self.users.keys().filter(|lease| !resting.contains(lease));
            let wanted = asked.filter_map(|lease| {
                let policy = &view.desired.services.get(&lease.service)?.spec.policy;
                Some((lease.clone(), voters::counted(policy, &view.desired)))
            });
            let ballots = self.writers.ballots().iter();
            let of_writers = ballots.map(|(slot, ballot)| (slot.clone(), ballot.voters.clone()));
            let wanted: BTreeMap<SlotId, Vec<NodeId>> = wanted.chain(of_writers).collect();
            let slots: Vec<SlotId> = wanted.keys().cloned().collect();
            let of_leases = self.leases.want(wanted, now.mono);
            effects.extend(self.of_leases(of_leases));
            for slot in slots {
                self.leases
                    .set_data(&slot, known_data(&slot, self.me, view));
            }
        }
        if self.any_strict || !self.parts.is_idle() {
            self.want_parts(claims(), view, now);
            effects.extend(self.parts_due(view, now));
        }
        effects
    }

    /// Returns whether the acknowledgement of this node's report has changed.
    pub(super) fn acknowledge<'c>(
        &mut self,
        claims: impl Iterator<Item = &'c Claim>,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        self.writers.acknowledge(claims, &self.leases, view, now)
    }

    /// Lets the votes for halted data expire. A release would be wrong, since a replica that does not stop may write
    /// until its deadline. Returns the slots for which no votes are asked now.
    fn abandon_halted(&mut self, view: &ClusterView, now: Now) -> BTreeSet<SlotId> {
        self.abandoned.retain(|_, until| *until > now.mono);
        let halted = self.users.keys().filter(|slot| {
            let service = view.desired.services.get(&slot.service);
            service.is_some_and(|one| halted(slot, &one.spec, view).is_some())
        });
        let mut resting = BTreeSet::from_iter(halted.cloned());
        for slot in resting.iter().filter(|slot| self.leases.abandon(slot)) {
            let until = now.mono.saturating_add(lease::VOTE_MS);
            self.abandoned.insert(slot.clone(), until);
        }
        resting.extend(self.abandoned.keys().cloned());
        resting
    }

    /// Nominates a node in place of a voter that is gone, once all other voters count the same votes as this holder.
    /// They then refuse any holder that counts the old voter, so two holders never both have a majority.
    /// Returns whether the nominees have changed.
    pub(super) fn nominate(&mut self, view: &ClusterView, now: Now) -> bool {
        let ClusterView {
            cluster, desired, ..
        } = view;
        let first = self
            .leases
            .slots()
            .filter(|slot| slot.slot == Slot::Replica(0));
        let nominees = first.filter_map(|slot| {
            let key = &slot.service;
            let policy = Some(&desired.services.get(key)?.spec.policy)
                .filter(|policy| policy.chooses_voters)?;
            let (gone, others): (Vec<NodeId>, Vec<NodeId>) = policy
                .voters
                .iter()
                .partition(|voter| voters::is_gone(**voter, cluster, desired));
            let old = *gone
                .first()
                .filter(|_| self.leases.all_agree(slot, &others, now.mono))?;
            let same = self.nominees.get(key).map(|(_, new)| *new);
            let same = same
                .filter(|new| cluster.health(*new) == NodeHealth::Alive && !others.contains(new));
            let new = same.or_else(|| voters::next(key, &others, cluster, desired))?;
            Some((key.clone(), (old, new)))
        });
        let nominees: BTreeMap<_, _> = nominees.collect();
        std::mem::replace(&mut self.nominees, nominees) != self.nominees
    }

    /// Records the job parts that this node holds and must not start without a grant from the voters.
    fn want_parts<'c>(
        &mut self,
        claims: impl Iterator<Item = &'c Claim>,
        view: &ClusterView,
        now: Now,
    ) {
        let wanted = claims.filter_map(|claim| {
            let service = view.desired.services.get(&claim.slot.service)?;
            let over = matches!(claim.phase, Phase::Completed | Phase::Failed);
            if over || !service.is_once() && !service.begins_once() {
                return None;
            }
            let mut wanted = Wanted {
                deployed: service.jobs.deployed,
                voters: service.spec.policy.voters.clone(),
                electorate: None,
                begun: claim.may_have_run(),
            };
            if service.begins_once() && !wanted.begun {
                let jury = Jury::of(view, &claim.slot.service, service)?;
                wanted.voters = jury.voters;
                wanted.electorate = Some(jury.stamp);
            }
            Some((claim.slot.clone(), wanted))
        });
        self.parts.want(wanted.collect(), now.mono);
    }

    fn parts_due(&mut self, view: &ClusterView, now: Now) -> Vec<Effect> {
        let due = self.parts.poll_timeout();
        if due.is_none_or(|at| at > now.mono) {
            return Vec::new();
        }
        let effects = self.parts.handle_timeout(now.mono);
        self.deliver(effects, view, now)
    }

    /// Handles the success or failure of writing this node's grants as a voter.
    pub(super) fn written(&mut self, written: bool, view: &ClusterView, now: Now) -> Vec<Effect> {
        let effects = self.parts.written(written, now.mono);
        self.deliver(effects, view, now)
    }

    fn handle_part(
        &mut self,
        from: NodeId,
        message: parts::Message,
        view: &ClusterView,
        now: Now,
    ) -> Vec<parts::Effect> {
        let open = match &message {
            parts::Message::Ask {
                part, electorate, ..
            } => is_open(part, *electorate, view),
            parts::Message::Given { .. }
            | parts::Message::Taken { .. }
            | parts::Message::TakeBack { .. } => false,
        };
        if open {
            self.parts.distrust_after((now.wall + MAX_AHEAD_MS) / 1_000);
        }
        self.parts.handle(from, message, open, now.mono)
    }

    /// Handles this node's messages to itself, and returns the other effects.
    fn deliver(
        &mut self,
        effects: Vec<parts::Effect>,
        view: &ClusterView,
        now: Now,
    ) -> Vec<Effect> {
        let mut effects = VecDeque::from(effects);
        let mut others = Vec::new();
        while let Some(effect) = effects.pop_front() {
            match effect {
                parts::Effect::Send { to, message } if to == self.me => {
                    effects.extend(self.handle_part(to, message, view, now));
                }
                parts::Effect::Send { to, .. } if to == voters::VACANT => {}
                parts::Effect::Send { to, message } => {
                    let message = Message::Part(message);
                    others.push(Effect::Send { to, message });
                }
                parts::Effect::Granted(slot) => others.push(Effect::Granted(slot)),
            }
        }
        others
    }
}

/// This voter's knowledge of the data with which a node wants to run a slot.
fn known_data(slot: &SlotId, node: NodeId, view: &ClusterView) -> KnownData {
    let service = view.desired.services.get(&slot.service);
    service.map_or_else(KnownData::default, |service| {
        if let Some(ballot) = Ballot::of(view, &slot.service, service) {
            let own = view.cluster.claims_of(&slot.service, slot.slot);
            let mut own = own.filter(|(holder, _)| *holder == view.me());
            // With two hosts, a replica that has run here goes on without votes.
            let has_run = own.any(|(_, claim)| claim.may_have_run() && !claim.phase.has_ended());
            return KnownData {
                outdated: node != view.me() && ballot.owners.contains(&view.me()) && has_run,
                noted: None,
                voters: Some(ballot.stamp),
            };
        }
        let (_, spec) = service.target(slot.slot);
        let policy = &service.spec.policy;
        KnownData {
            voters: policy
                .chooses_voters
                .then(|| voters::stamp(&voters::counted(policy, &view.desired))),
            ..volumes::known_data(&view.cluster, spec, slot, node)
        }
    })
}

/// Whether a part is outstanding as far as this node knows, and this node is one of its voters.
fn is_open(part: &Part, stamp: Option<u64>, view: &ClusterView) -> bool {
    let Some(service) = view.desired.services.get(&part.slot.service) else {
        return false;
    };
    let Slot::Replica(index) = part.slot.slot else {
        return false;
    };
    let run = service.jobs.run.as_ref();
    let to_do = run.is_some_and(|run| run.result.is_none() && !run.done.contains(&index));
    let is_voter = match electorate::of(view).zip(service.instant()) {
        Some((known, instant)) if service.begins_once() => {
            let jury = Jury::at(view, known, instant);
            stamp == Some(jury.stamp) && jury.voters.contains(&view.me())
        }
        _ => service.is_once() && service.spec.policy.voters.contains(&view.me()),
    };
    is_voter && to_do && index < service.replicas && service.jobs.deployed == part.deployed
}
