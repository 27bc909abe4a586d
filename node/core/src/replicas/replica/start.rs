//! Starts a claim's replica, and handles its other deadlines.

use std::sync::Arc;

use dunlin_state::model::{NodeId, Phase, ServiceSpec, Trial};

use super::update::Successor;
use super::{LocalReplica, Stage, Surroundings};
use crate::cluster::addresses;
use crate::cluster::volumes::fences;
use crate::io::{Running, RuntimeCommand, RuntimeEvent, Workload, WorkloadId};
use crate::replicas::{outputs, volumes};
use crate::services::electorate::{Ballot, Guard};
use crate::services::rollout::Rollout;

/// Milliseconds after which an unanswered start is repeated, since a restarted runtime may have lost it. It is also
/// repeated during a slow fetch, which is harmless.
const START_PATIENCE_MS: u64 = 30_000;

/// Milliseconds beyond the grace period after which a stop is repeated.
const STOP_PATIENCE_MS: u64 = 15_000;

impl LocalReplica {
    /// Starts the replica of a newly won slot as soon as possible. `kept` is the leftovers of an earlier attempt.
    pub(crate) fn begin(
        &mut self,
        moved_from: Option<NodeId>,
        kept: Option<WorkloadId>,
        around: &mut Surroundings<'_>,
    ) {
        let slot = &self.claim.slot;
        if let Some(service) = around.view.desired.services.get(&slot.service) {
            if service.jobs.run.is_some() {
                self.failures = super::restart::failures_elsewhere(slot, around.view);
            }
            let rollout = Rollout::of(&slot.service, service, &around.view.cluster);
            if rollout.is_proven_revision(slot.slot, &self.claim.revision) {
                self.claim.trial = Trial::Proven;
            }
        }
        self.claim.expected = around.view.cluster.expected_use(&slot.service, slot.slot);
        if let Some(from) = moved_from {
            self.set_moving(from, around.now.mono);
        }
        self.mark_provisional(around.view);
        self.residue = kept;
        self.reserve_volumes(around);
        self.run_due(around);
    }

    /// Runs the due actions and sets the next deadline.
    pub(crate) fn run_due(&mut self, around: &mut Surroundings<'_>) {
        self.mind_deadline(around);
        let now = around.now.mono;
        match self.stage {
            Stage::Waiting { at } if at <= now => self.launch(around),
            Stage::Starting { asked } if asked + START_PATIENCE_MS <= now => {
                self.stage = Stage::Starting { asked: now };
                self.order_start(around);
            }
            Stage::Running { .. } => self.run_checks(around),
            Stage::Draining { then, until, .. } if until <= now => {
                if !self.lingers(around) {
                    return self.stop(then, around);
                }
            }
            Stage::Stopping { then, asked } if self.stop_again_at(asked) <= now => {
                around.order(self.stop_command());
                self.stage = Stage::Stopping { then, asked: now };
            }
            Stage::Recovering
            | Stage::Parked
            | Stage::Waiting { .. }
            | Stage::Starting { .. }
            | Stage::Ended
            | Stage::Draining { .. }
            | Stage::Stopping { .. } => {}
        }
        self.mind_successor(around);
        self.judge_trial(around);
        self.mind_provisional(around);
        if self.deferral.look_at.take_if(|at| *at <= now).is_some() {
            around.look(&self.claim.slot, now);
        }
        self.report_left_behind(around);
        self.look_at_move(around);
        self.set_timer(around);
    }

    /// Rechecks a waiting replica's prerequisites. Returns whether it was waiting.
    pub(crate) fn wake(&mut self, around: &mut Surroundings<'_>) -> bool {
        let waits = matches!(self.stage, Stage::Waiting { .. });
        if waits {
            self.stage = Stage::Waiting {
                at: around.now.mono,
            };
            self.run_due(around);
        }
        waits
    }

