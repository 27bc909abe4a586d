//! Recovers a replica's state after a restart of the daemon.
//!
//! Claims come from the disk and running replicas from the runtimes, and the two are matched by attempt. A running
//! replica keeps running, unless it had been asked to stop. Any other waits until peers have had a chance to report
//! that they have taken over its slot.

use std::sync::Arc;

use dunlin_state::model::{ExitReport, Phase, RunId};

use super::boot_order::BootOrder;
use super::{End, LocalReplica, Next, Stage, Surroundings, Then, remove, stop_stray};
use crate::cluster::ClusterView;
use crate::io::{Adopted, Outbox, RuntimeCommand, WorkloadId};

impl LocalReplica {
    /// A runtime has found an attempt at this slot.
    pub(crate) fn adopt(&mut self, found: Adopted, around: &mut Surroundings<'_>) -> Next {
        let Adopted {
            running,
            revision,
            exited,
            was_stopped,
            outputs,
        } = found;
        // A program that ends cleanly on a signal has not done its work.
        let exited = exited.map(|(code, oom)| {
            (
                if was_stopped && code == 0 {
                    128 + 15
                } else {
                    code
                },
                oom,
            )
        });
        // A part of a run must not begin again beyond its retries, so its end counts in any case.
        let was_stopped = was_stopped && RunId::of_service(&self.claim.slot.service).is_none();
        let id = running.id.clone();
        let newer = id.epoch > self.claim.epoch;
        // Adopt a running attempt even if the next attempt was about to replace it.
        let same = id.epoch == self.claim.epoch && (exited.is_none() || id.attempt >= self.attempt);
        if self.stage != Stage::Recovering || !(newer || same) {
            self.clear_away(id, exited.is_some(), around.out);
            return Next::Nothing;
        }
        self.claim.epoch = id.epoch;
        self.attempt = id.attempt;
        self.claim.restarts = id.attempt;
        if self.claim.revision != revision {
            self.claim.revision = revision;
            self.spec = None;
            self.find_spec(around.view);
        }
        if was_stopped && exited.is_some() {
            self.residue = Some(id);
            self.park();
            return Next::Nothing;
        }
        if let Some((code, oom)) = exited {
            let exit = Some(ExitReport {
                code,
                oom,
                at: around.now.wall,
                last_words: Vec::new(),
            });
            self.exited_unseen(End { exit, outputs }, around);
            return Next::Nothing;
        }
        self.boot_order = BootOrder::Over;
        let started_at = self.claim.started_at;
        self.confirm_addresses(&running, around);
        self.set_running(running, around.now.wall, around.now.mono);
        self.claim.started_at = started_at.or(self.claim.started_at);
        // Secrets and configs may have changed while the daemon was down.
        self.refresh(around.out);
        self.use_volumes(around);
        if was_stopped {
            // The program may have closed its ports already. The review decides whether it starts again.
            self.stop(Then::Restart, around);
        }
        self.run_due(around);
        Next::Review
    }

    /// Looks up the specification of its revision, if that was not known.
    pub(crate) fn find_spec(&mut self, view: &ClusterView) {
        if self.spec.is_none() {
            let service = view.desired.services.get(&self.claim.slot.service);
            let spec = service.and_then(|s| s.spec_of(&self.claim.revision));
            self.spec = spec.map(Arc::clone);
        }
    }

    /// Looks again while the specification is unknown. The desired state on disk may be older than the claim, and get
    /// its revision only from a peer.
    pub(super) fn find_spec_late(&mut self, around: &mut Surroundings<'_>) {
        if self.spec.is_some() {
            return;
        }
        self.find_spec(around.view);
        if self.spec.is_some() && self.is_parked() && around.shared.gate_open {
            self.unpark(around);
        }
    }

    /// Handles an exit while the daemon was down. That is not counted against the replica, so the policy decides only
    /// whether it restarts, not when.
    fn exited_unseen(&mut self, end: End, around: &mut Surroundings<'_>) {
        let trial = self.claim.trial;
        self.stage = Stage::Starting {
            asked: around.now.mono,
        };
        let random = around.shared.random();
        self.on_died(end, random, around);
        if matches!(self.stage, Stage::Waiting { .. }) {
            self.stage = match around.shared.gate_open {
                true => Stage::Waiting {
                    at: around.now.mono,
                },
                false => Stage::Parked,
            };
            // Power may have been lost. The next run will show whether the specification works.
            self.claim.trial = trial;
            self.trial_since = None;
            if RunId::of_service(&self.claim.slot.service).is_none() {
                self.failures = 0;
            }
        }
        self.set_timer(around);
    }

    /// Called when the runtimes have reported all replicas. A claim without a running replica then waits for the
    /// startup gate.
    pub(crate) fn park_missing(&mut self, around: &mut Surroundings<'_>) {
        if self.stage != Stage::Recovering {
            return;
        }
        if self.lacks_engine(around.view) {
            // Its container may still be running.
            self.wait_for_engine(around.now);
            return around.look(&self.claim.slot, around.now.mono);
        }
        if self.claim.has_begun && RunId::of_service(&self.claim.slot.service).is_some() {
            // The attempt that has vanished counts as failed.
            self.failures = self.attempt.saturating_add(1);
        }
        self.park();
    }

    fn park(&mut self) {
        self.stage = Stage::Parked;
        self.attempt = self.attempt.saturating_add(1);
        self.set_dead();
        self.claim.phase = Phase::Claimed;
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.stage == Stage::Parked
    }

    /// Allows a parked replica to start.
    pub(crate) fn unpark(&mut self, around: &mut Surroundings<'_>) {
        if self.is_parked() && self.spec.is_some() {
            self.stage = Stage::Waiting {
                at: around.now.mono,
            };
        }
        self.run_due(around);
    }

    /// Refreshes its secrets and configs, if it runs and has any.
    pub(super) fn refresh(&self, out: &mut Outbox) {
        let Some(spec) = &self.spec else {
            return;
        };
        let has_files = spec.item_sources().next().is_some() || spec.identity.is_some();
        let may_run = self.is_up() || matches!(self.stage, Stage::Starting { .. });
        if has_files && may_run {
            out.runtime(RuntimeCommand::Refresh {
                id: self.id(),
                spec: Arc::clone(spec),
            });
        }
    }

    /// Cleans up an attempt other than the adopted one. The newest dead attempt is kept, because the next attempt
    /// reuses its container. If another program has started that container, the next attempt takes it over.
    fn clear_away(&mut self, id: WorkloadId, dead: bool, out: &mut Outbox) {
        if self.id() == id {
            if self.stage == Stage::Ended {
                self.residue = Some(id);
            }
            return;
        }
        if dead && self.residue.is_none() {
            self.residue = Some(id.clone());
        }
        if self.residue.as_ref() != Some(&id) {
            out.runtime(if dead { remove(id) } else { stop_stray(id) });
        }
    }
}
