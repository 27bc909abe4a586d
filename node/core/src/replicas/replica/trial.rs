//! Decides whether a replica has proven its revision.

use dunlin_state::desired::Fallback;
use dunlin_state::model::{FailureAction, Phase, Trial};

use super::{LocalReplica, Stage, Surroundings};
use crate::cluster::ClusterView;
use crate::services::rollout::fallback::PROBATION_MS;
use crate::services::rollout::{Rollout, sites};

/// Milliseconds within which a replica has to become ready, beyond the start period of its health check. They count
/// from its first start, or from the last progress of its image. A check with retries left prolongs them.
const DEADLINE_MS: u64 = 120_000;

/// The same for pods, as in Kubernetes. Init containers count too.
pub(super) const POD_DEADLINE_MS: u64 = 600_000;

/// Consecutive failed starts that fail the revision. Fewer may be a hiccup of a registry or an engine.
const START_TRIES: u32 = 3;

/// Milliseconds for which a member of a quorum must be ready on a new node: the others may still refuse it.
const MOVED_MEMBER_MS: u64 = 5_000;

/// Milliseconds for which a site's replica must be ready once it has crashed in an update. A program in a crash loop is
/// ready for a moment at each start.
const RETRIAL_MS: u64 = 15_000;

impl LocalReplica {
    pub(super) fn judge_trial(&mut self, around: &mut Surroundings<'_>) {
        let now = around.now.mono;
        if self.trial_since.is_none() && self.may_run() {
            self.trial_since = Some(now);
            self.watch_reach(around.view, now);
        }
        self.mind_reach(around);
        if self.trial_due().is_none_or(|at| at > now) || self.lacks_contact(around.view) {
            return;
        }
        if self.ready_since.is_some() || self.stage == Stage::Ended {
            self.claim.trial = Trial::Proven;
            self.proven_at = Some(now);
            self.reach = None;
            return around.save();
        }
        self.fail_trial("is not ready in time", around);
    }

    /// Begins the deadline anew, because the start has made progress.
    pub(super) fn prolong_trial(&mut self, around: &mut Surroundings<'_>) {
        if let Some(since) = &mut self.trial_since {
            *since = around.now.mono;
            self.set_timer(around);
        }
    }

    pub(super) fn fail_trial(&mut self, how: &str, around: &mut Surroundings<'_>) {
        if self.claim.trial != Trial::Pending {
            return;
        }
        self.claim.trial = Trial::Failed(self.round);
        around.save();
        if self.in_place {
            let slot = &self.claim.slot;
            let revision = &self.claim.revision;
            let why = self.claim.message.as_deref();
            let why = why.map(|why| format!(": {why}")).unwrap_or_default();
            let text = format!("{slot} {how} with its new specification {revision}{why}");
            around.event(slot, true, text);
        }
    }

    /// Withdraws a recent proof while the update of a fleet goes on, because each proof lets a further site begin, or while
    /// the site can go back by itself. One crash does not fail the update: the restart of another service may have caused it.
    pub(super) fn reopen_trial(&mut self, around: &mut Surroundings<'_>) {
        let (key, now) = (&self.claim.slot.service, around.now.mono);
        let Some(service) = around.view.desired.services.get(key).filter(|service| {
            key.is_instance()
                && !service.rollout.is_rollback
                && service.revision == self.claim.revision
        }) else {
            return;
        };
        // The site's history outlasts a power cut, and a move to its other host.
        let is_on_probation = service.rollout.fallback == Some(Fallback::Probation);
        let is_recent = is_on_probation
            || self
                .proven_at
                .is_some_and(|at| now.saturating_sub(at) < PROBATION_MS);
        let goes_back = (self.in_place || is_on_probation)
            && service.update().failure_action == FailureAction::Rollback;
        if !(sites::is_underway(service) || goes_back)
            || !is_recent
            || self.claim.trial != Trial::Proven
        {
            return;
        }
        (self.claim.trial, self.trial_since) = (Trial::Pending, Some(now));
        self.proven_at.get_or_insert(now);
        if self.stage == Stage::Ended {
            return self.fail_trial("ended", around);
        }
        around.save();
        self.set_timer(around);
    }

