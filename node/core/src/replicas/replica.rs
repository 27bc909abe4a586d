//! One slot that this node holds, and its replica: a state machine that waits, starts, runs, becomes ready, exits,
//! restarts with backoff, or stops.
//!
//! [`Stage`] is its state. Events are method calls that get the rest of the node as [`Surroundings`], which also
//! collects the effects. A transition that ends the claim returns that to its caller ([`Next`]), since other replicas
//! wait for the capacity.
//!
//! | module | transitions |
//! |---|---|
//! | [`start`], [`waits`] | from a claim to a running replica, and its prerequisites |
//! | [`checks`], [`ports`] | results of health checks, and changed ports |
//! | [`end`] | a failed start or an exit |
//! | [`decision`], [`stop`] | deciding whether to keep, replace or stop it, and carrying that out |
//! | [`update`], [`trial`], [`surge`] | changing to the next specification, and proving it |
//! | [`defer`], [`reach`] | holding an update back, and undoing one that cuts the node off |
//! | [`provisional`] | a slot that was taken in isolation |
//! | [`resize`], [`limits`], [`usage`] | other limits without a restart, and what it is expected to use |
//! | [`gang`] | starting and ending with the other members of a gang |
//! | [`adopt`], [`engine`], [`moving`] | adoption after a restart, a missing engine, a move from another node |

mod addresses;
mod adopt;
mod boot_order;
mod checks;
mod decision;
mod defer;
mod end;
mod engine;
mod gang;
mod health;
mod limits;
mod moving;
mod outside_stop;
mod pod;
mod ports;
mod provisional;
mod reach;
mod resize;
mod restart;
mod settings;
mod start;
mod stop;
mod surge;
#[cfg(test)]
mod tests;
mod trial;
mod update;
mod usage;
mod waits;

use std::sync::Arc;

use dunlin_state::desired::{Previous, Service, items_of};
use dunlin_state::model::{
    Claim, ItemKey, ItemKind, MAX_HISTORY, Outputs, Phase, PhaseChange, Protocol, Resources, RunId,
    ServiceSpec, SlotId, Trial, VolumeId,
};

use super::surroundings::Surroundings;
use crate::cluster::volumes::files;
use crate::io::{Running, WorkloadId};
use crate::placement::Meter;
use boot_order::BootOrder;
pub(crate) use decision::{done, forbids_update, is_closed, unwanted};
pub(super) use end::{End, cut_words, remove};
use health::{Monitor, Plan};
pub(crate) use settings::runs_again;
pub(super) use start::stop_stray;
pub(super) use stop::REPLACE_SOON_MS;
pub(super) use surge::awaited as awaited_surge;
use update::Successor;

/// The longest message of a claim, in characters.
const MAX_MESSAGE_CHARS: usize = 300;

/// A claim and the local state that the node does not report.
#[derive(Debug)]
pub(crate) struct LocalReplica {
    pub(super) claim: Claim,
    /// The specification of the claim's revision; unknown after a restart that found a replica of
    /// an older one.
    pub(super) spec: Option<Arc<ServiceSpec>>,
    stage: Stage,
    attempt: u32,
    /// Consecutive exits and failed starts.
    failures: u32,
    /// Failed starts in a row that the runtime calls permanent.
    permanent_failures: u32,
    /// Since when the replica's revision has been on trial.
    trial_since: Option<u64>,
    /// When this daemon last saw it prove that revision.
    proven_at: Option<u64>,
    /// The workload that the runtime ends because the container that it has joined has ended.
    detached: Option<WorkloadId>,
    /// Milliseconds for which it must be continuously ready to be proven.
    monitor_ms: u64,
    /// The round of the rollout that its trial is part of.
    round: u32,
    /// Whether it has replaced an earlier revision on this node.
    in_place: bool,
    /// When its revision was first seen running, and for how many milliseconds it had run by then.
    first_run: Option<(u64, u64)>,
    /// Since when it has been continuously ready.
    ready_since: Option<u64>,
    /// Why a health check ended the replica.
    condemned: Option<String>,
    /// Whether it waits because a secret or config is missing.
    waits_for_files: bool,
    /// Whether it waits for the votes that it needs to run.
    waits_for_votes: bool,
    waits_for_volume: bool,
    /// The revision that has been started, and for which the awaited job outputs are therefore known.
    given_to: Option<String>,
    /// Until when its first start waits for job outputs that it could do without.
    outputs_until: Option<u64>,
    boot_order: BootOrder,
    /// Until when it waits for voters to record which data is authoritative.
    confirmation_until: Option<u64>,
    /// Whether the end of its run is recorded in desired state.
    is_recorded: bool,
    /// Whether it is the target of a move and has not served yet.
    moving: bool,
    /// The deadline for a replica that moves here to become ready.
    move_until: Option<u64>,
    /// The next specification, while it is being prepared.
    successor: Option<Successor>,
    /// The leftovers of the last dead attempt: its log, and the container that the next attempt reuses.
    pub(super) residue: Option<WorkloadId>,
    /// Volumes that only the image declares.
    own_volumes: Vec<VolumeId>,
    /// The TCP ports on which it, or the previous attempt, last listened.
    served: Vec<u16>,
    /// Whether the endpoints are only those that the image declares.
    guesses_ports: bool,
    /// A message about the data that it started without, shown while there is no other message.
    left_behind: Option<String>,
    engineless_since: Option<u64>,
    /// Whether it is not running because the engine is down, and may be tried on another node.
    is_stranded: bool,
    /// How often it has changed its addresses after a conflict.
    renumberings: u32,
    /// Since when it waits for the other members of its gang.
    gathers_since: Option<u64>,
    resize: Option<resize::Resize>,
    limits: Option<Box<limits::Follower>>,
    meter: Option<Box<Meter>>,
    deferral: defer::Deferral,
    provisional: provisional::Provisional,
    /// Set while its trial needs contact.
    reach: Option<reach::Reach>,
    /// The last revision that was proven here.
    earlier: Option<Previous>,
}

