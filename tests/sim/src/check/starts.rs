//! Checks that each replica start was necessary and allowed.

use dunlin_core::io::{Workload, WorkloadId};
use dunlin_gossip::membership::MemberState;
use dunlin_state::model::{Availability, SlotId};

use super::moves;
use crate::world::{SECOND, Simulation};

/// Every reachable node knows of a replica that has responded for this long.
const KNOWN: u64 = 3 * SECOND;
/// Every reachable node considers a daemon alive once it has run for this long.
const BELIEVED: u64 = 10 * SECOND;

/// A replica must not start while the slot responds elsewhere, and needs a newer fencing epoch.
pub(crate) fn start_is_needed(world: &mut Simulation, host: usize, id: &WorkloadId) {
    let broken = if let Some(holder) = holder(world, host, id)
        && !moves::is_moved_from(world, host, holder, id)
    {
        world.outcome.moved += 1;
        let strict = world.watch.nothing_may_move || world.is_calm();
        strict.then(|| {
            format!(
                "n{host} starts {} epoch {}, which answers on n{holder}",
                id.slot, id.epoch
            )
        })
    } else {
        None
    };
    broken.into_iter().for_each(|b| world.violation(b));
    let started = world.watch.started.entry(id.slot.clone()).or_default();
    started.insert(host);
    fencing(world, host, id);
    on_closed(world, host, id);
}

/// Finds another host with a live daemon that has long held and served the slot and is not handing it over. A host that
/// returns with a newer claim may still restart the slot, because the newer claim must win.
fn holder(world: &Simulation, except: usize, id: &WorkloadId) -> Option<usize> {
    let slot = &id.slot;
    let long = |since: u64, age: u64| since.saturating_add(age) <= world.now;
    let started = world.watch.started.get(slot)?;
    let mut hosts = started.iter().map(|index| &world.hosts[*index]);
    let holder = hosts.find(|h| {
        let Some(engine) = &h.engine else {
            return false;
        };
        let claims = engine.register(h.id).into_iter();
        let keeps = claims
            .flat_map(|r| &r.report.claims)
            .filter(|c| c.slot == *slot && !c.leaving && c.ready)
            .any(|c| id.attempt == 0 || c.epoch > id.epoch);
        let since = h.runtime.answering_since(slot, world.now);
        let known = since.is_some_and(|since| long(since, KNOWN));
        let for_good = !was_given_up(world, h.index, slot);
        h.index != except && keeps && known && for_good && long(h.started_at, BELIEVED)
    })?;
    Some(holder.index)
}

/// Whether a host recently wanted to hand over a slot. Other nodes may have acted on that.
pub(super) fn was_given_up(world: &Simulation, host: usize, slot: &SlotId) -> bool {
    let until = world.watch.given_up.get(&(host, slot.clone()));
    until.is_some_and(|until| until.saturating_add(KNOWN) > world.now)
}

/// A slot's newer holder must have a higher epoch, provided that the cluster could know the old one.
fn fencing(world: &mut Simulation, host: usize, id: &WorkloadId) {
    let now = world.now;
    let before = world.watch.epochs.get(&id.slot).copied();
    if let Some((epoch, holder, since)) = before
        && world.watch.epochs_are_kept
        && holder != host
        && since + KNOWN <= now
        && id.epoch <= epoch
        && id.attempt == 0
        && world.is_calm()
    {
        world.violation(format!(
            "n{host} starts {} with epoch {}, and n{holder} had {epoch}",
            id.slot, id.epoch
        ));
    }
    if before.is_none_or(|(epoch, holder, _)| id.epoch > epoch && holder != host) {
        let entry = (id.epoch, host, now);
        world.watch.epochs.insert(id.slot.clone(), entry);
    }
}

/// Forgets the epoch of a released slot. The next holder may restart the count if no node remembers it.
pub(crate) fn forget_epoch(world: &mut Simulation, id: &WorkloadId) {
    world.watch.epochs.remove(&id.slot);
}

/// A drained or cordoned node starts no new replicas.
fn on_closed(world: &mut Simulation, host: usize, id: &WorkloadId) {
    let h = &world.hosts[host];
    let engine = h.engine.as_ref();
    let intent = engine.and_then(|engine| engine.desired().nodes.get(&h.id));
    let how = match intent.map(|intent| intent.availability).unwrap_or_default() {
        Availability::Active => return,
        Availability::Cordoned => "cordoned",
        Availability::Drained => "drained",
    };
    if id.attempt == 0 {
        world.violation(format!("n{host} is {how} and starts {}", id.slot));
    }
}

/// A host removes only the remains of a dead attempt, never a running one.
pub(crate) fn removal_is_harmless(world: &mut Simulation, host: usize, id: &WorkloadId) {
    if world.hosts[host].runtime.is_alive(id) {
        world.violation(format!(
            "n{host} removes {} epoch {} #{} while it runs",
            id.slot, id.epoch, id.attempt
        ));
    }
}

/// Counts running daemons that this host has marked down although it can reach them.
pub(crate) fn false_downs(world: &mut Simulation, host: usize) {
    let Some(engine) = &world.hosts[host].engine else {
        return;
    };
    let mut wrongly = Vec::new();
    for member in engine.members() {
        let Some(other) = world.host_of(member.id.node) else {
            continue;
        };
        let fine = world.hosts[other].is_up()
            && world.hosts[other].started_at + BELIEVED <= world.now
            && world.network.connects(host, other);
        let down = member.state == MemberState::Down;
        if down && fine {
            wrongly.push(other);
        } else {
            world.watch.downed.remove(&(host, other));
        }
    }
    for other in wrongly {
        if world.watch.downed.insert((host, other)) {
            world.outcome.false_downs += 1;
            world.note(format!("n{host} believes n{other} down, which lives"));
        }
    }
}

/// An update with a missing image must stop nothing, so the new revision must be prepared before it replaces the old
/// one. The check is skipped if the old revision is no longer known, since that could not have kept running.
pub(crate) fn start_is_prepared(world: &mut Simulation, host: usize, workload: &Workload) {
    let (id, runtime) = (&workload.id, &world.hosts[host].runtime);
    let engine = world.hosts[host].engine.as_ref();
    let service = engine.and_then(|e| e.desired().services.get(&id.slot.service));
    let before = runtime.revision_before(id);
    let before = before.filter(|before| service.is_some_and(|s| s.spec_of(before).is_some()));
    let changes = before.is_some_and(|before| before != workload.revision);
    if changes && !runtime.is_prepared(&id.slot, &workload.revision) {
        let slot = &id.slot;
        world.violation(format!(
            "update: n{host} has stopped {slot} before its next image was there"
        ));
    }
}

/// Maximum starts of one slot on one host within [`STORM`]. A replica that dies at once is restarted after 0.5 s, 1 s,
/// 2 s and 4 s, and its revision may change meanwhile.
const STORM_STARTS: usize = 12;

/// Period in which starts are counted, in microseconds.
const STORM: u64 = 10 * SECOND;

/// No replica is restarted in rapid succession, however it fails.
pub(crate) fn no_restart_storm(world: &mut Simulation, host: usize, id: &WorkloadId) {
    let now = world.now;
    let starts = world
        .watch
        .starts
        .entry((host, id.slot.clone()))
        .or_default();
    starts.push_back(now);
    while starts.front().is_some_and(|at| at + STORM < now) {
        starts.pop_front();
    }
    if starts.len() > STORM_STARTS {
        let count = starts.len();
        let slot = &id.slot;
        world.violation(format!(
            "storm: n{host} has started {slot} {count} times in 10 s"
        ));
    }
}
