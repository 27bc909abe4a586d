//! The invariants, checked while the cluster runs and after it has settled.
//!
//! Most checks compare the nodes' reports and actions with the ground truth, which only the simulator knows: which
//! hosts are up, and which replicas run and respond. [`starts`] checks replica starts, [`times`] checks deadlines, and
//! [`rest`] lists the problems that remain when the cluster should have settled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_core::io::WorkloadId;
use dunlin_state::model::{
    Availability, HostPort, NodeId, NodeRegister, Phase, Preempted, Resources, Slot, SlotId,
    Version, prevails,
};

use super::world::{SECOND, Simulation};

mod addresses;
mod evacuation;
mod evenness;
mod hooks;
mod isolation;
mod jobs;
mod moves;
mod order;
mod placed;
mod projects;
mod quotas;
mod ranks;
mod rest;
mod returns;
mod rollouts;
mod scales;
mod starts;
mod strict;
mod times;
mod volumes;
mod writes;

pub(super) use evacuation::{all_slots_answer, drain_is_allowed, promotion_loses_least};
pub(super) use hooks::start_is_in_turn;
pub(super) use jobs::{ended, start_has_its_outputs, start_is_no_repetition};
pub(super) use moves::move_is_worth_it;
pub(super) use order::start_is_in_order;
pub(super) use placed::start_is_allowed;
pub(super) use projects::projects;
pub(super) use quotas::{QuotaChange, quota_after, quota_before};
pub(super) use rest::at_rest;
pub(super) use returns::{RETURNS_WITHIN, Uptime, is_well};
pub(super) use rollouts::{rollouts, start_is_within_reach};
pub(super) use scales::scales;
pub(super) use starts::{
    false_downs, forget_epoch, no_restart_storm, removal_is_harmless, start_is_needed,
    start_is_prepared,
};
pub(super) use strict::start_is_the_only_one;
pub(super) use times::{forget_crash, forget_lost, observe, watch_crash};
pub(super) use volumes::{start_has_its_data, start_writes_alone};
pub(super) use writes::{
    accept_loss, lacks, note_losses, refresh_loses_nothing, start_has_all_writes,
};

/// Microseconds after its recovery in which a replica may still be stopped as unhealthy, because a failed probe can be
/// in flight that long.
const ILLNESS_IS_NOTICED: u64 = SECOND;

/// Text by which to recognise a daemon's report of a port conflict.
pub(super) const PORT_CLASH: &str = "publish the same port";

/// The checker's state: pending deadlines, and the assumptions that hold in this run.
#[derive(Debug, Default)]
pub struct Watch {
    /// Crashed nodes that some node still considers alive, with the time of the crash.
    crashed: BTreeMap<NodeId, u64>,
    /// Slots lost in a crash, with the time of the crash or the last time that no node had capacity for them.
    pub(crate) lost: BTreeMap<SlotId, u64>,
    /// Routes to unresponsive replicas, keyed by the routing host, with the time they became stale.
    stale: BTreeMap<(usize, SlotId, NodeId), u64>,
    /// Pairs of live hosts where the first has marked the second down.
    downed: BTreeSet<(usize, usize)>,
    /// The newest start of each slot: its epoch, host and time.
    epochs: BTreeMap<SlotId, (u64, usize, u64)>,
    starts: BTreeMap<(usize, SlotId), VecDeque<u64>>,
    /// The last checked version of each host's own register.
    judged: BTreeMap<usize, (u64, Version)>,
    /// When each host last wanted to hand over a slot. Other nodes may already have acted on that.
    given_up: BTreeMap<(usize, SlotId), u64>,
    /// The hosts on which each slot was ever started. It cannot be running elsewhere.
    started: BTreeMap<SlotId, BTreeSet<usize>>,
    /// Job slots that really succeeded, and how often.
    succeeded: BTreeMap<SlotId, u32>,
    /// The host and workload that started each part of an at-most-once job.
    begun: BTreeMap<SlotId, (usize, WorkloadId)>,
    /// Outputs of job parts that ended successfully.
    outputs: BTreeSet<String>,
    proven: BTreeSet<(SlotId, String)>,
    readied: BTreeSet<dunlin_state::model::ServiceKey>,
    /// Slot, epoch and host of every award.
    awards: BTreeSet<(SlotId, u64, usize)>,
    /// Daemons that have reported a port conflict between two services.
    pub(super) clashes_reported: BTreeSet<(usize, u64)>,
    /// Whether some node always retains the claims, so that epochs never restart.
    pub(super) epochs_are_kept: bool,
    /// Whether moving a replica is a violation, because no host fails.
    pub(super) nothing_may_move: bool,
    /// Whether packets arrive and daemons do not stall, so that updates reach all nodes quickly.
    pub(super) fair: bool,
    /// Whether a node may get a second replica of a service only when all other nodes have one. This holds when nothing
    /// dies and every replica fits everywhere.
    pub(super) spreads: bool,
    /// The preemptions that hosts have announced.
    preempted: BTreeSet<(usize, Preempted)>,
    /// When other replicas were last preempted for a slot.
    driven: BTreeMap<SlotId, u64>,
    /// The state at the time of each request that a quota limits.
    quotas: quotas::Asked,
    moves: moves::Moves,
    losses: writes::Losses,
    cuts: BTreeMap<usize, isolation::Cut>,
    /// Services that once had all their replicas, with their scale then.
    whole: BTreeMap<dunlin_state::model::ServiceKey, u32>,
    /// The autoscaling decisions that hosts have published and acted on.
    scaled: BTreeMap<(usize, dunlin_state::model::ServiceKey), scales::Last>,
    /// How often each autoscaled service was rescaled although nothing else changed.
    rescaled: BTreeMap<dunlin_state::model::ServiceKey, u32>,
    /// Whether load and nodes stay as they are.
    pub(super) steady: bool,
    /// Whether further faults strike during a failover.
    pub(super) worst_case: bool,
    /// Whether updates are the only thing that happens.
    pub(super) gentle: bool,
    /// Whether nothing dies either, so that no replica may stop before its replacement responds.
    pub(super) no_gaps: bool,
}