/// The replica's state, in more detail than its reported [`Phase`].
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// Claimed before a restart; the runtime has not yet reported whether it still runs.
    Recovering,
    /// Claimed before a restart and not running; waits until peers have been heard.
    Parked,
    /// To be started at this instant.
    Waiting {
        at: u64,
    },
    Starting {
        asked: u64,
    },
    Running {
        since: u64,
        health: Monitor,
    },
    /// Running, but out of the routes since `left`. At `until` it is asked to stop, unless it has connections that may
    /// continue.
    Draining {
        since: u64,
        health: Monitor,
        then: Then,
        left: u64,
        until: u64,
    },
    Ended,
    Stopping {
        then: Then,
        asked: u64,
    },
}

/// The action after a stopping replica has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    Release,
    /// Start it again with the specification that is current by then.
    Restart,
    /// It was unhealthy: the restart policy decides what follows.
    Recover,
}

/// The caller's follow-up after a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum Next {
    Nothing,
    /// Release the slot: no replica is running.
    Release,
    /// Decide again whether to keep, replace or stop the replica, and carry that out.
    Review,
}

impl AsRef<Claim> for LocalReplica {
    fn as_ref(&self) -> &Claim {
        &self.claim
    }
}

impl LocalReplica {
    fn of(claim: Claim, spec: Option<Arc<ServiceSpec>>, stage: Stage) -> Self {
        Self {
            claim,
            spec,
            stage,
            attempt: 0,
            failures: 0,
            permanent_failures: 0,
            trial_since: None,
            proven_at: None,
            detached: None,
            monitor_ms: 0,
            round: 0,
            in_place: false,
            first_run: None,
            ready_since: None,
            condemned: None,
            waits_for_files: false,
            waits_for_votes: false,
            waits_for_volume: false,
            given_to: None,
            outputs_until: None,
            boot_order: BootOrder::Over,
            confirmation_until: None,
            is_recorded: false,
            moving: false,
            move_until: None,
            successor: None,
            residue: None,
            own_volumes: Vec::new(),
            served: Vec::new(),
            guesses_ports: false,
            left_behind: None,
            engineless_since: None,
            is_stranded: false,
            renumberings: 0,
            gathers_since: None,
            resize: None,
            limits: None,
            meter: None,
            deferral: defer::Deferral::default(),
            provisional: provisional::Provisional::default(),
            reach: None,
            earlier: None,
        }
    }

    /// A slot that was won just now.
    pub(super) fn new(slot: SlotId, epoch: u64, service: &Service, wall: u64, mono: u64) -> Self {
        let (revision, spec) = service.target(slot.slot);
        let gang = service.gang().map(|gang| gang.restarts);
        let claim = Claim {
            gang,
            ..Claim::won(slot, epoch, revision, spec, wall)
        };
        let stage = Stage::Waiting { at: mono };
        Self {
            monitor_ms: service.monitor_ms(),
            round: service.rollout.round,
            ..Self::of(claim, Some(Arc::clone(spec)), stage)
        }
    }

