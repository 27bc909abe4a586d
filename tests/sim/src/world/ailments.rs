//! Lasting faults of a host's disk and container engine, and what the daemon's probes report of them.

use dunlin_core::io::{Input, ReportPart, RuntimeCommand, RuntimeEvent};
use dunlin_state::model::{DiskCause, DiskFault};
use rand::RngExt as _;

use super::{Next, SECOND, Simulation};

/// The daemon's cheap probes of its disk and engine are this far apart.
const PROBE_EVERY: u64 = 5 * SECOND;
/// The daemon's synced test writes are this far apart.
const WRITE_EVERY: u64 = 30 * SECOND;
/// A write that has not returned after this long shows a hung disk.
const HUNG_AFTER: u64 = 25 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ailment {
    Disk(DiskCause),
    /// The container engine does not answer.
    Engine,
}

/// What an ailment does to the host's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// They go on serving: they write to files that have their space, or run without their engine.
    Serves,
    /// They run and pass their checks, but no write reaches the disk.
    Silent,
    /// Like `Silent`, but they fail their checks.
    Unready,
    /// They end, and so does each new attempt.
    Dies,
}

#[derive(Debug, Default)]
pub(crate) struct Condition {
    ailment: Option<(Ailment, Symptom)>,
    /// When the daemon's probes notice the latest change.
    pub(crate) noticed_at: u64,
    /// What the daemon of this boot has passed to its engine.
    reported: Option<(u64, Ailment)>,
    /// Answers of the disk and the runtime that wait for the repair.
    held: Vec<Next>,
    /// Orders to stop replicas that wait for the repair. Until then only the end of its lease kills a replica.
    stops: Vec<RuntimeCommand>,
}

impl Condition {
    pub(crate) fn ailment(&self) -> Option<Ailment> {
        self.ailment.map(|(ailment, _)| ailment)
    }

    pub(crate) fn disk(&self) -> Option<DiskCause> {
        match self.ailment()? {
            Ailment::Disk(cause) => Some(cause),
            Ailment::Engine => None,
        }
    }

    pub(super) fn hangs(&self) -> bool {
        self.disk() == Some(DiskCause::Hangs)
    }

    /// Whether the disk hangs, and the daemon does not know it yet.
    pub(super) fn hangs_unnoticed(&self) -> bool {
        self.hangs() && self.reported.is_none()
    }
}

impl Simulation {
    pub(crate) fn afflict(&mut self, host: usize, ailment: Ailment, symptom: Symptom) {
        self.outcome.faults += 1;
        self.note(format!("n{host} has {ailment:?}, replicas: {symptom:?}"));
        let noticed_in = self.rng.random_range(match ailment {
            Ailment::Disk(DiskCause::Fails) => 0..WRITE_EVERY,
            Ailment::Disk(DiskCause::Hangs) => HUNG_AFTER..HUNG_AFTER + WRITE_EVERY,
            Ailment::Disk(DiskCause::Full) | Ailment::Engine => 0..PROBE_EVERY,
        });
        let there = &mut self.hosts[host];
        there.condition.ailment = Some((ailment, symptom));
        there.condition.noticed_at = self.now + noticed_in;
        there.disk.full = match ailment {
            Ailment::Disk(DiskCause::Fails) => true,
            // The daemon frees a reserve for its state, which other writers may take first.
            Ailment::Disk(DiskCause::Full) => self.rng.random_bool(0.5),
            Ailment::Disk(DiskCause::Hangs) | Ailment::Engine => false,
        };
        there.runtime.is_unwritable = symptom != Symptom::Serves;
        self.show_symptom(host);
    }

    pub(crate) fn repair(&mut self, host: usize) {
        let there = &mut self.hosts[host];
        if there.condition.ailment.take().is_none() {
            return;
        }
        there.condition.noticed_at = self.now + self.rng.random_range(0..PROBE_EVERY);
        (there.disk.full, there.runtime.is_unwritable) = (false, false);
        there.runtime.cure();
        let stops = std::mem::take(&mut there.condition.stops);
        for next in std::mem::take(&mut there.condition.held) {
            self.queue.push(self.now, next);
        }
        self.note(format!("n{host} is repaired"));
        for stop in stops {
            self.command_runtime(host, stop);
        }
    }

