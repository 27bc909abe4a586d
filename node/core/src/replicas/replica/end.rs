//! A replica could not be started, or has ended: the restart policy decides what follows.

use dunlin_state::desired::Service;
use dunlin_state::model::{
    BadOutputs, ExitReport, MAX_LAST_WORDS, MAX_LAST_WORDS_BYTES, Outputs, Phase, Phrase,
    RestartCondition, RestartPolicy, SlotId, Trial,
};

use super::restart::{CRASH_LOOP_FAILURES, Sequel, delay, sequel};
use super::{LocalReplica, Next, Stage, Surroundings, Then};
use crate::cluster::ClusterView;
use crate::io::{RuntimeCommand, WorkloadId};
use crate::services::depend::Gate;

/// Consecutive permanent start failures after which the slot goes to another node. The second try covers a hiccup of a
/// registry or a disk.
pub(super) const PERMANENT_TRIES: u32 = 2;

/// Milliseconds before the second try of a start that the runtime calls permanent.
pub(super) const PERMANENT_DELAY_MS: u64 = 500;

/// Milliseconds before the second try of a start that failed.
pub(super) const START_DELAY_MS: u64 = 1_000;

/// Consecutive short runs that raise an alarm; a single one may be an accident.
const BRIEF_RUNS: u32 = 2;

/// How a replica has ended, if that is known, and its outputs.
pub(crate) struct End {
    pub(crate) exit: Option<ExitReport>,
    pub(crate) outputs: Result<Outputs, BadOutputs>,
}

impl End {
    /// The replica is gone, and its exit status is unknown.
    pub(crate) fn unknown() -> Self {
        Self {
            exit: None,
            outputs: Ok(Outputs::default()),
        }
    }
}

impl LocalReplica {
    pub(crate) fn on_start_failed(
        &mut self,
        reason: &str,
        permanent: bool,
        of_program: bool,
        random: u64,
        around: &mut Surroundings<'_>,
    ) -> Next {
        match self.stage {
            Stage::Starting { .. } => {}
            Stage::Stopping { .. } => return self.on_ended(End::unknown(), around),
            Stage::Recovering
            | Stage::Parked
            | Stage::Waiting { .. }
            | Stage::Running { .. }
            | Stage::Draining { .. }
            | Stage::Ended => return Next::Nothing,
        }
        self.set_dead();
        self.say(reason);
        self.failures = self.failures.saturating_add(1);
        let of_host = !of_program && is_of_host(reason);
        let permanent = permanent || of_host;
        self.permanent_failures = match permanent {
            true => self.permanent_failures + 1,
            false => 0,
        };
        let given_up = self.permanent_failures >= PERMANENT_TRIES;
        let job = self.spec.as_ref().and_then(|spec| spec.job.as_ref());
        if job.is_some_and(|job| given_up || self.failures > job.retries) {
            self.fail_run(reason, around);
            return Next::Nothing;
        }
        if !of_host {
            self.note_failed_start(given_up, around);
        }
        if given_up && (of_host || !self.stays_for_rollout(around.view)) {
            return self.give_up(reason, around);
        }
        let first = match permanent {
            true => PERMANENT_DELAY_MS,
            false => START_DELAY_MS,
        };
        let id = self.id();
        let wait = delay(first, self.failures, random);
        self.wait_for_restart(around.now.mono.saturating_add(wait));
        around.report();
        self.set_timer(around);
        let slot = &self.claim.slot;
        around.event(slot, true, format!("{slot} did not start: {reason}"));
        // Keep the previous attempt's leftovers: its log, and its container for the next attempt. After an init
        // container has failed, this attempt's leftovers hold the work of those before it.
        let unneeded = match of_program {
            true => self.residue.replace(id),
            false => Some(id),
        };
        unneeded.into_iter().for_each(|id| around.order(remove(id)));
        Next::Nothing
    }

    /// Fails a part of a run after too many failed starts, so that the failure is visible and the part does not cycle
    /// through all nodes.
    pub(super) fn fail_run(&mut self, reason: &str, around: &mut Surroundings<'_>) {
        self.say(&format!("did not start: {reason}"));
        self.set_ended(Phase::Failed);
        let previous = self.residue.replace(self.id());
        around.save();
        self.set_timer(around);
        let slot = &self.claim.slot;
        around.event(slot, true, format!("{slot} did not start: {reason}"));
        previous.into_iter().for_each(|id| around.order(remove(id)));
    }

    /// Lets another node have a slot that cannot be started here.
    fn give_up(&mut self, reason: &str, around: &mut Surroundings<'_>) -> Next {
        let slot = &self.claim.slot;
        self.refuse(reason, around);
        let text = format!("{slot} cannot start here and goes to another node: {reason}");
        around.event(slot, true, text);
        around.order(remove(self.id()));
        Next::Release
    }

