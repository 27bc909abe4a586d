//! Decides which volumes are saved together, and when their backups are verified.

use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::{Hosts, project_sets};
use crate::data::{is_dispensable, is_per_node, node_name};
use crate::services::backups::asked_policy;
use crate::services::places::needed_volumes;
use dunlin_gossip::membership::Distance;
use dunlin_state::desired::{Command, Desired, Service, revision_of};
use dunlin_state::model::{ProjectKey, ServiceSpec, VolumeKind};
use std::collections::BTreeSet;

use dunlin_state::model::{BackupPolicy, HeldVolume, NodeId, VolumeId};
use dunlin_state::timetable::Timetable;

use crate::data::sets;
use crate::engine::Engine;

/// The volumes of a namespace that are saved with others. A set stays within one namespace, because rights do.
///
/// Volumes that may begin empty join only if they have a schedule. A default backup takes along nothing beyond its limits.
fn joining(engine: &Engine, volume: &VolumeId) -> BTreeSet<VolumeId> {
    let namespace = volume.namespace();
    let is_default = asked_policy(engine.cluster(), engine.desired(), volume).is_none()
        && engine.backup_policy(volume).is_some();
    let is_needed = |other: &VolumeId| {
        if is_default || other.kind() == VolumeKind::Anonymous {
            return !is_default;
        }
        engine.desired().services.iter().any(|(key, service)| {
            let mut mounts = service.spec.volumes.chunks(1);
            mounts.any(|mount| !mount[0].allow_empty && other.is_used_by(key, mount))
        })
    };
    let joins = |other: &VolumeId| {
        other.namespace() == namespace
            && !is_dispensable(engine, other)
            && !is_per_node(engine, other)
            && engine
                .backup_policy(other)
                .map_or_else(|| is_needed(other), |policy| !policy.alone)
    };
    let copies = engine.volumes().into_iter();
    let active = copies.filter(|copy| copy.counts && copy.held.used);
    active.map(|copy| copy.held.volume).filter(joins).collect()
}

fn containing(volume: &VolumeId, sets: Vec<BTreeSet<VolumeId>>) -> BTreeSet<VolumeId> {
    sets.into_iter()
        .find(|set| set.contains(volume))
        .unwrap_or_else(|| BTreeSet::from([volume.clone()]))
}

/// The volumes on a node that are always saved and restored with this one, and the volume itself.
pub fn saved_with(engine: &Engine, node: NodeId, volume: &VolumeId) -> BTreeSet<VolumeId> {
    if is_per_node(engine, volume) {
        let held = engine
            .register(node)
            .into_iter()
            .flat_map(|of| &of.report.volumes)
            .filter(|held| held.used)
            .map(|held| &held.volume);
        let joins = |other: &&VolumeId| {
            other.namespace() == volume.namespace()
                && other.kind() != VolumeKind::Anonymous
                && is_per_node(engine, other)
                && engine
                    .backup_policy(other)
                    .is_none_or(|policy| !policy.alone)
        };
        return containing(
            volume,
            sets(engine.desired(), &held.filter(joins).cloned().collect()),
        );
    }
    let mut hosts = engine.cluster().atlas().hosts(&joining(engine, volume));
    containing(
        volume,
        sets(engine.desired(), &hosts.remove(&node).unwrap_or_default()),
    )
}

/// The volumes of a project that are saved in one pause.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProjectSet {
    pub hosts: Hosts,
    /// Why further volumes of the project cannot take part.
    pub left_out: Vec<String>,
}

