//! The virtual runtime of one host: workloads that start slowly, crash, and outlive the daemon.

mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use dunlin_core::io::{
    Adopted, Obstacle, Probe, Running, RuntimeCommand, RuntimeEvent, SidecarProbe, Workload,
    WorkloadId,
};
use dunlin_state::model::{
    BadOutputs, Endpoint, HostPort, Outputs, Segment, ServiceSpec, Slot, SlotId, VolumeId,
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use self::volumes::pinning;
pub use self::volumes::{Data, Writer, Writes};

/// Images with this prefix do not exist anywhere.
pub const MISSING_IMAGE: &str = "missing/";

/// Images with this prefix run and pass every command check, but accept no connections.
pub const DEAF_IMAGE: &str = "deaf/";

/// How slow and unreliable the simulated runtimes are.
#[derive(Debug, Clone, Copy)]
pub struct Temper {
    /// Longest start in microseconds.
    pub start_max: u64,
    /// Share of starts that fetch an image first, for up to five seconds.
    pub pulls: f64,
    /// Share of starts that fail with a transient error.
    pub fails: f64,
    /// Share of responses that are lost.
    pub lost: f64,
}

impl Temper {
    pub const CALM: Self = Self {
        start_max: 60_000,
        pulls: 0.0,
        fails: 0.0,
        lost: 0.0,
    };
    pub const MOODY: Self = Self {
        start_max: 800_000,
        pulls: 0.3,
        fails: 0.1,
        lost: 0.05,
    };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// With code 0, and with outputs if it is a part of a job.
    Well,
    /// With code 1.
    Failed,
    /// With code 0, and with malformed outputs if it is a part of a job.
    Babbling,
}

/// The true state of a workload, which may differ from the daemon's view.
#[derive(Debug, Clone)]
struct Process {
    revision: String,
    endpoints: Vec<Endpoint>,
    host_ports: Vec<HostPort>,
    addresses: Vec<(Segment, Ipv4Addr)>,
    /// When the runtime reports its start.
    started_at: u64,
    /// When its port accepts connections.
    answers_at: u64,
    /// Whether it never accepts connections.
    deaf: bool,
    exited: Option<i32>,
    was_stopped: bool,
    /// The outputs that the workload wrote before it exited.
    outputs: Result<Outputs, BadOutputs>,
    /// Whether the runtime reports the workload's outputs.
    reports_outputs: bool,
    /// When its lease ends, if it has one.
    dies_at: Option<u64>,
    /// The volumes that the workload writes to continuously.
    volumes: Vec<VolumeId>,
    /// Whether its specification has a health check that notices failures.
    checked: bool,
    /// Until this time the workload runs but does not respond.
    unwell_until: u64,
}

impl Process {
    fn answers(&self, now: u64) -> bool {
        self.is_well(now) && !self.deaf
    }

    /// Whether a health command in the workload would succeed.
    fn is_well(&self, now: u64) -> bool {
        self.exited.is_none() && self.answers_at <= now && self.unwell_until <= now
    }
}

#[derive(Debug)]
pub struct Runtime {
    temper: Temper,
    host: usize,
    processes: BTreeMap<WorkloadId, Process>,
    /// The slots and revisions that were prepared ahead of their start. This survives every fault.
    prepared: BTreeSet<(SlotId, String)>,
    /// The volumes that have been written to.
    pub(crate) volumes: BTreeMap<VolumeId, Data>,
    /// How much faster than true time this host's clock runs, in thousandths.
    drift: i64,
    /// Whether commands in its workloads fail, as the test of a held lock does.
    pub(crate) is_busy: bool,
    /// Whether the writes of its workloads fail or hang.
    pub(crate) is_unwritable: bool,
}

/// True microseconds that pass while a clock that is fast by `drift` thousandths counts `ms` milliseconds.
pub fn lasts(ms: u64, drift: i64) -> u64 {
    ms.saturating_mul(1_000_000)
        .div_ceil(1_000_u64.saturating_add_signed(drift))
}

impl Runtime {
    pub fn new(host: usize, temper: Temper) -> Self {
        Self {
            temper,
            host,
            processes: BTreeMap::new(),
            prepared: BTreeSet::new(),
            volumes: BTreeMap::new(),
            drift: 0,
            is_busy: false,
            is_unwritable: false,
        }
    }

    pub fn set_drift(&mut self, drift: i64) {
        self.drift = drift;
    }

    pub fn set_temper(&mut self, temper: Temper) {
        self.temper = temper;
    }

    /// Handles a command. Returns the responses, each with its delay in microseconds.
    pub fn command(
        &mut self,
        command: RuntimeCommand,
        now: u64,
        rng: &mut ChaCha8Rng,
    ) -> Vec<(u64, RuntimeEvent)> {
        let mut answers = match command {
            RuntimeCommand::Adopt => vec![(2_000, RuntimeEvent::Adopted(self.adopted()))],
            RuntimeCommand::Prepare(workload) => self.prepare(*workload, rng),
            RuntimeCommand::Start(workload) => self.start(*workload, now, rng),
            RuntimeCommand::Stop { id, .. } => self.stop(id, now, rng),
            RuntimeCommand::Expect { .. } | RuntimeCommand::Refresh { .. } => Vec::new(),
            RuntimeCommand::Resize { id, revision, .. } => vec![(1_000, self.resize(id, revision))],
            RuntimeCommand::Extend { id, lease_ms } => {
                if let Some(process) = self.processes.get_mut(&id) {
                    let is_limited = lease_ms < u64::MAX;
                    process.dies_at = is_limited.then(|| now + lasts(lease_ms, self.drift));
                }
                Vec::new()
            }
            RuntimeCommand::Remove { id } => {
                self.processes.remove(&id);
                Vec::new()
            }
            RuntimeCommand::Probe(order) => {
                let delay = rng.random_range(200..3_000);
                let id = order.id;
                let process = self.processes.get(&id.workload);
                let at = now + delay;
                let well = process.is_some_and(|p| match order.probe {
                    Probe::Sidecar(_, SidecarProbe::Restart) => p.exited.is_none(),
                    Probe::Exec(_) | Probe::Sidecar(..) => p.is_well(at) && !self.is_busy,
                    Probe::Tcp(_) | Probe::Http { .. } => p.answers(at),
                });
                // An unhealthy workload refuses the probe or lets it time out.
                let is_watch = matches!(order.probe, Probe::Sidecar(_, SidecarProbe::Watch));
                let hangs = !well && !is_watch && rng.random_bool(0.5);

                let delay = if hangs || (well && is_watch) {
                    order.timeout_ms * 1_000
                } else {
                    delay
                };
                let result = if well { Ok(()) } else { Err("refused".into()) };
                vec![(delay, RuntimeEvent::Probed { id, result })]
            }
        };
        answers.retain(|(_, answer)| {
            let lost = rng.random_bool(self.temper.lost);
            // Listing the running workloads is a local call, so it can be late but is never lost.
            !lost || matches!(answer, RuntimeEvent::Adopted(_))
        });
        answers
    }

    fn resize(&mut self, id: WorkloadId, revision: String) -> RuntimeEvent {
        let process = self
            .processes
            .get_mut(&id)
            .ok_or_else(|| "it is gone".to_owned());
        let result = process.map(|process| process.revision.clone_from(&revision));
        RuntimeEvent::Resized {
            id,
            revision,
            result,
        }
    }

    pub fn crash_one(&mut self, rng: &mut ChaCha8Rng) -> Option<RuntimeEvent> {
        let alive: Vec<WorkloadId> = self
            .processes
            .iter()
            .filter(|(_, p)| p.exited.is_none())
            .map(|(i, _)| i.clone())
            .collect();
        if alive.is_empty() {
            return None;
        }
        let id = alive[rng.random_range(0..alive.len())].clone();
        if let Some(process) = self.processes.get_mut(&id) {
            process.exited = Some(1);
        }
        Some(RuntimeEvent::Exited {
            id,
            code: 1,
            oom: false,
            last_words: Vec::new(),
            outputs: Ok(Outputs::default()),
        })
    }

    /// Kills workloads with expired leases, as a supervisor does even when the daemon is dead.
    pub fn end_leases(&mut self, now: u64) -> Vec<RuntimeEvent> {
        let over = self.processes.iter_mut().filter(|(_, p)| {
            let due = p.dies_at.is_some_and(|at| at <= now);
            due && p.exited.is_none()
        });
        let events = over.map(|(id, process)| {
            process.exited = Some(137);
            RuntimeEvent::Exited {
                id: id.clone(),
                code: 137,
                oom: false,
                last_words: Vec::new(),
                outputs: Ok(Outputs::default()),
            }
        });
        events.collect()
    }

    /// Lets a workload finish its work. Returns `None` if it has already ended.
    pub fn end(&mut self, id: &WorkloadId, end: End) -> Option<RuntimeEvent> {
        let process = self.processes.get_mut(id).filter(|p| p.exited.is_none())?;
        let code = match end {
            End::Well | End::Babbling => 0,
            End::Failed => 1,
        };
        process.exited = Some(code);
        process.outputs = match end {
            End::Well if process.reports_outputs => Ok(words(id)),
            End::Babbling if process.reports_outputs => Outputs::parse(b"no pair"),
            End::Well | End::Failed | End::Babbling => Ok(Outputs::default()),
        };
        Some(RuntimeEvent::Exited {
            id: id.clone(),
            code,
            oom: false,
            last_words: Vec::new(),
            outputs: process.outputs.clone(),
        })
    }

    /// Makes a workload with a health check unresponsive for a while, without ending it.
    pub fn sicken_one(&mut self, until: u64, rng: &mut ChaCha8Rng) -> Option<SlotId> {
        let mut checked: Vec<(&WorkloadId, &mut Process)> = self
            .processes
            .iter_mut()
            .filter(|(_, p)| p.exited.is_none() && p.checked)
            .collect();
        if checked.is_empty() {
            return None;
        }
        let index = rng.random_range(0..checked.len());
        let (id, process) = &mut checked[index];
        process.unwell_until = until.max(process.unwell_until);
        Some(id.slot.clone())
    }

    /// Makes every workload answer again.
    pub fn cure(&mut self) {
        self.processes.values_mut().for_each(|p| p.unwell_until = 0);
    }

    /// Whether this attempt was unhealthy after that time, so that its health checks may still act on that.
    pub fn was_unwell_since(&self, id: &WorkloadId, since: u64) -> bool {
        self.processes
            .get(id)
            .is_some_and(|p| p.unwell_until > since)
    }

    pub fn power_loss(&mut self) {
        self.processes.clear();
    }

    pub fn is_alive(&self, id: &WorkloadId) -> bool {
        self.processes.get(id).is_some_and(|p| p.exited.is_none())
    }

    pub fn running(&self) -> impl Iterator<Item = &SlotId> {
        self.processes
            .iter()
            .filter(|(_, p)| p.exited.is_none())
            .map(|(id, _)| &id.slot)
    }

    pub fn addresses(&self) -> impl Iterator<Item = (&SlotId, &(Segment, Ipv4Addr))> {
        let alive = self.processes.iter().filter(|(_, p)| p.exited.is_none());
        alive.flat_map(|(id, p)| p.addresses.iter().map(|address| (&id.slot, address)))
    }

    /// The slots that may be writing now. Excludes replicas with expired leases, which are being killed.
    pub fn writing(&self, now: u64) -> impl Iterator<Item = &SlotId> {
        let alive = self.processes.iter().filter(|(_, p)| p.exited.is_none());
        let writing = alive.filter(move |(_, p)| p.dies_at.is_none_or(|at| at > now));
        writing.map(|(id, _)| &id.slot)
    }

    pub fn alive(&self, now: u64) -> impl Iterator<Item = &WorkloadId> {
        let alive = self.processes.iter();
        alive
            .filter(move |(_, p)| p.exited.is_none() && p.started_at <= now)
            .map(|(id, _)| id)
    }

    pub fn answering(&self, now: u64) -> impl Iterator<Item = (&WorkloadId, &str)> {
        self.processes
            .iter()
            .filter(move |(_, p)| p.answers(now))
            .map(|(id, p)| (id, p.revision.as_str()))
    }

    pub fn answering_since(&self, slot: &SlotId, now: u64) -> Option<u64> {
        self.processes
            .iter()
            .filter(|(id, p)| id.slot == *slot && p.answers(now))
            .map(|(_, p)| p.answers_at.max(p.unwell_until))
            .min()
    }

    /// The host ports that workloads of other slots use.
    pub fn host_ports(&self, except: &WorkloadId) -> Vec<HostPort> {
        let others = self.processes.iter();
        let others = others.filter(|(id, p)| id.slot != except.slot && p.exited.is_none());
        others.flat_map(|(_, p)| p.host_ports.clone()).collect()
    }

    fn adopted(&self) -> Vec<Adopted> {
        self.processes
            .iter()
            .map(|(id, process)| Adopted {
                running: running(id, process),
                revision: process.revision.clone(),
                exited: process.exited.map(|code| (code, false)),
                was_stopped: process.was_stopped,
                outputs: process.outputs.clone(),
            })
            .collect()
    }

    /// Whether the slot's container for this revision was prepared here.
    pub fn is_prepared(&self, slot: &SlotId, revision: &str) -> bool {
        self.prepared.contains(&(slot.clone(), revision.to_owned()))
    }

    /// The revision of the attempt before this one, if that was under the same claim.
    pub fn revision_before(&self, id: &WorkloadId) -> Option<&str> {
        let first = WorkloadId {
            attempt: 0,
            ..id.clone()
        };
        let earlier = self.processes.range(first..id.clone());
        earlier.last().map(|(_, process)| process.revision.as_str())
    }

    fn prepare(&mut self, workload: Workload, rng: &mut ChaCha8Rng) -> Vec<(u64, RuntimeEvent)> {
        let (id, revision) = (workload.id, workload.revision);
        let mut delay = rng.random_range(1_000..20_000);
        let mut answers = Vec::new();
        if rng.random_bool(self.temper.pulls) {
            answers.push((500, RuntimeEvent::Preparing(id.clone())));
            delay += rng.random_range(100_000..5_000_000);
        }
        let result = if workload.spec.image.starts_with(MISSING_IMAGE) {
            let reason = format!("no image '{}'", workload.spec.image);
            Err((reason, true))
        } else if rng.random_bool(self.temper.fails) {
            Err(("the engine is busy".to_owned(), false))
        } else {
            self.prepared.insert((id.slot.clone(), revision.clone()));
            Ok(())
        };
        let result = result.map_err(|(reason, permanent)| Obstacle { reason, permanent });
        let prepared = RuntimeEvent::Prepared {
            id,
            revision,
            result,
        };
        answers.push((delay, prepared));
        answers
    }

    fn start(
        &mut self,
        workload: Workload,
        now: u64,
        rng: &mut ChaCha8Rng,
    ) -> Vec<(u64, RuntimeEvent)> {
        let id = workload.id;
        if let Some(process) = self.processes.get(&id) {
            // The daemon retried because the first response was lost.
            let answer = match process.exited {
                None => RuntimeEvent::Started(running(&id, process)),
                Some(code) => RuntimeEvent::Exited {
                    id,
                    code,
                    oom: false,
                    last_words: Vec::new(),
                    outputs: process.outputs.clone(),
                },
            };
            return vec![(1_000, answer)];
        }
        let mut delay = rng.random_range(5_000..=self.temper.start_max);
        let mut answers = Vec::new();
        let is_prepared = self.is_prepared(&id.slot, &workload.revision);
        if rng.random_bool(self.temper.pulls) && !is_prepared {
            answers.push((1_000, RuntimeEvent::Preparing(id.clone())));
            delay += rng.random_range(100_000..5_000_000);
        }
        if workload.spec.image.starts_with(MISSING_IMAGE) {
            let reason = format!("no image '{}'", workload.spec.image);
            answers.push((
                delay,
                RuntimeEvent::StartFailed {
                    id,
                    reason: reason.into(),
                    permanent: true,
                    of_program: false,
                },
            ));
            return answers;
        }
        if rng.random_bool(self.temper.fails) {
            let reason = "the engine is busy".to_owned();
            answers.push((
                delay,
                RuntimeEvent::StartFailed {
                    id,
                    reason: reason.into(),
                    permanent: false,
                    of_program: false,
                },
            ));
            return answers;
        }
        self.begin_volumes(&workload.spec, &id.slot, now);
        let addresses = workload.addresses.into_iter();
        let process = Process {
            revision: workload.revision,
            endpoints: self.endpoints(&workload.spec),
            host_ports: workload.spec.host_ports().collect(),
            addresses: addresses.map(|own| (own.segment, own.ip)).collect(),
            started_at: now + delay,
            answers_at: now + delay + rng.random_range(1_000..100_000),
            deaf: workload.spec.image.starts_with(DEAF_IMAGE),
            exited: None,
            was_stopped: false,
            outputs: Ok(Outputs::default()),
            reports_outputs: workload.reports_outputs,
            dies_at: workload.lease_ms.map(|ms| now + lasts(ms, self.drift)),
            volumes: pinning(&workload.spec, &id.slot),
            checked: workload.spec.health.is_some() || workload.spec.readiness.is_some(),
            unwell_until: 0,
        };
        answers.push((delay, RuntimeEvent::Started(running(&id, &process))));
        self.processes.insert(id, process);
        answers
    }

    fn stop(&mut self, id: WorkloadId, now: u64, rng: &mut ChaCha8Rng) -> Vec<(u64, RuntimeEvent)> {
        let delay = rng.random_range(1_000..300_000);
        match self.processes.get_mut(&id) {
            Some(process) => {
                // The runtime serialises operations on the same workload.
                let delay = delay + process.started_at.saturating_sub(now);
                process.was_stopped |= process.exited.is_none();
                let code = *process.exited.get_or_insert(143);
                vec![(
                    delay,
                    RuntimeEvent::Exited {
                        id,
                        code,
                        oom: false,
                        last_words: Vec::new(),
                        outputs: process.outputs.clone(),
                    },
                )]
            }
            None => vec![(1_000, RuntimeEvent::Lost(id))],
        }
    }

    fn endpoints(&self, spec: &ServiceSpec) -> Vec<Endpoint> {
        let ip = super::node::address(self.host).ip();
        spec.ports
            .iter()
            .map(|port| Endpoint {
                target: port.target,
                protocol: port.protocol,
                address: (ip, port.published.unwrap_or(port.target)).into(),
                more: 0,
            })
            .collect()
    }
}

/// The outputs of an attempt: its identity, under a name of its own and under a name that all parts share.
pub(super) fn words(id: &WorkloadId) -> Outputs {
    let mut outputs = Outputs::default();
    let attempt = format!("{} {} {}", id.slot, id.epoch, id.attempt);
    let own = match id.slot.slot {
        Slot::Replica(index) => format!("PART_{index}"),
        Slot::Node(_) => "PART".to_owned(),
    };
    for name in [own.as_str(), "LAST"] {
        // Two short lines are always within bounds.
        let _set = outputs.set(name, &attempt);
    }
    outputs
}

fn running(id: &WorkloadId, process: &Process) -> Running {
    Running {
        id: id.clone(),
        workload: format!("{}-{}-{}", id.slot, id.epoch, id.attempt),
        endpoints: process.endpoints.clone(),
        image_health: None,
        volumes: Vec::new(),
        exposes: Vec::new(),
        addresses: Some(process.addresses.clone()),
    }
}
