//! Decides when each slot of a service changes to the next specification, and when the rollout halts.
//!
//! No node directs a rollout. Desired state has the goal (the specification, the previous one, whether the rollout is
//! held), and the claims have the progress (each replica's revision and its [`Trial`]). Every holder of a slot computes
//! from these alone whether its turn has come. So any node can fail at any time, and both sides of a partition
//! continue.
//!
//! - A slot may change when fewer than `parallelism` slots are in progress: earlier slots that still have to change,
//!   and slots at the new revision that are not proven. Slots that do not serve go first, then the lowest, or the
//!   highest of a StatefulSet.
//! - A slot changes once its node has prepared the new specification ([`crate::replicas`]). If that fails permanently,
//!   the replica keeps running and the slot has failed.
//! - A replica is proven once it has been continuously ready for `monitor`. It has failed if, before that, it exits,
//!   cannot be started, or is not ready in time. A failed slot stays in progress, so that a bad specification never
//!   replaces more than `parallelism` replicas plus those that the failure ratio allows.
//! - When more have failed than that ratio allows, no more slots change. The node that ranks first for the service then
//!   writes the failure action into desired state: a pause, or the previous specification, which takes the rest of
//!   the [`release`] back too. Two nodes that both think they rank first write the same.
//! - When every slot is proven, the same node records that the rollout is finished. After that there is no automatic
//!   rollback: a replica that fails next month says nothing about the update.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, RolloutChange, Service};
use dunlin_state::model::{
    Availability, Claim, FailureAction, Mode, NodeId, Phase, Phrase, ServiceKey, Slot, Trial,
    UpdatePolicy,
};

use crate::cluster::Cluster;

/// Characters of a rollout's reason that desired state keeps.
const MAX_REASON: usize = 300;

mod companions;
pub(crate) mod fallback;
mod obstacles;
pub(crate) mod release;
pub(crate) mod restarts;
pub(crate) mod sites;
pub(crate) mod stages;
mod steering;
mod stranded;
#[cfg(test)]
mod tests;

pub(crate) use steering::Steering;
pub use steering::rolled_back;

/// Slots at the new revision that are not proven.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tally {
    pub(crate) pending: usize,
    /// Slots that failed in this round.
    pub(crate) failed: usize,
}

#[derive(Clone, Copy)]
pub(crate) struct Rollout<'a> {
    key: &'a ServiceKey,
    service: &'a Service,
    cluster: &'a Cluster,
    /// Whether this node is known not to be cut off, however many roaming nodes are away.
    is_connected: bool,
}

impl<'a> Rollout<'a> {
    pub(crate) fn of(key: &'a ServiceKey, service: &'a Service, cluster: &'a Cluster) -> Self {
        Self {
            key,
            service,
            cluster,
            is_connected: false,
        }
    }