impl ProjectSet {
    /// The set of a volume of this node.
    pub fn of(engine: &Engine, volume: &VolumeId) -> Self {
        if is_per_node(engine, volume) {
            return Self {
                hosts: Hosts::from([(
                    engine.me().node,
                    saved_with(engine, engine.me().node, volume),
                )]),
                left_out: Vec::new(),
            };
        }
        let all = project_sets(engine.desired(), &joining(engine, volume), |_| true);
        let (mut hosts, mut left_out) = (
            engine.cluster().atlas().hosts(&containing(volume, all)),
            Vec::new(),
        );
        hosts.retain(|node, volumes| {
            let why = match engine
                .register(*node)
                .filter(|_| engine.health(*node) == NodeHealth::Alive)
            {
                _ if volumes.contains(volume) => return true,
                None => "does not answer",
                Some(_) if engine.distance(*node) == Some(Distance::Metered) => {
                    "is behind a metered link"
                }
                Some(_) => return true,
            };
            left_out.extend(
                volumes.iter().map(|volume| {
                    format!("{volume} is on {}, which {why}", node_name(engine, *node))
                }),
            );
            false
        });
        Self { hosts, left_out }
    }

    pub fn volumes(&self) -> Vec<VolumeId> {
        self.hosts.values().flatten().cloned().collect()
    }
}

/// The projects that ask for a backup before these commands take effect.
pub fn updated_projects(desired: &Desired, commands: &[Command]) -> BTreeSet<ProjectKey> {
    let asking = commands.iter().filter_map(|command| match command {
        Command::Deploy { service, spec, .. }
            if spec.policy.backup_before_update
                && desired
                    .services
                    .get(service)
                    .is_none_or(|known| is_updated(known, spec)) =>
        {
            ProjectKey::of(service, spec.policy.project.as_deref())
        }
        _ => None,
    });
    // The hooks of a chart run first. A second backup would have what they have migrated.
    let has_begun = commands.iter().filter_map(|command| match command {
        Command::RunsOn { service } => {
            let policy = &desired.services.get(service)?.spec.policy;
            ProjectKey::of(service, policy.project.as_deref())
                .filter(|_| policy.hook.is_some() && policy.backup_before_update)
        }
        _ => None,
    });
    let has_begun = BTreeSet::from_iter(has_begun);
    asking
        .filter(|project| !has_begun.contains(project))
        .collect()
}

fn is_updated(known: &Service, spec: &ServiceSpec) -> bool {
    // A restart is no update, and a file does not repeat the earlier ones.
    let revision = revision_of(&ServiceSpec {
        restarts: known.spec.restarts,
        ..spec.clone()
    });
    // The stored revision does not cover what has changed in place.
    let whole = ServiceSpec {
        original: None,
        ..ServiceSpec::clone(&known.spec)
    };
    known.revision != revision && revision_of(&whole) != revision
}

/// The volumes with data without which a project's services do not start.
pub fn volumes_of(engine: &Engine, project: &ProjectKey) -> BTreeSet<VolumeId> {
    let services = engine
        .desired()
        .services
        .iter()
        .filter(|(key, service)| project.has(key, &service.spec));
    let needed = services.flat_map(|(key, service)| needed_volumes(engine.cluster(), key, service));
    needed
        .filter(|volume| {
            volume.namespace() == project.namespace
                && engine
                    .cluster()
                    .atlas()
                    .home(volume)
                    .is_some_and(|(_, held)| held.used)
        })
        .collect()
}

/// The volumes of this node whose newest backup has to be verified now.
pub fn due_verifications(engine: &Engine, wall: u64) -> Vec<VolumeId> {
    let copies = engine.volumes().into_iter();
    let own = copies
        .filter(|copy| copy.node == engine.me().node && copy.counts && copy.held.backup.is_some());
    let due = own.filter(|copy| {
        engine
            .backup_policy(&copy.held.volume)
            .is_some_and(|policy| is_due(&copy.held, &policy, wall))
    });
    due.map(|copy| copy.held.volume).collect()
}

fn is_due(held: &HeldVolume, policy: &BackupPolicy, wall: u64) -> bool {
    let done = held.backup.as_ref().and_then(|mark| mark.verified.as_ref());
    let times = policy
        .verify
        .schedule
        .as_ref()
        .and_then(|schedule| Timetable::of(schedule).ok());
    let last = times.and_then(|times| times.last_until(wall));
    last > Some(done.map_or(held.since, |done| done.at))
}
