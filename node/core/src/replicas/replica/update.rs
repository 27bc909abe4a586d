//! Prepares an update before it stops anything.
//!
//! When a replica's turn comes, the runtime first prepares the image and the container of the next specification.
//! Meanwhile the replica keeps running, and if it exits it is restarted with its old specification. Only after the
//! preparation is it drained and stopped.
//!
//! A permanent fault, such as a tag that the registry lacks, fails the rollout just as a crashing program does. The
//! claim reports it, and nothing has been stopped. Transient faults are retried with backoff.

use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Fallback, Service};
use dunlin_state::model::{FailedUpdate, Phrase, ServiceSpec};

use super::end::{PERMANENT_DELAY_MS, PERMANENT_TRIES, START_DELAY_MS, is_of_host, remove};
use super::restart::delay;
use super::{LocalReplica, Next, Stage, Surroundings};
use crate::admission::image_refusal;
use crate::io::{Obstacle, Outbox, RuntimeCommand, WorkloadId};
use crate::replicas::surroundings::Shared;

/// Milliseconds after which an unanswered command is repeated, since the answer may have been lost. That does not fetch
/// an image a second time.
const PATIENCE_MS: u64 = 30_000;

/// Milliseconds until missing secrets and configs are checked again. Usually an event reports their arrival.
const FILES_MS: u64 = 2_000;

/// Milliseconds for which a replica that is not running delays its start for the next specification. Preparing takes
/// less if everything is available, and the replica then need not start twice.
const HEAD_START_MS: u64 = 1_000;

/// The next specification of a replica that still runs the previous one.
#[derive(Debug)]
pub(super) struct Successor {
    revision: String,
    pub(super) spec: Arc<ServiceSpec>,
    /// The round of the rollout that it is part of.
    round: u32,
    /// The attempt for which it was last prepared.
    attempt: Option<u32>,
    step: Step,
    failures: u32,
    /// Failures in a row that the runtime calls permanent.
    permanent_failures: u32,
    /// Until when a replica that is not running is not started with its old specification.
    head_start: Option<u64>,
    /// The claim's message about this update.
    said: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// To be requested when the update may proceed.
    Due,
    /// The runtime is preparing it.
    Ordered {
        at: u64,
    },
    /// A prerequisite is missing; retry at this instant.
    Lacking {
        until: u64,
    },
    Ready,
}

impl Successor {
    fn new(revision: &str, spec: &Arc<ServiceSpec>, round: u32) -> Self {
        Self {
            revision: revision.to_owned(),
            spec: Arc::clone(spec),
            round,
            attempt: None,
            step: Step::Due,
            failures: 0,
            permanent_failures: 0,
            head_start: None,
            said: None,
        }
    }

    /// Its next deadline.
    pub(super) fn due(&self) -> Option<u64> {
        match self.step {
            Step::Ordered { at } => Some(at.saturating_add(PATIENCE_MS)),
            Step::Lacking { until } => Some(until),
            Step::Due | Step::Ready => None,
        }
    }
}

impl LocalReplica {
    /// Whether the replica can switch to its next specification now. If not, starts or continues preparing it.
    pub(super) fn is_prepared(&mut self, service: &Service, around: &mut Surroundings<'_>) -> bool {
        if self.stage == Stage::Recovering {
            return false;
        }
        if self.spec.is_none() && !self.is_up() {
            // There is no old replica to keep running.
            return true;
        }
        let (revision, spec) = service.target(self.claim.slot.slot);
        let round = service.rollout.round;
        match &mut self.successor {
            Some(next) if next.revision == revision => {
                // The key of its variables may have arrived.
                if next.spec.policy.sealed.is_some() {
                    next.spec = Arc::clone(spec);
                }
                if next.round != round && next.step != Step::Ready {
                    // A new round resets its failures.
                    *next = Successor::new(revision, spec, round);
                }
            }
            Some(_) | None => {
                // The runtime replaces anything that it has prepared for another revision.
                self.forget_successor();
                self.successor = Some(Successor::new(revision, spec, round));
                // It may need secrets of its own.
                around.shared.keys.is_dirty = true;
            }
        }
        let step = self.successor.as_ref().map(|next| next.step);
        if step == Some(Step::Due) {
            self.prepare(around);
        }
        step == Some(Step::Ready)
    }