    /// Called once a second.
    pub(super) fn probe_host(&mut self, host: usize) {
        self.show_symptom(host);
        let there = &mut self.hosts[host];
        let (since, boot) = (there.now(self.now).wall, there.boot);
        let ailment = there.condition.ailment();
        let found = ailment.map(|ailment| (boot, ailment));
        if there.condition.noticed_at > self.now || there.condition.reported == found {
            return;
        }
        there.condition.reported = found;
        let fault = there.condition.disk().map(|cause| DiskFault {
            path: "/var/lib/dunlin".to_owned(),
            has_state: true,
            volumes: Vec::new(),
            cause,
            since,
        });
        let mut runtimes = vec!["process".to_owned()];
        runtimes.extend((ailment != Some(Ailment::Engine)).then(|| "docker".to_owned()));
        let disk_ok = !there.disk.full;
        self.note(format!("n{host} notices {ailment:?}"));
        let input = Input::Host {
            runtimes,
            disk_ok,
            engine: None,
        };
        self.deliver(host, input);
        let faults = ReportPart::Disks(Vec::from_iter(fault));
        self.deliver(host, Input::Report(faults));
    }

    fn show_symptom(&mut self, host: usize) {
        let there = &mut self.hosts[host];
        match there.condition.ailment.map(|(_, symptom)| symptom) {
            None | Some(Symptom::Serves | Symptom::Silent) => {}
            Some(Symptom::Unready) => drop(there.runtime.sicken_one(u64::MAX, &mut self.rng)),
            Some(Symptom::Dies) => {
                while let Some(event) = self.hosts[host].runtime.crash_one(&mut self.rng) {
                    let boot = self.hosts[host].boot;
                    self.queue
                        .push(self.now, Next::Runtime { host, boot, event });
                }
            }
        }
    }

    /// Passes a command to a host's runtime, as far as its disk and engine allow.
    pub(super) fn command_runtime(&mut self, host: usize, command: RuntimeCommand) {
        let there = &mut self.hosts[host];
        let is_stuck = there.condition.hangs();
        let lacks_engine = there.condition.ailment() == Some(Ailment::Engine);
        let fails = there.runtime.is_unwritable && self.rng.random_bool(0.5);
        let answers = match command {
            RuntimeCommand::Start(workload)
                if (is_stuck || lacks_engine || fails) && !there.runtime.is_alive(&workload.id) =>
            {
                let failed = RuntimeEvent::StartFailed {
                    id: workload.id,
                    reason: "the host is broken".to_owned().into(),
                    permanent: self.rng.random_bool(0.5),
                    of_program: false,
                };
                vec![(5_000, failed)]
            }
            RuntimeCommand::Stop { ref id, .. }
                if (is_stuck || lacks_engine) && there.runtime.is_alive(id) =>
            {
                return there.condition.stops.push(command);
            }
            command => there.runtime.command(command, self.now, &mut self.rng),
        };
        let boot = there.boot;
        for (after, event) in answers {
            self.queue
                .push(self.now + after, Next::Runtime { host, boot, event });
        }
    }

    /// Reports a replica that was killed at the end of its lease. On a hung disk it runs no more code, but its process
    /// stays until the disk returns.
    pub(crate) fn report_killed(&mut self, host: usize, event: RuntimeEvent) {
        let there = &mut self.hosts[host];
        let boot = there.boot;
        match there.condition.hangs() {
            true => (there.condition.held).push(Next::Runtime { host, boot, event }),
            false => self.input(host, Input::Runtime(event)),
        }
    }

    /// Keeps back an event that waits for a hung disk, and returns any other.
    pub(super) fn unless_hung(&mut self, next: Next) -> Option<Next> {
        let host = match &next {
            Next::Runtime {
                event: RuntimeEvent::Probed { .. },
                ..
            } => return Some(next),
            Next::Synced { host, .. }
            | Next::Runtime { host, .. }
            | Next::Moves(super::moves::Step::TakeOver { host, .. }) => *host,
            _ => return Some(next),
        };
        let condition = &mut self.hosts[host].condition;
        if !condition.hangs() {
            return Some(next);
        }
        condition.held.push(next);
        None
    }
}