    /// Makes this node refuse the replica's revision for a while.
    pub(super) fn refuse(&self, reason: &str, around: &mut Surroundings<'_>) {
        let slot = &self.claim.slot;
        let (now, refusals) = (around.now.mono, &mut around.shared.refusals);
        let until = refusals.add(&slot.service, &self.claim.revision, reason, now);
        around.revisit(slot, until);
    }

    pub(crate) fn on_ended(&mut self, end: End, around: &mut Surroundings<'_>) -> Next {
        match self.stage {
            Stage::Starting { .. }
            | Stage::Running { .. }
            | Stage::Stopping {
                then: Then::Recover,
                ..
            } => {
                let random = around.shared.random();
                self.on_died(end, random, around);
                Next::Nothing
            }
            Stage::Stopping { then, .. } | Stage::Draining { then, .. } => {
                self.set_dead();
                self.claim.last_exit = end.exit.or(self.claim.last_exit.take());
                let previous = self.residue.replace(self.id());
                previous.into_iter().for_each(|id| around.order(remove(id)));
                match then {
                    Then::Release => Next::Release,
                    Then::Restart | Then::Recover => {
                        self.renew(around);
                        Next::Review
                    }
                }
            }
            Stage::Recovering | Stage::Parked | Stage::Waiting { .. } | Stage::Ended => {
                Next::Nothing
            }
        }
    }

    /// Switches to the current revision after the old one has stopped.
    fn renew(&mut self, around: &mut Surroundings<'_>) {
        let view = around.view;
        let slot = &self.claim.slot;
        let service = view.desired.services.get(&slot.service);
        // While it was stopping, another revision may have arrived that waits for a dependency.
        let bars = |service: &Service| Gate::of(view).bars(&slot.service, service, slot.slot);
        // Or a revision that has not been prepared here yet.
        let is_there = |service: &Service| {
            let (revision, _) = service.target(slot.slot);
            revision == self.claim.revision || self.is_ready_for(revision)
        };
        let may_change = |s: &&Service| {
            self.spec.is_none()
                || (is_there(s) && bars(s).is_none() && self.deferral.hold.is_none())
        };
        let revision = self.claim.revision.clone();
        if let Some(service) = service.filter(may_change) {
            self.adopt_spec(service);
        }
        self.attempt = self.attempt.saturating_add(1);
        if self.claim.revision != revision {
            self.claim.updated_at_restart = Some(self.attempt);
        }
        self.stage = Stage::Waiting {
            at: around.now.mono,
        };
        self.claim.phase = Phase::Claimed;
        around.report();
    }

    pub(super) fn on_died(&mut self, end: End, random: u64, around: &mut Surroundings<'_>) {
        let End { exit, outputs } = end;
        let now = around.now.mono;
        let policy = self.spec.as_ref().map(|s| s.restart.clone());
        let policy = policy.unwrap_or_default();
        let ran = match self.stage {
            Stage::Running { since, .. } => Some(now.saturating_sub(since)),
            Stage::Recovering
            | Stage::Parked
            | Stage::Waiting { .. }
            | Stage::Starting { .. }
            | Stage::Ended
            | Stage::Draining { .. }
            | Stage::Stopping { .. } => None,
        };
        self.forgive(now);
        self.failures = self.failures.saturating_add(1);
        let (id, failures) = (self.id(), self.failures);
        let condemned = self.condemned.take();
        self.set_dead();
        // A sidecar ends whenever its main container is replaced, which says nothing about its own revision or its work.
        let was_detached = self.detached.take().as_ref() == Some(&id);
        let is_own_end = condemned.is_none() && !was_detached;
        let well = is_own_end && exit.as_ref().is_some_and(|e| e.code == 0 && !e.oom);
        let clean = well && outputs.is_ok();
        let how = match (condemned, &outputs) {
            (Some(why), _) => format!("was stopped: {why}"),
            (None, Err(error)) if well => {
                format!("has written invalid outputs: {error}")
            }
            (None, Ok(_) | Err(_)) => describe_exit(exit.as_ref()),
        };
        self.claim.last_exit = exit;
        self.say(&how);
        let sequel = match self.has_failed_for_good(now) {
            true => Sequel::Fail,
            false => sequel(&policy, clean, failures, random),
        };
        match sequel {
            Sequel::Restart { delay_ms } => self.wait_for_restart(now.saturating_add(delay_ms)),
            Sequel::Complete => {
                self.set_ended(Phase::Completed);
                self.claim.outputs = outputs.unwrap_or_default();
                self.claim.trial = Trial::Proven;
            }
            Sequel::Fail => self.set_ended(Phase::Failed),
        }
        let previous = self.residue.replace(id);
        around.save();
        self.set_timer(around);
        let slot = self.claim.slot.clone();
        around.event(&slot, !clean, format!("{slot} {how}"));
        let may_recover =
            matches!(sequel, Sequel::Restart { .. }) && (was_detached || self.may_crash_early());
        if sequel != Sequel::Complete && !may_recover {
            self.fail_trial("ended", around);
        }
        if !clean {
            self.reopen_trial(around);
        }
        if let Some(text) = alarm(&slot, failures, ran, &policy, &how) {
            around.event(&slot, true, text);
        }
        previous.into_iter().for_each(|id| around.order(remove(id)));
    }

