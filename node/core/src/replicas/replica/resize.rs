//! Gives a running replica a revision that differs only in its resources.
//!
//! It is a step of the rollout like any other, with its turn, its trial and its rollback. If the runtime cannot change
//! the limits, the replica is replaced.

use std::sync::Arc;

use dunlin_state::desired::{Service, is_resize};
use dunlin_state::model::{ServiceSpec, Trial};

use super::{LocalReplica, Next, Stage};
use crate::io::RuntimeCommand;
use crate::replicas::surroundings::Surroundings;

/// Milliseconds after which an unanswered command is repeated.
const PATIENCE_MS: u64 = 15_000;

#[derive(Debug)]
pub(super) struct Resize {
    attempt: u32,
    revision: String,
    spec: Arc<ServiceSpec>,
    asked: u64,
    has_failed: bool,
}

impl LocalReplica {
    fn last_resize(&self) -> Option<&Resize> {
        self.resize
            .as_ref()
            .filter(|resize| resize.attempt == self.attempt)
    }

    pub(super) fn may_resize(&self, service: &Service) -> bool {
        let (_, target) = service.target(self.claim.slot.slot);
        matches!(self.stage, Stage::Running { .. })
            && self.last_resize().is_none_or(|resize| !resize.has_failed)
            && self
                .spec
                .as_ref()
                .is_some_and(|spec| is_resize(spec, target))
    }

    pub(super) fn resize(&mut self, service: &Service, around: &mut Surroundings<'_>) {
        let now = around.now.mono;
        if let Some(again) = self
            .last_resize()
            .map(|resize| resize.asked + PATIENCE_MS)
            .filter(|at| now < *at)
        {
            return around.look(&self.claim.slot, again);
        }
        let (revision, spec) = service.target(self.claim.slot.slot);
        self.reserve_also(spec);
        self.limits = None;
        self.resize = Some(Resize {
            attempt: self.attempt,
            revision: revision.to_owned(),
            spec: Arc::clone(spec),
            asked: now,
            has_failed: false,
        });
        around.order(RuntimeCommand::Resize {
            id: self.id(),
            revision: revision.to_owned(),
            spec: Arc::clone(spec),
            may_shrink: true,
        });
        around.look(&self.claim.slot, now + PATIENCE_MS);
        around.save();
    }

    pub(crate) fn on_resized(
        &mut self,
        revision: &str,
        result: Result<(), String>,
        around: &mut Surroundings<'_>,
    ) -> Next {
        if self.limits.is_some() && revision == self.claim.revision {
            self.on_limits_set(result, around);
            return Next::Nothing;
        }
        let Some(resize) = self
            .resize
            .take_if(|resize| resize.revision == revision)
            .filter(|_| self.is_up())
        else {
            return Next::Nothing;
        };
        let slot = self.claim.slot.clone();
        if let Err(reason) = result {
            around.event(
                &slot,
                false,
                format!("{slot} restarts for its new limits: {reason}"),
            );
            self.resize = Some(Resize {
                has_failed: true,
                ..resize
            });
            return Next::Review;
        }
        around.event(
            &slot,
            false,
            format!("{slot} is resized to {revision} without a restart"),
        );
        self.drop_successor(around.shared, around.out);
        self.claim.revision = resize.revision;
        self.claim.resources = resize.spec.reservation;
        self.claim.trial = Trial::Pending;
        self.proven_at = None;
        self.claim.updated_at_restart = Some(self.attempt);
        self.spec = Some(resize.spec);
        self.ready_since = self.ready_since.and(Some(around.now.mono));
        (self.in_place, self.trial_since) = (true, None);
        around.save();
        Next::Review
    }

    pub(super) fn is_resizing(&self) -> bool {
        self.last_resize().is_some()
    }
}