    fn launch(&mut self, around: &mut Surroundings<'_>) {
        if self.spec.is_none() {
            // The specification of an older revision is not known any more; the review that
            // follows every change of desired state replaces it.
            self.stage = Stage::Parked;
            return;
        }
        if around.view.halting {
            self.wait(
                super::stop::SHUTS_DOWN,
                around.now.mono.saturating_add(START_PATIENCE_MS),
            );
            return around.report();
        }
        if let Some(at) = self.head_start(around.now) {
            self.stage = Stage::Waiting { at };
            return;
        }
        if let Some(why) = self
            .spent(around)
            .or_else(|| self.is_interrupted(around.view))
        {
            return self.fail_run(&why, around);
        }
        self.claim_addresses(around);
        if self.has_to_wait(around) {
            return around.report();
        }
        self.stage = Stage::Starting {
            asked: around.now.mono,
        };
        self.claim.phase = Phase::Starting;
        let service = around.view.desired.services.get(&self.claim.slot.service);
        self.claim.has_begun = service.is_some_and(|one| one.begins_once() || one.is_sole_writer());
        // The wait is over, so its message is outdated. Keep one that explains a failure or a move.
        if self.failures == 0 && !self.claim.leaving {
            self.claim.message = None;
        }
        self.claim.restarts = self.attempt;
        around.save();
        self.order_start(around);
    }

    /// Requests the start of the current attempt, if its specification is known.
    fn order_start(&self, around: &mut Surroundings<'_>) {
        let Some(spec) = &self.spec else {
            return;
        };
        let mut workload = self.workload(self.id(), (&self.claim.revision, spec), around);
        workload.lease_ms = self.lease_ms(around);
        around.order(RuntimeCommand::Start(Box::new(workload)));
    }

    /// The remaining time of its lease, if it needs one.
    fn lease_ms(&self, around: &Surroundings<'_>) -> Option<u64> {
        let slot = &self.claim.slot;
        let of_writer = || {
            let service = around.view.desired.services.get(&slot.service)?;
            let ballot = Ballot::of(around.view, &slot.service, service)?;
            (ballot.guard != Guard::Owned).then(|| slot.clone())
        };
        let lease = fences::lease_of(&around.view.desired, slot).or_else(of_writer)?;
        let until = around.shared.votes.until(&lease);
        Some(until.saturating_sub(around.now.mono))
    }

    /// Builds the workload for an attempt of this slot with this specification.
    pub(super) fn workload(
        &self,
        id: WorkloadId,
        (revision, spec): (&str, &Arc<ServiceSpec>),
        around: &Surroundings<'_>,
    ) -> Workload {
        let (view, mut filled) = (around.view, Arc::clone(spec));
        if spec.needed_labels().next().is_some() {
            Arc::make_mut(&mut filled)
                .fill_in_labels(&view.desired.labels_of(view.me(), &view.host.labels));
        }
        Workload {
            revision: revision.to_owned(),
            spec: filled,
            given: outputs::given(&id.slot, spec, view),
            reports_outputs: outputs::reports_outputs(&id.slot, spec),
            part_of: None,
            node_name: view.host.name.clone(),
            node: view.me(),
            volumes: around.shared.volumes.expected(self, spec),
            files: volumes::needed_files(&id.slot, spec, view),
            lease_ms: None,
            addresses: match id == self.id() {
                true => self.claim.addresses.clone(),
                false => {
                    addresses::choose(&id.slot, spec, &self.claim.addresses, view, around.now.wall)
                }
            },
            id,
        }
    }

    pub(crate) fn on_progress(
        &mut self,
        id: &WorkloadId,
        event: &RuntimeEvent,
        around: &mut Surroundings<'_>,
    ) {
        match event {
            RuntimeEvent::Fetched(_, bytes) => self.on_fetched(id, *bytes, around),
            RuntimeEvent::Initializing(_, name) => self.on_initializing(id, name, around),
            RuntimeEvent::Detached(_) => self.on_detached(id, around),
            RuntimeEvent::StoppedOutside(_) => self.on_stopped_outside(id, around),
            _ => self.on_preparing(id, around),
        }
    }

    pub(crate) fn on_preparing(&mut self, id: &WorkloadId, around: &mut Surroundings<'_>) {
        self.on_fetching(id, "", around);
        if self.id() == *id && matches!(self.stage, Stage::Starting { .. }) {
            self.claim.phase = Phase::Preparing;
            around.report();
        }
    }

    pub(crate) fn on_fetched(
        &mut self,
        id: &WorkloadId,
        bytes: u64,
        around: &mut Surroundings<'_>,
    ) {
        let progress = format!(", {} MB so far", bytes.div_ceil(1_000_000));
        let is_own = self.id() == *id && self.claim.phase == Phase::Preparing;
        if is_own || self.id_of_next().as_ref() == Some(id) {
            self.claim.fetched_at = Some(around.now.wall);
        }
        self.on_fetching(id, &progress, around);
        if is_own {
            self.prolong_trial(around);
            self.claim.message = Some(format!("its image is being fetched{progress}"));
            around.report();
        }
    }