    /// Updates whether the end of its run is recorded.
    pub(super) fn note_recorded(&mut self, view: &ClusterView) {
        let service = view.desired.services.get(&self.claim.slot.service);
        let run = service.and_then(|service| service.jobs.run.as_ref());
        self.is_recorded = run.is_some_and(|run| run.result.is_some());
    }

    /// Drops its outputs once they are recorded, to make space for others.
    pub(crate) fn forget_recorded(&mut self) {
        if self.is_recorded {
            self.claim.outputs = Outputs::default();
        }
    }

    fn wait_for_restart(&mut self, at: u64) {
        self.attempt = self.attempt.saturating_add(1);
        self.stage = Stage::Waiting { at };
        self.claim.phase = match self.failures >= CRASH_LOOP_FAILURES {
            true => Phase::CrashLoop,
            false => Phase::BackOff,
        };
    }
}

/// The operator warning for a replica that fails too often (at the fifth consecutive failure and at each doubling) or
/// that runs too briefly (the second time).
fn alarm(
    slot: &SlotId,
    failures: u32,
    ran: Option<u64>,
    policy: &RestartPolicy,
    how: &str,
) -> Option<String> {
    if failures.is_multiple_of(CRASH_LOOP_FAILURES)
        && (failures / CRASH_LOOP_FAILURES).is_power_of_two()
    {
        let text = "times in a row; the last time it";
        return Some(format!("alarm: {slot} has failed {failures} {text} {how}"));
    }
    let brief = ran.filter(|ran| *ran < policy.window_ms)?;
    let again = failures == BRIEF_RUNS && policy.condition == RestartCondition::Any;
    again.then(|| {
        let seconds = brief.div_ceil(1_000);
        format!(
            "alarm: {slot} runs too briefly: it {how} within {seconds} s, {failures} times in a \
             row, and is started again and again"
        )
    })
}

pub(crate) fn remove(id: WorkloadId) -> RuntimeCommand {
    RuntimeCommand::Remove { id }
}

/// The newest lines that fit in a claim.
pub(crate) fn cut_words(lines: Vec<String>) -> Vec<String> {
    let mut kept = Vec::new();
    let mut room = MAX_LAST_WORDS_BYTES;
    for line in lines.into_iter().rev().take(MAX_LAST_WORDS) {
        let clean = line.chars().filter(|c| !c.is_control());
        let mut text = String::new();
        for c in clean {
            if text.len() + c.len_utf8() > room {
                break;
            }
            text.push(c);
        }
        room -= text.len();
        if !text.is_empty() {
            kept.push(text);
        }
    }
    kept.reverse();
    kept
}

/// Whether a start failed because of this host, so that the specification is not at fault and another node may succeed.
/// Engines report system errors only as text.
pub(super) fn is_of_host(reason: &str) -> bool {
    const READ_ONLY: &str = "read-only file system";
    const FAULTS: [&str; 10] = [
        "no space left on device",
        "disk quota exceeded",
        "input/output error",
        "too many open files",
        "cannot allocate memory",
        "resource temporarily unavailable",
        "no such device or address",
        "structure needs cleaning",
        "stale file handle",
        "transport endpoint is not connected",
    ];
    let reason = reason.to_lowercase();
    // A missing mount point in the container's own root is the same on every node.
    let of_image = ["mountpoint", "rootfs"]
        .iter()
        .any(|word| reason.contains(word));
    FAULTS.iter().any(|fault| reason.contains(fault)) || (reason.contains(READ_ONLY) && !of_image)
}

/// The highest Linux signal number.
const LAST_SIGNAL: i32 = 64;

fn describe_exit(exit: Option<&ExitReport>) -> String {
    match exit {
        None => "disappeared".to_owned(),
        Some(exit) if exit.oom => "ran out of memory and was killed (OOM)".to_owned(),
        // Engines report 255 for a container that a power cut has ended.
        Some(exit) if (129..=128 + LAST_SIGNAL).contains(&exit.code) => {
            format!(
                "was ended by signal {} (exit {})",
                exit.code - 128,
                Phrase::ExitCode(exit.code)
            )
        }
        Some(exit) => format!("{} {}", Phrase::Exited, Phrase::ExitCode(exit.code)),
    }
}