    fn policy(&self) -> &'a UpdatePolicy {
        self.service.update()
    }

    /// The current, valid claims to a slot.
    fn claims(&self, slot: Slot) -> impl Iterator<Item = (NodeId, &'a Claim)> + '_ {
        let claims = self.cluster.claims_of(self.key, slot);
        claims.filter(|(node, _)| {
            self.cluster.health(*node).holds_claims() && self.cluster.is_trusted(*node)
        })
    }

    fn is_wanted(&self, slot: Slot) -> bool {
        match (slot, self.service.spec.mode) {
            (Slot::Replica(index), Mode::Replicated) => {
                index < self.service.wanted_replicas() || self.surge() == Some(slot)
            }
            (Slot::Node(_), Mode::Global) => true,
            (Slot::Replica(_), Mode::Global) | (Slot::Node(_), Mode::Replicated) => false,
        }
    }

    /// The extra slot in which the new specification may be tried first, if no other node can take it.
    pub(crate) fn surge(&self) -> Option<Slot> {
        let service = self.service;
        let wanted = service.wanted_replicas();
        let possible = wanted > 0
            && service.spec.mode == Mode::Replicated
            && service.starts_first()
            && !service.is_exclusive()
            && service.jobs.run.is_none()
            && service.rollout.canary.is_none();
        possible.then_some(Slot::Replica(wanted))
    }

    pub(crate) fn tally(&self) -> Tally {
        let Some(watch) = self.cluster.watch(self.key) else {
            return Tally::default();
        };
        let mut slots: BTreeMap<Slot, bool> = BTreeMap::new();
        for slot in watch.unproven().filter(|slot| self.is_wanted(*slot)) {
            let claims = self.claims(slot).map(|(_, claim)| claim);
            let on_trial = |claim: &&Claim| {
                claim.revision == self.service.revision || self.has_failed_to_change(claim)
            };
            let mut claims = claims.filter(on_trial);
            let first = claims.next();
            let rest: Vec<&Claim> = claims.collect();
            let all = || first.into_iter().chain(rest.iter().copied());
            let proven = |claim| is_proven(claim) && !self.has_failed_to_change(claim);
            if first.is_some() && !all().any(proven) {
                slots.insert(slot, all().any(|claim| self.is_failure(claim)));
            }
        }
        let failed = slots.values().filter(|failed| **failed).count();
        Tally {
            pending: slots.len() - failed,
            failed,
        }
    }

    /// Whether a replica keeps running an earlier specification because this one could not be prepared.
    fn has_failed_to_change(&self, claim: &Claim) -> bool {
        let round = self.service.rollout.round;
        let failed = claim.failed_update.as_ref();
        failed.is_some_and(|f| f.round == round && f.revision == self.service.revision)
    }

    /// Whether the claim shows a failure of this specification in this round.
    fn is_failure(&self, claim: &Claim) -> bool {
        let failed = claim.trial == Trial::Failed(self.service.rollout.round);
        (failed && claim.revision == self.service.revision) || self.has_failed_to_change(claim)
    }

    /// The denominator of the failure ratio.
    fn size(&self) -> usize {
        match self.service.spec.mode {
            Mode::Replicated => self.service.wanted_replicas() as usize,
            Mode::Global if self.key.is_instance() => self.cluster.all_claims(self.key).len(),
            Mode::Global => self.cluster.answering().count(),
        }
    }

    fn has_failed(&self, tally: Tally) -> bool {
        let allowed = self.policy().max_failure_permille as usize;
        let excess = tally.failed > 0
            && tally.failed.saturating_mul(1_000) > allowed.saturating_mul(self.size());
        excess && !self.service.rollout.done
    }

    /// Whether there is at least one slot, and every slot has proven the newest specification.
    fn is_complete(&self) -> bool {
        let Some(watch) = self.cluster.watch(self.key) else {
            return false;
        };
        if self.service.rollout.canary.is_some()
            || self.tally() != Tally::default()
            || !self.stranded().is_empty()
        {
            return false;
        }
        let slots: BTreeSet<Slot> = watch.slots().map(|(slot, _)| slot).collect();
        let newest = |claim: &Claim| claim.revision == self.service.revision && is_proven(claim);
        let mut proven = 0;
        // A completed slot counts as proven, even if its node is gone.
        let ended = self.service.closed_slots().into_iter().map(Slot::Replica);
        for slot in slots.into_iter().chain(ended).collect::<BTreeSet<Slot>>() {
            let mut claims = self.claims(slot).map(|(_, claim)| claim).peekable();
            let counts = claims.peek().is_some() || self.service.has_ended(slot);
            if !claims.all(newest) {
                return false;
            }
            proven += usize::from(counts && self.is_wanted(slot));
        }
        let wanted = match self.service.spec.mode {
            Mode::Replicated => self.service.wanted_replicas() as usize,
            // Matching nodes are not counted here; the nodes that run the service stand for the rest.
            Mode::Global => 1,
        };
        proven > 0 && proven >= wanted
    }

    /// Whether no slot may change any more.
    pub(crate) fn is_halted(&self) -> bool {
        self.service.rollout.paused
            || !self.stranded().is_empty()
            || (self.policy().failure_action != FailureAction::Continue
                && self.has_failed(self.tally()))
    }

    pub(crate) fn is_underway(&self) -> bool {
        let watch = self.cluster.watch(self.key).into_iter();
        let mut slots = watch.flat_map(|w| w.slots()).map(|(slot, _)| slot);
        slots.any(|slot| {
            let mut claims = self.claims(slot);
            claims.any(|(_, claim)| !self.service.allows(slot, &claim.revision))
        })
    }

    /// Whether replicas of another specification remain, either still to be updated or left alone by a canary or a
    /// pause.
    pub(crate) fn has_earlier(&self) -> bool {
        let watch = self.cluster.watch(self.key).into_iter();
        let mut slots = watch.flat_map(|w| w.slots()).map(|(slot, _)| slot);
        slots.any(|slot| {
            let mut claims = self.claims(slot);
            claims.any(|(_, claim)| claim.revision != self.service.revision)
        })
    }

    /// How many more slots may begin to change; `None` if none may.
    fn room(&self) -> Option<usize> {
        let tally = self.tally();
        let goes_on = self.policy().failure_action == FailureAction::Continue;
        if self.service.rollout.paused
            || (!goes_on && self.has_failed(tally))
            || !self.stranded().is_empty()
        {
            return None;
        }
        let underway = tally.pending
            + if goes_on {
                0
            } else {
                tally.failed.saturating_sub(self.reverted())
            };
        let limit = usize::try_from(self.policy().parallelism.max(1)).unwrap_or(usize::MAX);
        limit.checked_sub(underway).filter(|room| *room > 0)
    }

    pub(crate) fn may_change(&self, slot: Slot, desired: &Desired) -> bool {
        let Some(room) = self.room() else {
            return false;
        };
        let Some(watch) = self.cluster.watch(self.key) else {
            return false;
        };
        let is_drained = |node: &NodeId| {
            let intent = desired.nodes.get(node);
            intent.is_some_and(|intent| intent.availability == Availability::Drained)
        };
        // A vacant slot is filled with the new specification anyway, so it is not waited for. Nor is a replica on a
        // drained node: it changes only by moving, and no node may have room for it.
        let outdated = |other: &Slot| {
            let claims = self.claims(*other);
            let mut claims = claims.filter(|(node, _)| !is_drained(node)).peekable();
            // A slot that has failed to change is already counted.
            claims.peek().is_some()
                && claims.all(|(_, claim)| {
                    !self.service.allows(*other, &claim.revision)
                        && !claim.busy
                        && !self.has_failed_to_change(claim)
                })
        };
        // Slots that do not serve go first: they are down already, and updating another one would take down a second. A
        // replica that has to leave and cannot does not hold up the others.
        let serves = |slot| {
            let any = self.claims(slot).any(|(_, claim)| claim.ready);
            any || self.claims(slot).all(|(_, claim)| claim.leaving)
        };
        let i_serve = serves(slot);
        let from_top = self.service.spec.policy.pod.from_top;
        let mut last = None;
        let before = watch
            .slots()
            .map(|(other, _)| other)
            .filter(|other| last.replace(*other) != Some(*other))
            .filter(|other| *other != slot && self.is_wanted(*other))
            .filter(|other| match ((*other < slot) != from_top, i_serve) {
                (true, true) => true,
                (true, false) | (false, true) => !serves(*other),
                (false, false) => false,
            });
        before.filter(outdated).take(room).count() < room
    }

    /// Whether a new claim to the slot continues a proven revision: the replica is only moving, and its specification
    /// is not new.
    pub(crate) fn is_proven_revision(&self, slot: Slot, revision: &str) -> bool {
        let mut earlier = self.cluster.claims_of(self.key, slot);
        let same = |claim: &Claim| claim.revision == revision && is_proven(claim);
        if earlier.any(|(_, claim)| same(claim)) {
            return true;
        }
        let Some(watch) = self.cluster.watch(self.key) else {
            return false;
        };
        // Claims of gone nodes do not count, and an absence of claims proves nothing.
        let others = watch.slots().flat_map(|(other, _)| self.claims(other));
        let mut others = others.map(|(_, claim)| claim).peekable();
        others.peek().is_some() && others.all(same)
    }

    /// Describes how many slots have failed and why the first one did, since that reason may be lost later. A
    /// rollback also replaces the replica that has the last lines.
    fn describe_failure(&self, tally: Tally, goes_back: bool) -> String {
        let text = format!("{} of {} slots failed", tally.failed, self.size());
        let watch = self.cluster.watch(self.key).into_iter();
        let slots = watch.flat_map(|w| w.unproven().collect::<Vec<_>>());
        let mut claims = slots.flat_map(|slot| self.claims(slot));
        let first = claims.find(|(_, claim)| self.is_failure(claim));
        let failed = first.and_then(|(node, claim)| {
            let register = self.cluster.register(node)?;
            let undone = claim
                .failed_update
                .as_ref()
                .and_then(|failed| failed.went_back.as_deref());
            let message = undone.or(claim.message.as_deref())?;
            Some((claim.slot.slot, register.report.name.as_str(), message))
        });
        let text = match failed {
            Some((slot, name, message)) => format!("{text}; slot {slot} on {name}: {message}"),
            None => text,
        };
        let crashed = first
            .map(|(_, claim)| claim)
            .filter(|claim| goes_back && claim.revision == self.service.revision);
        with_lines(text, crashed.map_or(&[], own_last_words))
    }

    /// The change to write if the rollout is complete or has failed, and that is not recorded yet.
    pub(crate) fn outcome(&self) -> Option<RolloutChange> {
        let rollout = &self.service.rollout;
        if rollout.paused || rollout.done {
            return None;
        }
        let can_go_back = rollout.previous.is_some() && !rollout.is_rollback;
        if rollout.previous.is_none() && !self.is_underway() {
            return None;
        }
        if rollout.previous.is_some() && self.is_complete() {
            return Some(RolloutChange::Finish);
        }
        let tally = self.tally();
        let stranded = self.describe_stranded();
        if !self.has_failed(tally) && stranded.is_none() {
            return None;
        }
        // Pause if a rollback is impossible: the rollback itself has failed, or the previous specification is unknown.
        let goes_back = match self.policy().failure_action {
            FailureAction::Continue => return None,
            FailureAction::Rollback => can_go_back,
            FailureAction::Pause => can_go_back && self.goes_back_by_default(),
        };
        let reason = stranded.or_else(|| Some(self.describe_failure(tally, goes_back)));
        Some(match goes_back {
            true => RolloutChange::Rollback { reason },
            false => RolloutChange::Pause { reason },
        })
    }

    fn goes_back_by_default(&self) -> bool {
        release::own_hindrance(self.key, self.service, self.cluster).is_none()
    }
}

/// The last lines of the claim's present revision. Its last exit may still be that of the previous one.
fn own_last_words(claim: &Claim) -> &[String] {
    let exit = claim.last_exit.as_ref().filter(|exit| {
        let is_named = |text: &String| Phrase::ExitCode(exit.code).is_in(text);
        claim.restarts_since_update() > 0
            || exit.oom
            || claim.message.as_ref().is_some_and(is_named)
    });
    exit.map_or(&[], |exit| &exit.last_words)
}

/// Appends as many of the last lines as fit, or the beginning of the last one.
fn with_lines(reason: String, lines: &[String]) -> String {
    let from = |first: usize| format!("{reason}{}{}", Phrase::LogEnds, lines[first..].join(" / "));
    let fits = |first: &usize| first + 1 == lines.len() || from(*first).len() <= MAX_REASON;
    match (0..lines.len()).find(fits) {
        Some(first) => from(first).chars().take(MAX_REASON).collect(),
        None => reason,
    }
}

fn is_proven(claim: &Claim) -> bool {
    claim.trial == Trial::Proven || claim.phase == Phase::Completed
}