    pub(crate) fn on_started(&mut self, running: Running, around: &mut Surroundings<'_>) {
        match self.stage {
            Stage::Starting { .. } => {
                let exposes = running.exposes.clone();
                self.confirm_addresses(&running, around);
                self.set_running(running, around.now.wall, around.now.mono);
                self.await_port(exposes, around.view);
                around.report();
                self.use_volumes(around);
                self.run_due(around);
            }
            // The stop command may have arrived before there was anything to stop.
            Stage::Stopping { .. } => around.order(self.stop_command()),
            Stage::Running { .. } | Stage::Draining { .. } => {}
            Stage::Recovering | Stage::Parked | Stage::Waiting { .. } | Stage::Ended => {
                around.order(stop_stray(running.id));
            }
        }
    }

    pub(super) fn reserve_volumes(&self, around: &mut Surroundings<'_>) {
        if let Some(spec) = &self.spec {
            let volumes = &mut around.shared.volumes;
            volumes.reserve_all(&self.claim.slot, spec, around.view, around.now);
        }
    }

    /// Marks its volumes as holding data, because it runs or may have run.
    pub(super) fn use_volumes(&self, around: &mut Surroundings<'_>) {
        // An adopted replica may have lost its volume record with the last disk writes.
        self.reserve_volumes(around);
        let volumes = &mut around.shared.volumes;
        volumes.fill(self, around.view, around.now);
    }

    /// Reports once that it has started without its old data.
    fn report_left_behind(&mut self, around: &mut Surroundings<'_>) {
        let slot = &self.claim.slot;
        if let Some(spec) = &self.spec {
            around.shared.volumes.recall_losses(slot, spec, around.view);
        }
        for text in around.shared.volumes.take_left_behind(slot) {
            around.event(slot, true, format!("{slot} {text}"));
            self.left_behind = Some(text);
        }
    }

    /// Sends the runtime the replica's remaining lease time, or lifts its deadline if its service needs no lease any more.
    pub(crate) fn extend(&self, around: &mut Surroundings<'_>) {
        let services = &around.view.desired.services;
        let unlimited = services.get(&self.claim.slot.service).map(|_| u64::MAX);
        let lease_ms = self.lease_ms(around).or(unlimited);
        if let Some(lease_ms) = lease_ms.filter(|_| self.may_run()) {
            let id = self.id();
            around.order(RuntimeCommand::Extend { id, lease_ms });
        }
    }

    pub(super) fn set_timer(&self, around: &mut Surroundings<'_>) {
        around.shared.timers.set(&self.claim.slot, self.due());
    }

    fn due(&self) -> Option<u64> {
        let next = match self.stage {
            Stage::Waiting { at } => Some(at),
            Stage::Running { ref health, .. } => health.poll_timeout(),
            Stage::Stopping { asked, .. } => Some(self.stop_again_at(asked)),
            Stage::Starting { asked } => Some(asked.saturating_add(START_PATIENCE_MS)),
            Stage::Draining { until, .. } => Some(until),
            Stage::Recovering | Stage::Parked | Stage::Ended => None,
        };
        next.into_iter()
            .chain(self.reach_due())
            .chain(self.deferral.look_at)
            .chain(self.claim.provisional.then_some(self.provisional.look_at))
            .chain(self.successor.as_ref().and_then(Successor::due))
            .chain(self.move_until)
            .chain(
                self.deadline()
                    .filter(|_| matches!(self.stage, Stage::Running { .. })),
            )
            .min()
    }

    fn stop_again_at(&self, asked: u64) -> u64 {
        let grace = self.spec.as_ref().map_or(0, |s| s.stop_grace_ms());
        asked.saturating_add(grace).saturating_add(STOP_PATIENCE_MS)
    }
}

/// Stops an attempt that belongs to no claim.
pub(crate) fn stop_stray(id: WorkloadId) -> RuntimeCommand {
    RuntimeCommand::Stop {
        id,
        signal: None,
        grace_ms: ServiceSpec::DEFAULT_STOP_GRACE_MS,
    }
}
