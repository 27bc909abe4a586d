//! Checks that no volume has two writers, and that no replica continues with writes missing from its data, unless its
//! host reports the loss or a user accepted it. Also checks that no refresh destroys writes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::io::Workload;
use dunlin_state::model::VolumeId;

use crate::runtime::{Data, Writer, Writes};
use crate::workload::Variety;
use crate::world::{SECOND, Simulation};

/// A host must report missing writes within this time after it starts a replica.
const SAID_WITHIN: u64 = SECOND / 10;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// Lost writes that users have been informed of, by volume.
    known: BTreeMap<VolumeId, Writes>,
    /// Losses that hosts have not reported yet, with the time at which each began.
    unsaid: Vec<(usize, VolumeId, u64)>,
    /// Volumes that a user has given up on a lost host. That host may be alive and may write until it learns of the
    /// decision.
    given_up: BTreeSet<(usize, VolumeId)>,
}

/// Writes to a volume that other hosts have and this host lacks, excluding losses that users know of.
fn missing(world: &Simulation, host: usize, volume: &VolumeId) -> Writes {
    let own = world.hosts[host].runtime.data(volume);
    let others = world.hosts.iter().filter(|other| other.index != host);
    let others = others.filter_map(|other| other.runtime.data(volume));
    let known = world.watch.losses.known.get(volume);
    let has = |writes: Option<&Writes>, writer, until| {
        let has_until = writes.and_then(|writes| writes.get(writer)).copied();
        has_until >= Some(until)
    };
    let written = others.flat_map(|data| &data.writes);
    let missing = written.filter(|(writer, until)| {
        !has(own.map(|data| &data.writes), writer, **until) && !has(known, writer, **until)
    });
    missing.map(|(writer, until)| (*writer, *until)).collect()
}

pub(crate) fn lacks(data: Option<&Data>, (writer, until): (&Writer, &u64)) -> bool {
    data.and_then(|data| data.writes.get(writer)) < Some(until)
}

/// I12: a refresh replaces no writes that its sender lacks, unless another node's disk has them. A clone and its
/// original are one node, so neither vouches for the other.
pub(crate) fn refresh_loses_nothing(
    world: &mut Simulation,
    (from, to): (usize, usize),
    volume: &VolumeId,
) {
    let sender = &world.hosts[from];
    let Some(replaced) = world.standby.data(to, volume) else {
        return;
    };
    let mut remaining = Vec::from_iter(sender.runtime.data(volume));
    for host in &world.hosts {
        if host.index != from && host.id == sender.id {
            continue;
        }
        let kept = host.disk.kept.iter();
        let kept = kept.filter(|(record, _)| record.volume == *volume);
        remaining.extend(kept.map(|(_, data)| data));
        remaining.extend(host.runtime.data(volume));
        let copy = world.standby.data(host.index, volume);
        remaining.extend(copy.filter(|_| host.index != to));
    }
    let mut writes = replaced.writes.iter();
    if writes.any(|write| remaining.iter().all(|data| lacks(Some(data), write))) {
        world.violation(format!(
            "I12: n{from} overwrites the last copy of writes to {volume}, on n{to}"
        ));
    }
}

pub(crate) fn start_has_all_writes(world: &mut Simulation, host: usize, workload: &Workload) {
    if world.ops.variety != Variety::Standby {
        return;
    }
    let mounts = workload.spec.volumes.iter();
    for volume in mounts.filter_map(|mount| mount.pinning(&workload.id.slot)) {
        if !missing(world, host, &volume).is_empty() {
            let now = world.now;
            world.watch.losses.unsaid.push((host, volume, now));
        }
    }
}

/// Records a loss if this event text reports one.
pub(crate) fn note_losses(world: &mut Simulation, host: usize, text: &str) {
    let Some((_, rest)) = text.split_once("continues with a copy of volume ") else {
        return;
    };
    let name = rest.split(' ').next().unwrap_or_default();
    if let Ok(volume) = name.parse() {
        note_loss(world, host, &volume);
    }
}

/// Adds these writes to the losses that users know of.
fn learn(known: &mut BTreeMap<VolumeId, Writes>, volume: &VolumeId, writes: &Writes) {
    let known = known.entry(volume.clone()).or_default();
    for (writer, until) in writes {
        let before = known.entry(*writer).or_default();
        *before = (*before).max(*until);
    }
}

/// Records that users know which writes this host's copy of the volume lacks.
fn note_loss(world: &mut Simulation, host: usize, volume: &VolumeId) {
    let missing = missing(world, host, volume);
    let losses = &mut world.watch.losses;
    learn(&mut losses.known, volume, &missing);
    losses
        .unsaid
        .retain(|(at, unsaid, _)| (*at, unsaid) != (host, volume));
}

/// Records that a user has promoted this host's copy, and accepts the loss of later writes on other hosts.
pub(crate) fn accept_loss(world: &mut Simulation, host: usize, volume: &VolumeId) {
    note_loss(world, host, volume);
    let others = world.hosts.iter().map(|other| other.index);
    let others = others.filter(|other| *other != host);
    let given_up = others.map(|other| (other, volume.clone()));
    world.watch.losses.given_up.extend(given_up);
}

/// Records the current writes and checks how many hosts write to each volume.
pub(super) fn writers(world: &mut Simulation) {
    if world.ops.variety != Variety::Standby {
        return;
    }
    let now = world.now;
    let mut writers: BTreeMap<VolumeId, Vec<usize>> = BTreeMap::new();
    for host in &mut world.hosts {
        let written = host.runtime.write(now);
        let losses = &mut world.watch.losses;
        losses.given_up.retain(|(at, volume)| {
            if *at != host.index {
                return true;
            }
            if let Some(data) = host.runtime.data(volume) {
                learn(&mut losses.known, volume, &data.writes);
            }
            let (id, engine) = (host.id, host.engine.as_ref());
            let knows = engine.is_some_and(|engine| {
                let mut copies = engine.volumes().into_iter();
                !copies.any(|copy| copy.node == id && copy.counts && copy.held.volume == *volume)
            });
            !knows || host.runtime.uses(volume)
        });
        for volume in written {
            // The replicas of one host may share a volume that is no slot's own.
            let is_shared = volume.replica().is_none();
            let hosts = writers.entry(volume).or_default();
            if !(is_shared && hosts.contains(&host.index)) {
                hosts.push(host.index);
            }
        }
    }
    let mut broken = Vec::new();
    for (volume, hosts) in writers.into_iter().filter(|(_, hosts)| hosts.len() > 1) {
        broken.push(format!("I9: {hosts:?} write to {volume}"));
    }
    let unsaid = &mut world.watch.losses.unsaid;
    unsaid.retain(|(host, volume, since)| {
        let late = since + SAID_WITHIN < now;
        if late {
            broken.push(format!(
                "n{host} goes on with {volume} without all that was written to it, and does not say so"
            ));
        }
        !late
    });
    broken.into_iter().for_each(|what| world.violation(what));
}
