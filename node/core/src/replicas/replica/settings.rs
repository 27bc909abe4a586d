//! Settings that change without a new revision, such as the restart policy. Replicas apply them without restarting.

use std::sync::Arc;

use dunlin_state::model::{Claim, Phase, RestartPolicy};

use super::restart::{Sequel, sequel};
use super::{LocalReplica, Next, Stage, Surroundings};
use crate::cluster::ClusterView;

impl LocalReplica {
    /// Takes the mounts of the configs that its site keeps for its version, so that the content of another one does not
    /// reach it.
    pub(crate) fn follow_kept_configs(&mut self, view: &ClusterView) {
        let key = &self.claim.slot.service;
        let service = view.desired.services.get(key).filter(|_| key.is_instance());
        let spec = service.and_then(|service| service.spec_of(&self.claim.revision));
        if let (Some(spec), Some(known)) = (spec, &mut self.spec)
            && !spec.item_sources().eq(known.item_sources())
        {
            *known = Arc::clone(spec);
        }
    }

    /// Applies the current settings of its revision. A replica that has ended for good releases its slot if the new
    /// settings would have restarted it.
    pub(super) fn follow_settings(&mut self, around: &mut Surroundings<'_>) -> Next {
        let slot = &self.claim.slot;
        let service = around.view.desired.services.get(&slot.service);
        let (Some(service), Some(known)) = (service, &self.spec) else {
            return Next::Nothing;
        };
        let (revision, spec) = service.target(slot.slot);
        // A start in progress is retried with its original settings.
        let is_starting = matches!(self.stage, Stage::Starting { .. });
        if Arc::ptr_eq(known, spec) || is_starting || self.claim.revision != revision {
            return Next::Nothing;
        }
        let runs_again = self.stage == Stage::Ended
            && service.jobs.run.is_none()
            && runs_again(&self.claim, &known.restart, &spec.restart);
        self.spec = Some(Arc::clone(spec));
        self.monitor_ms = service.monitor_ms();
        if !runs_again {
            return Next::Nothing;
        }
        around.event(slot, false, format!("{slot} has another restart policy"));
        Next::Release
    }
}

/// Whether a replica that has ended for good would have been started again by another restart policy.
pub(crate) fn runs_again(claim: &Claim, before: &RestartPolicy, after: &RestartPolicy) -> bool {
    let clean = match claim.phase {
        Phase::Completed => true,
        Phase::Failed => false,
        Phase::Claimed
        | Phase::Preparing
        | Phase::Starting
        | Phase::Running
        | Phase::BackOff
        | Phase::CrashLoop
        | Phase::Stopping => return false,
    };
    before != after && matches!(sequel(after, clean, 1, 0), Sequel::Restart { .. })
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::RestartCondition::{self, Any, Never, OnFailure};
    use dunlin_state::model::SlotId;

    use super::*;

    #[test]
    fn what_has_ended_runs_again_if_the_new_policy_says_so() {
        let policy = |condition: RestartCondition| RestartPolicy {
            condition,
            ..RestartPolicy::default()
        };
        for (phase, before, after, expected) in [
            (Phase::Completed, Never, Any, true),
            (Phase::Completed, OnFailure, Any, true),
            (Phase::Completed, Never, OnFailure, false),
            (Phase::Failed, Never, OnFailure, true),
            (Phase::Failed, OnFailure, Never, false),
            (Phase::Failed, Any, Any, false),
            (Phase::Running, Never, Any, false),
        ] {
            let slot = SlotId {
                service: "web".parse().unwrap(),
                slot: dunlin_state::model::Slot::Replica(0),
            };
            let mut claim = Claim::won(slot, 0, "r", &Default::default(), 0);
            claim.phase = phase;
            let found = runs_again(&claim, &policy(before), &policy(after));
            assert_eq!(found, expected, "{phase:?} {before:?} {after:?}");
        }
    }
}