    fn prepare(&mut self, around: &mut Surroundings<'_>) {
        let now = around.now.mono;
        let Some(next) = &mut self.successor else {
            return;
        };
        let forbidden =
            image_refusal(&around.view.desired, &next.spec).map(|why| format!("waits: {why}"));
        if let Some(lack) =
            forbidden.or_else(|| around.lacks_files(&next.spec, &self.claim.slot.service))
        {
            let until = now.saturating_add(FILES_MS);
            next.step = Step::Lacking { until };
            self.say_of_update(&format!("its update {lack}"));
            around.report();
            return self.set_timer(around);
        }
        next.step = Step::Ordered { at: now };
        next.attempt = Some(self.attempt.saturating_add(1));
        if next.failures == 0 {
            next.head_start = Some(now.saturating_add(HEAD_START_MS));
        }
        self.set_timer(around);
        if let (Some(next), Some(id)) = (&self.successor, self.id_of_next()) {
            let workload = self.workload(id, (&next.revision, &next.spec), around);
            around.order(RuntimeCommand::Prepare(Box::new(workload)));
        }
    }

    /// Retries an unanswered or failed preparation, if the update may still proceed.
    pub(super) fn mind_successor(&mut self, around: &mut Surroundings<'_>) {
        let now = around.now.mono;
        self.retry_successor_if(|next| next.due().is_some_and(|at| at <= now), around);
    }

    /// Retries a preparation for which the missing prerequisite may have arrived.
    pub(super) fn retry_successor(&mut self, around: &mut Surroundings<'_>) {
        self.retry_successor_if(|next| matches!(next.step, Step::Lacking { .. }), around);
    }

    fn retry_successor_if(
        &mut self,
        is_due: impl Fn(&Successor) -> bool,
        around: &mut Surroundings<'_>,
    ) {
        if let Some(next) = self.successor.as_mut().filter(|next| is_due(next)) {
            next.step = Step::Due;
            around.revisit(&self.claim.slot, around.now.mono);
        }
    }

    /// Handles the result of a preparation. On success the replica can switch now.
    pub(crate) fn on_prepared(
        &mut self,
        id: &WorkloadId,
        revision: &str,
        result: Result<(), Obstacle>,
        random: u64,
        around: &mut Surroundings<'_>,
    ) -> Next {
        if self.id_of_next().as_ref() != Some(id) {
            // The preparation is obsolete. Remove it, unless the replica has used that attempt for its current
            // specification.
            if self.id() < *id {
                around.order(remove(id.clone()));
            }
            return Next::Nothing;
        }
        let next = self
            .successor
            .as_mut()
            .filter(|next| next.revision == revision && matches!(next.step, Step::Ordered { .. }));
        let Some(next) = next else {
            return Next::Nothing;
        };
        let Err(Obstacle { reason, permanent }) = result else {
            next.step = Step::Ready;
            self.claim
                .failed_update
                .take_if(|failed| !failed.is_undone());
            self.forget_said();
            self.end_head_start(around.now);
            around.report();
            self.set_timer(around);
            return Next::Review;
        };
        next.failures = next.failures.saturating_add(1);
        let permanent = permanent && !is_of_host(&reason);
        next.permanent_failures = match permanent {
            true => next.permanent_failures + 1,
            false => 0,
        };
        let first = match permanent {
            true => PERMANENT_DELAY_MS,
            false => START_DELAY_MS,
        };
        let until = around.now.mono + delay(first, next.failures, random);
        next.step = Step::Lacking { until };
        let lasts = next.permanent_failures >= PERMANENT_TRIES;
        let (revision, round) = (next.revision.clone(), next.round);
        if lasts
            && !self
                .claim
                .failed_update
                .as_ref()
                .is_some_and(FailedUpdate::is_undone)
        {
            self.claim.failed_update = Some(FailedUpdate {
                revision,
                round,
                cut_off: false,
                went_back: None,
            });
            around.save();
        }
        let what = match (self.serves(), lasts) {
            (true, true) => "the old version runs on",
            (true, false) => &Phrase::RetriedUpdate.to_string(),
            (false, true) => "its update has failed",
            (false, false) => "its update is tried again",
        };
        let text = format!("{what}: {reason}");
        self.say_of_update(&text);
        self.end_head_start(around.now);
        around.report();
        self.set_timer(around);
        let slot = &self.claim.slot;
        around.event(slot, true, format!("{slot}: {text}"));
        Next::Nothing
    }