impl Simulation {
    /// Whether updates reach all nodes within moments.
    pub(super) fn is_calm(&self) -> bool {
        self.watch.fair
    }
}

/// I5 and I9: a strict singleton never runs twice, and two hosts never write to one volume.
pub(super) fn single_writers(world: &mut Simulation) {
    strict::singletons(world);
    writes::writers(world);
}

/// I4: a node's reservations fit into its capacity.
pub(super) fn capacity(world: &mut Simulation, host: usize) {
    let h = &world.hosts[host];
    let Some(register) = h.engine.as_ref().and_then(|e| e.register(h.id)) else {
        return;
    };
    if world.watch.judged.get(&host) == Some(&(h.boot, register.version)) {
        return;
    }
    world.watch.judged.insert(host, (h.boot, register.version));
    let report = &register.report;
    order::note_ready(&mut world.watch.readied, report);
    hooks::note_proven(&mut world.watch.proven, report);
    let sum = report
        .claims
        .iter()
        .fold(Resources::ZERO, |sum, c| sum.plus(c.resources));
    let mut ports: BTreeSet<HostPort> = BTreeSet::new();
    let twice = report
        .claims
        .iter()
        .flat_map(|c| &c.host_ports)
        .find(|p| !ports.insert(**p));
    let slots: BTreeSet<&SlotId> = report.claims.iter().map(|c| &c.slot).collect();
    let leaving: Vec<(SlotId, bool)> = report
        .claims
        .iter()
        .map(|c| (c.slot.clone(), c.leaving))
        .collect();
    let mut broken = Vec::new();
    if !sum.fits_in(report.capacity) {
        broken.push(format!(
            "I4: n{host} has promised {sum:?} of {:?}",
            report.capacity
        ));
    }
    if let Some(port) = twice {
        broken.push(format!("I4: n{host} has promised port {} twice", port.port));
    }
    if slots.len() != report.claims.len() {
        broken.push(format!("n{host} claims a slot twice"));
    }
    broken.into_iter().for_each(|b| world.violation(b));
    give_up(world, host, leaving);
    ranks::preemptions(world, host);
}

/// Records when a host last wanted to hand over a slot.
fn give_up(world: &mut Simulation, host: usize, leaving: Vec<(SlotId, bool)>) {
    let now = world.now;
    for (slot, leaves) in leaving {
        let key = (host, slot);
        if leaves {
            world.watch.given_up.insert(key, u64::MAX);
        } else if world.watch.given_up.get(&key) == Some(&u64::MAX) {
            world.watch.given_up.insert(key, now);
        }
    }
}

/// Checks replicas that leave the routes. A node withdraws a replica before stopping it, for the same reasons, so the
/// decision is checked at the withdrawal.
pub(super) fn withdrawals(world: &mut Simulation, host: usize, before: Option<&Arc<NodeRegister>>) {
    let Some(before) = before else { return };
    let h = &world.hosts[host];
    let Some(after) = h.engine.as_ref().and_then(|e| e.register(h.id)) else {
        return;
    };
    let drains = |slot: &SlotId, epoch| {
        let mut claims = after.report.claims.iter();
        claims
            .any(|c| c.slot == *slot && c.epoch == epoch && c.phase == Phase::Stopping && !c.ready)
    };
    let served = before.report.claims.iter();
    let withdrawn: Vec<WorkloadId> = served
        .filter(|c| c.ready && c.phase == Phase::Running && drains(&c.slot, c.epoch))
        .map(|c| WorkloadId {
            slot: c.slot.clone(),
            epoch: c.epoch,
            attempt: c.restarts,
        })
        .collect();
    for id in withdrawn {
        stop_is_justified(world, host, &id, Some(before));
    }
}