    /// A claim from before the daemon's restart.
    pub(super) fn recovered(mut claim: Claim, service: Option<&Service>) -> Self {
        let spec = service.and_then(|s| s.spec_of(&claim.revision));
        let attempt = claim.restarts;
        claim.ready = false;
        claim.endpoints.clear();
        let stage = match claim.phase.has_ended() {
            true => Stage::Ended,
            false => Stage::Recovering,
        };
        Self {
            attempt,
            // Retries of a part of a run are counted across restarts of the daemon.
            failures: match RunId::of_service(&claim.slot.service) {
                Some(_) => attempt,
                None => 0,
            },
            monitor_ms: spec.map_or(0, |spec| spec.update.monitor_ms),
            given_to: (claim.phase != Phase::Claimed).then(|| claim.revision.clone()),
            boot_order: BootOrder::Due,
            moving: claim.moved_from.is_some() && claim.phase != Phase::Running,
            ..Self::of(claim, spec.map(Arc::clone), stage)
        }
    }

    /// Its current specification, and the next one if any.
    pub(super) fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let next = self.successor.as_ref().map(|next| &next.spec);
        self.spec.iter().chain(next).map(|spec| &**spec)
    }

    pub(super) fn uses(&self, kind: ItemKind, key: &ItemKey) -> bool {
        let namespace = self.claim.slot.service.namespace();
        let mut items = self
            .specs()
            .flat_map(|spec| items_of(spec, namespace, kind));
        items.any(|named| named == *key)
    }

    /// The volumes that its specification names, and those that its image declares, except those of drivers.
    pub(super) fn volumes(&self) -> impl Iterator<Item = VolumeId> + '_ {
        let specs = self.spec.iter();
        let named = specs.flat_map(|spec| spec.recorded_volumes(&self.claim.slot));
        named.chain(self.own_volumes.iter().cloned())
    }

    /// The volumes that only its image declares.
    pub(super) fn of_image(&self) -> &[VolumeId] {
        &self.own_volumes
    }

    pub(super) fn id(&self) -> WorkloadId {
        WorkloadId {
            slot: self.claim.slot.clone(),
            epoch: self.claim.epoch,
            attempt: self.attempt,
        }
    }

    /// Whether it gets traffic.
    pub(super) fn serves(&self) -> bool {
        self.claim.phase == Phase::Running && self.claim.ready
    }

    /// Whether a process or container of it may exist.
    pub(super) fn may_run(&self) -> bool {
        match self.stage {
            Stage::Recovering
            | Stage::Starting { .. }
            | Stage::Running { .. }
            | Stage::Draining { .. }
            | Stage::Stopping { .. } => true,
            Stage::Parked | Stage::Waiting { .. } | Stage::Ended => false,
        }
    }

    /// Whether its process or container may have the volume open.
    pub(super) fn may_use(&self, volume: &VolumeId) -> bool {
        let writes =
            |spec: &Arc<ServiceSpec>| files::are_written_by(volume, spec, &self.claim.slot);
        self.may_run()
            && (self.volumes().any(|other| other == *volume) || self.spec.iter().any(writes))
    }

    /// Milliseconds from its stop signal until it is killed.
    pub(super) fn stop_grace_ms(&self) -> u64 {
        let grace = self.spec.as_ref().map(|spec| spec.stop_grace_ms());
        grace.unwrap_or(ServiceSpec::DEFAULT_STOP_GRACE_MS)
    }

    /// Whether it runs and has not been asked to stop.
    pub(super) fn is_up(&self) -> bool {
        matches!(self.stage, Stage::Running { .. } | Stage::Draining { .. })
    }

    fn say(&mut self, message: &str) {
        self.claim.message = Some(message.chars().take(MAX_MESSAGE_CHARS).collect());
    }

    /// Switches to the current specification. The replica must not be running.
    fn adopt_spec(&mut self, service: &Service) {
        let (revision, spec) = service.target(self.claim.slot.slot);
        if self.claim.revision != revision {
            if let Some(spec) = self
                .spec
                .clone()
                .filter(|_| self.claim.trial == Trial::Proven)
            {
                self.earlier = Some(Previous {
                    spec,
                    revision: self.claim.revision.clone(),
                });
            }
            self.reach = None;
            self.in_place = true;
            self.claim.updated_at_restart = Some(self.attempt);
            self.claim.trial = Trial::Pending;
            self.trial_since = None;
            self.proven_at = None;
            self.first_run = None;
            self.round = service.rollout.round;
        }
        self.forget_successor();
        self.spec = Some(Arc::clone(spec));
        self.monitor_ms = service.monitor_ms();
        revision.clone_into(&mut self.claim.revision);
        self.claim.resources = spec.reservation;
        self.claim.host_ports = spec.host_ports().collect();
        self.failures = 0;
        self.permanent_failures = 0;
        self.claim.outputs = Outputs::default();
    }

    /// Also reserves the resources that the next specification needs beyond the current one, so that no other slot
    /// takes them during the switch.
    fn reserve_also(&mut self, spec: &ServiceSpec) {
        let (mine, next) = (self.claim.resources, spec.reservation);
        self.claim.resources = Resources {
            cpu_millis: mine.cpu_millis.max(next.cpu_millis),
            memory: mine.memory.max(next.memory),
            disk: mine.disk.max(next.disk),
        };
        for port in spec.host_ports() {
            if !self.claim.host_ports.contains(&port) {
                self.claim.host_ports.push(port);
            }
        }
    }

    /// Marks it as running. Health checks, if there are any, then decide when it is ready.
    fn set_running(&mut self, running: Running, wall: u64, now: u64) {
        let mut endpoints = running.endpoints.iter();
        let has_tcp = endpoints.any(|e| e.protocol == Protocol::Tcp);
        let image = running.image_health.as_ref();
        let plan = Plan::of(self.spec.as_deref(), image, has_tcp);
        let health = Monitor::new(plan, now);
        self.claim.phase = Phase::Running;
        self.claim.ready = health.is_ready();
        self.ready_since = self.claim.ready.then_some(now);
        self.stage = Stage::Running { since: now, health };
        self.claim.endpoints = running.endpoints;
        // Container engines show twelve of their 64 digits, and make a host name of them.
        let short = running
            .workload
            .get(..12)
            .filter(|_| running.workload.len() == 64);
        self.claim.container = short.map(|_| running.workload.as_str().into());
        self.claim.workload = Some(short.unwrap_or(&running.workload).to_owned());
        self.claim.started_at = Some(wall);
        self.claim.message = None;
        self.own_volumes = running.volumes;
        self.guesses_ports = false;
        self.engineless_since = None;
        self.permanent_failures = 0;
        self.condemned = None;
    }

    /// Resets the failure count of a replica that was ready for long enough. Running is not enough: a replica that is
    /// restarted for failing its health check may have run for long without ever being healthy.
    fn forgive(&mut self, now: u64) {
        let policy = self.spec.as_ref().map(|s| s.restart.clone());
        let window = policy.unwrap_or_default().window_ms;
        let since = self.ready_since.take();
        if since.is_some_and(|since| now.saturating_sub(since) >= window) {
            self.failures = 0;
        }
    }

    /// Adds the phase to its history, if it has changed since the last entry.
    pub(super) fn note_step(&mut self, wall: u64) {
        let (phase, ready) = (self.claim.phase, self.claim.ready);
        if self.has_reverted() && self.claim.message.is_none() {
            self.say(reach::WENT_BACK);
        }
        if ready && self.claim.message.is_none() {
            self.claim.message.clone_from(&self.left_behind);
        }
        let last = self.claim.history.last();
        if phase == Phase::Claimed || last.is_some_and(|l| (l.phase, l.ready) == (phase, ready)) {
            return;
        }
        let ended = match phase {
            Phase::BackOff | Phase::CrashLoop | Phase::Completed | Phase::Failed => true,
            Phase::Claimed
            | Phase::Preparing
            | Phase::Starting
            | Phase::Running
            | Phase::Stopping => false,
        };
        let exit = self.claim.last_exit.as_ref().filter(|_| ended);
        if self.claim.history.len() >= MAX_HISTORY {
            self.claim.history.remove(0);
        }
        self.claim.history.push(PhaseChange {
            at: wall,
            phase,
            ready,
            exit: exit.map(|e| e.code),
            oom: exit.is_some_and(|e| e.oom),
        });
    }

    /// Clears what the claim reports about a running replica.
    fn set_dead(&mut self) {
        self.claim.ready = false;
        self.claim.endpoints.clear();
        self.claim.workload = None;
        self.claim.started_at = None;
    }

    /// Ends the claim for good and frees its resources.
    fn set_ended(&mut self, phase: Phase) {
        self.stage = Stage::Ended;
        self.claim.phase = phase;
        self.claim.resources = Resources::ZERO;
        self.claim.host_ports.clear();
        self.claim.addresses.clear();
        self.claim.expected = None;
        self.gathers_since = None;
    }
}