    /// Reports that the next specification's image is being fetched, if `id` is the attempt for it.
    pub(super) fn on_fetching(
        &mut self,
        id: &WorkloadId,
        progress: &str,
        around: &mut Surroundings<'_>,
    ) {
        if self.id_of_next().as_ref() != Some(id) {
            return;
        }
        let text = match self.serves() {
            true => "the old version runs on while the image of the new one is fetched",
            false => "the image of its update is being fetched",
        };
        self.say_of_update(&format!("{text}{progress}"));
        self.end_head_start(around.now);
        around.report();
        self.set_timer(around);
    }

    /// Forgets an update that is not wanted any more, or has taken place.
    pub(super) fn follow_update(&mut self, around: &mut Surroundings<'_>) {
        let slot = &self.claim.slot;
        let Some(service) = around.view.desired.services.get(&slot.service) else {
            return;
        };
        // While a rollout is paused, a slot's target is its current revision, but the update may resume later.
        let target = service.target(slot.slot).0;
        let current = &self.claim.revision;
        let may_come = |revision: &String| {
            revision != current && (*revision == service.revision || revision == target)
        };
        let round = service.rollout.round;
        let went_back = match &service.rollout.fallback {
            Some(Fallback::AfterFailure(why)) => Some(FailedUpdate {
                revision: service.revision.clone(),
                round,
                cut_off: false,
                went_back: Some(why.clone()),
            }),
            _ => None,
        };
        let failed = self.claim.failed_update.as_ref();
        let is_over = failed.is_some_and(|f| !may_come(&f.revision) || f.round != round)
            && self.reverts_to(service).is_none();
        let next = self.successor.as_ref();
        let is_unwanted = next.is_some_and(|next| !may_come(&next.revision));
        let has_changed = current == target;
        if went_back.is_some() {
            if self.claim.failed_update != went_back {
                self.claim.failed_update = went_back;
                around.save();
            }
        } else if is_over {
            self.claim
                .message
                .take_if(|text| text == super::reach::WENT_BACK);
            self.claim.failed_update = None;
            around.save();
        }
        if is_unwanted && has_changed {
            self.drop_successor(around.shared, around.out);
        } else if is_unwanted && self.forget_successor() {
            around.report();
        }
    }

    /// Drops the prepared successor, and has the runtime remove it unless it has been started.
    pub(crate) fn drop_successor(&mut self, shared: &mut Shared, out: &mut Outbox) {
        let unused = self.unused_successor();
        shared.changes.report |= self.forget_successor();
        unused.into_iter().for_each(|id| out.runtime(remove(id)));
    }

    /// Whether this revision has been prepared.
    pub(super) fn is_ready_for(&self, revision: &str) -> bool {
        let next = self.successor.as_ref();
        next.is_some_and(|next| next.revision == revision && next.step == Step::Ready)
    }

    pub(super) fn id_of_next(&self) -> Option<WorkloadId> {
        let attempt = self.successor.as_ref()?.attempt?;
        Some(WorkloadId {
            attempt,
            ..self.id()
        })
    }

    /// The prepared attempt, if it has not been started.
    fn unused_successor(&self) -> Option<WorkloadId> {
        self.id_of_next().filter(|id| id.attempt > self.attempt)
    }

    /// Until when a start with the current specification waits for the next one.
    pub(super) fn head_start(&self, now: Now) -> Option<u64> {
        let until = self.successor.as_ref()?.head_start?;
        (until > now.mono).then_some(until)
    }

    /// The next specification is taking longer, so a waiting replica starts with its old one.
    fn end_head_start(&mut self, now: Now) {
        let next = self.successor.as_mut();
        let until = next.and_then(|next| next.head_start.take());
        if let Some(at) = until
            && self.stage == (Stage::Waiting { at })
        {
            self.stage = Stage::Waiting { at: now.mono };
        }
    }

    /// Forgets the successor. Returns whether there was one.
    pub(super) fn forget_successor(&mut self) -> bool {
        self.forget_said();
        self.successor.take().is_some()
    }

    pub(super) fn say_of_update(&mut self, text: &str) {
        self.say(text);
        let said = self.claim.message.clone();
        if let Some(next) = &mut self.successor {
            next.said = said;
        }
    }

    pub(super) fn forget_said(&mut self) {
        let said = self.successor.as_mut().and_then(|next| next.said.take());
        if said.is_some() && self.claim.message == said {
            self.claim.message = None;
        }
    }
}