/// I2: a running replica is stopped for a reason that the node can show.
pub(super) fn stop_is_justified(
    world: &mut Simulation,
    host: usize,
    id: &WorkloadId,
    before: Option<&Arc<NodeRegister>>,
) {
    let was_serving = before.is_some_and(|register| {
        register.report.claims.iter().any(|c| {
            c.slot == id.slot && c.epoch == id.epoch && c.ready && c.phase == Phase::Running
        })
    });
    let truly_answers = world.hosts[host]
        .runtime
        .answering(world.now)
        .any(|(w, _)| w == id);
    let reason = reason(world, host, id, before);
    if reason != Reason::Beaten {
        forget_epoch(world, id);
    }
    let recently = world.now.saturating_sub(ILLNESS_IS_NOTICED);
    let was_unwell = world.hosts[host].runtime.was_unwell_since(id, recently);
    if !was_serving || !truly_answers || was_unwell {
        return;
    }
    match reason {
        Reason::None if isolation::may_stop(world, host, &id.slot) => {}
        Reason::None if addresses::is_contested(&world.hosts[host], &id.slot) => {}
        Reason::None if world.moves_data(host, &id.slot) => {}
        Reason::None if volumes::is_superseded(&world.hosts[host], &id.slot) => {}
        Reason::None if volumes::is_reverted(world, host) => {}
        Reason::None => world.violation(format!(
            "I2: n{host} stops {} epoch {} for no reason",
            id.slot, id.epoch
        )),
        Reason::Beaten if world.watch.no_gaps && !answers_elsewhere(world, host, &id.slot) => {
            world.violation(format!(
                "I2: n{host} stops {} epoch {} before another answers",
                id.slot, id.epoch
            ));
        }
        Reason::Beaten | Reason::Spec => {}
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    None,
    Spec,
    /// Another replica of the slot is running and ready.
    Beaten,
}

fn answers_elsewhere(world: &Simulation, host: usize, slot: &SlotId) -> bool {
    let mut others = world.hosts.iter().filter(|h| h.index != host && h.is_up());
    others.any(|h| h.runtime.answering_since(slot, world.now).is_some())
}

fn reason(
    world: &Simulation,
    host: usize,
    id: &WorkloadId,
    before: Option<&Arc<NodeRegister>>,
) -> Reason {
    let h = &world.hosts[host];
    let (Some(engine), Some(before)) = (h.engine.as_ref(), before) else {
        return Reason::Spec;
    };
    let desired = engine.desired();
    let Some(service) = desired.services.get(&id.slot.service) else {
        return Reason::Spec;
    };
    if service.jobs.run.is_some() {
        // The run, or this part of it, has ended. The job checks cover that case.
        return Reason::Spec;
    }
    let drained = desired
        .nodes
        .get(&h.id)
        .is_some_and(|n| n.availability == Availability::Drained);
    let wanted = match id.slot.slot {
        Slot::Replica(index) => index < service.wanted_replicas(),
        Slot::Node(node) => node == h.id && service.running && !drained,
    };
    let Some(own) = before.report.claims.iter().find(|c| c.slot == id.slot) else {
        return Reason::Spec;
    };
    // An update that a canary or a pause holds back does not justify a stop.
    let outdated = (!service.rollout.paused || service.rollout.reverted.contains(&id.slot.slot))
        && !service.allows(id.slot.slot, &own.revision);
    if !wanted || outdated {
        return Reason::Spec;
    }
    // Of two hosts, the one with a sole writer goes on without votes.
    let has_voters = world.hosts.iter().filter(|host| !host.is_absent).count() > 2;
    if service.spec.policy.is_strict() || service.is_sole_writer() && has_voters {
        // Whether the node had the lease votes is not visible from outside.
        return Reason::Spec;
    }
    let now = engine.register(h.id).unwrap_or(before);
    if [before, now]
        .iter()
        .any(|r| ranks::is_preempted(&r.report, desired, &id.slot))
    {
        return Reason::Spec;
    }
    let beaten = engine.observed().filter(|r| r.node != h.id).any(|r| {
        r.report.claims.iter().any(|c| {
            c.slot == id.slot
                && c.ready
                && c.phase == Phase::Running
                && (drained || own.leaving || prevails((&r.node, c), (&h.id, own)))
        })
    });
    if beaten { Reason::Beaten } else { Reason::None }
}