    /// Counts a failed start, and fails the revision after a few.
    pub(super) fn note_failed_start(&mut self, permanent: bool, around: &mut Surroundings<'_>) {
        if permanent || self.failures >= START_TRIES {
            self.fail_trial("cannot be started", around);
        }
    }

    /// Restarts a failed trial when the rollout has been resumed.
    pub(super) fn follow_round(&mut self, around: &mut Surroundings<'_>) {
        let service = around.view.desired.services.get(&self.claim.slot.service);
        let Some(service) = service.filter(|s| s.revision == self.claim.revision) else {
            return;
        };
        let round = service.rollout.round;
        let is_new = std::mem::replace(&mut self.round, round) != round;
        if is_new && matches!(self.claim.trial, Trial::Failed(_)) {
            self.claim.trial = Trial::Pending;
            self.trial_since = Some(around.now.mono);
            around.save();
            self.set_timer(around);
        }
    }

    /// Whether a slot that cannot be started here stays anyway. While a rollback is possible the failure must stay
    /// visible, and another node would fail the same way.
    pub(super) fn stays_for_rollout(&self, view: &ClusterView) -> bool {
        let slot = &self.claim.slot;
        let Some(service) = view.desired.services.get(&slot.service) else {
            return false;
        };
        let rollout = Rollout::of(&slot.service, service, &view.cluster);
        self.claim.revision == service.revision
            && (self.in_place
                || rollout.has_earlier()
                || slot.service.is_instance() && sites::is_underway(service))
    }

    pub(super) fn trial_due(&self) -> Option<u64> {
        let ready = self.ready_since;
        let is_member = self
            .spec
            .as_ref()
            .is_some_and(|spec| spec.policy.quorum.is_some());
        let has_moved = self.claim.epoch > 1 && !self.in_place;
        let has_crashed = self.proven_at.is_some()
            || self.in_place && matches!(self.claim.trial, Trial::Failed(_));
        let least = if has_crashed && self.claim.slot.service.is_instance() {
            RETRIAL_MS
        } else if is_member && has_moved {
            MOVED_MEMBER_MS
        } else {
            0
        };
        let proven = ready.map(|at| at.saturating_add(self.monitor_ms.max(least)));
        match (self.claim.trial, &self.stage) {
            (Trial::Proven, _) => None,
            (Trial::Pending | Trial::Failed(_), Stage::Running { .. }) if proven.is_some() => {
                proven
            }
            (Trial::Pending, Stage::Ended) if self.claim.phase == Phase::Completed => Some(0),
            (Trial::Pending, Stage::Draining { .. } | Stage::Stopping { .. } | Stage::Ended) => {
                None
            }
            (Trial::Pending, _) => {
                let checks = self.spec.iter().flat_map(|s| [&s.health, &s.readiness]);
                let period = checks.flatten().map(|c| c.start_period_ms).max();
                let is_pod = self.spec.as_ref().is_some_and(|spec| spec.pod.is_some());
                let deadline = if is_pod { POD_DEADLINE_MS } else { DEADLINE_MS };
                let patience = deadline.saturating_add(period.unwrap_or(0));
                let deadline = self.trial_since?.saturating_add(patience);
                Some(deadline.max(self.allowed_until().unwrap_or(0)))
            }
            (Trial::Failed(_), _) => None,
        }
    }

    /// Until when the health checks of the running attempt allow it to start. `None` once one has used up its retries.
    pub(super) fn allowed_until(&self) -> Option<u64> {
        match &self.stage {
            Stage::Running { health, .. } => health.allowed_until(),
            _ => None,
        }
    }
}
