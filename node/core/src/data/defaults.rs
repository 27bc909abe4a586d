//! The daemon's part in protecting data by default: which volumes it watches and measures, which automatic targets it
//! creates and removes, and what it saves before an update.

use std::collections::BTreeSet;

use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{Cause, HeldVolume, NodeId, ProjectKey, SlotId, VolumeId};

use super::node_name;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::roster::is_roaming;
use crate::cluster::volumes::{self, defaults};
use crate::cluster::voters::is_gone;
use crate::engine::Engine;
use crate::services::backups::{FIRST_BACKUP_MS, automatic};
use crate::services::places::{anonymous_data, needed_volumes};

/// An anonymous volume on this node that becomes data with its first write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unwritten {
    pub volume: VolumeId,
    /// When a move has brought it, in milliseconds since the Unix epoch. What it had then was no data.
    pub arrived: Option<u64>,
}

pub fn unwritten(engine: &Engine) -> Vec<Unwritten> {
    let cluster = engine.cluster();
    let own = cluster.register(cluster.me()).into_iter();
    let held = own.flat_map(|own| &own.report.volumes);
    let watched = held.filter(|held| is_watched(engine, held)).map(|held| {
        let lineage = held.lineage.as_ref();
        let moved = lineage.filter(|line| line.cause == Cause::Move);
        Unwritten {
            volume: held.volume.clone(),
            arrived: moved.map(|line| line.since),
        }
    });
    watched.collect()
}

/// Whether a copy of an anonymous volume becomes data with its first write.
pub fn is_watched(engine: &Engine, held: &HeldVolume) -> bool {
    if !held.used || !held.is_scratch() || held.given.is_some() {
        return false;
    }
    let Some(SlotId { service: key, .. }) = volumes::owner(&held.volume) else {
        return false;
    };
    engine.desired().services.get(&key).is_some_and(|service| {
        let spec = &service.spec;
        // A service with data keeps it in the slots that it gets later.
        let mut data = anonymous_data(engine.cluster(), &key, service);
        let is_single = service.replicas <= 1 && spec.autoscale.is_none();
        spec.keeps_anonymous(&held.volume)
            && (is_single && !spec.policy.began_with_several || data.next().is_some())
    })
}

/// An active volume of this node whose size decides on its default copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Measurable {
    pub volume: VolumeId,
    pub has_size: bool,
}

pub fn measured(engine: &Engine) -> Vec<Measurable> {
    let cluster = engine.cluster();
    let own = cluster.register(cluster.me());
    if own.is_none_or(|own| own.report.volumes.is_empty()) {
        return Vec::new();
    }
    let is_here = |volume: &VolumeId| {
        let home = cluster.atlas().home(volume);
        home.is_some_and(|(home, held)| home == cluster.me() && held.used)
    };
    let all = defaults::all(cluster, engine.desired()).into_iter();
    let with_size = all.filter(is_here).map(|volume| {
        let has_size = defaults::size(cluster, &volume).is_some();
        Measurable { volume, has_size }
    });
    with_size.collect()
}

/// Whether the role and the place of this node let it take default copies of another.
pub fn may_take_copies(engine: &Engine) -> bool {
    let cluster = engine.cluster();
    let Some(own) = cluster.register(cluster.me()) else {
        return false;
    };
    let has_peer = cluster.peers().any(|(node, _)| node != own.node);
    let desired = engine.desired();
    has_peer
        && (own.report.is_leaf()
            || defaults::is_admin(desired, own.node) && !is_roaming(desired, own.node, &own.report))
}

/// The free bytes of a disk beyond a fifth of it, as a report has them. Each report is gossiped, so the number is coarse,
/// and grows only when the room has grown much.
pub fn room(size: u64, free: u64, reported: Option<u64>) -> u64 {
    /// More than the largest default copy.
    const MOST: u64 = 16 << 30;
    let spare = free.saturating_sub(size / 5).min(2 * MOST);
    let step = spare
        .checked_ilog2()
        .map_or(0, |log| 1 << log.saturating_sub(2));
    let rounded = (spare - spare.checked_rem(step).unwrap_or(0)).min(MOST);
    let stays = |old: &u64| *old <= rounded && spare < old + old / 2;
    reported.filter(stays).unwrap_or(rounded)
}

/// Whether this node should create an automatic target on its own disk, since a backup is about to need one.
pub fn lacks_target(engine: &Engine, wall: u64) -> bool {
    let cluster = engine.cluster();
    let desired = engine.desired();
    let is_old = |volume: &VolumeId| {
        let home = cluster.atlas().home(volume);
        home.is_some_and(|(_, held)| {
            held.backup.is_some() || held.since.saturating_add(FIRST_BACKUP_MS) <= wall
        })
    };
    let is_for_me =
        |volume: &VolumeId| automatic::new_host_for(cluster, desired, volume) == Some(cluster.me());
    may_take_copies(engine)
        && !desired.trust.settings.refuses_backups()
        && desired.trust.settings.backups().is_none()
        && (defaults::all(cluster, desired).iter()).any(|one| is_old(one) && is_for_me(one))
}

/// The automatic targets whose hosts are no members any more, if this node may remove them.
pub fn abandoned_targets(engine: &Engine) -> Vec<String> {
    let cluster = engine.cluster();
    let desired = engine.desired();
    let all = automatic::all(desired).filter(|_| defaults::is_admin(desired, cluster.me()));
    let gone = all.filter(|(_, host)| is_gone(*host, cluster, desired));
    gone.map(|(name, _)| name.to_owned()).collect()
}

/// The projects in which these commands give a protected service with data another image.
pub fn with_new_images(engine: &Engine, commands: &[Command]) -> BTreeSet<ProjectKey> {
    let updated = commands.iter().filter_map(|command| {
        let Command::Deploy { service, spec, .. } = command else {
            return None;
        };
        let known = engine.desired().services.get(service)?;
        let mut needed = needed_volumes(engine.cluster(), service, known);
        let has_data = needed.any(|volume| {
            let home = engine.cluster().atlas().home(&volume);
            home.is_some_and(|(_, held)| held.used)
                && defaults::user(engine.cluster(), engine.desired(), &volume).is_some()
        });
        let is_updated = known.spec.image != spec.image && known.spec.job.is_none();
        let is_protected = known.spec.is_protected() && spec.policy.protects != Some(false);
        (is_updated && is_protected && has_data)
            .then(|| ProjectKey::of(service, spec.policy.project.as_deref()))?
    });
    updated.collect()
}

/// Where a volume is saved before an update for which no key has asked for a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shelter {
    Target(String),
    /// This host needs an automatic target first.
    Host(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unsheltered {
    #[error("the file calls it disposable")]
    Disposable,
    #[error("its project has more than 10 GiB")]
    TooLarge,
    #[error("{0}, which has it, does not answer")]
    Away(String),
    #[error("there is no backup target, and no other host can take one")]
    NoTarget,
}

pub fn shelter(engine: &Engine, volume: &VolumeId) -> Result<Shelter, Unsheltered> {
    let cluster = engine.cluster();
    let desired = engine.desired();
    let user = defaults::user(cluster, desired, volume).ok_or(Unsheltered::Disposable)?;
    let (home, _) = cluster.atlas().home(volume).ok_or(Unsheltered::NoTarget)?;
    if cluster.health(home) != NodeHealth::Alive {
        return Err(Unsheltered::Away(node_name(engine, home)));
    }
    if defaults::is_too_large(cluster, desired, user, volume) {
        return Err(Unsheltered::TooLarge);
    }
    let named = engine.backup_policy(volume).and_then(|policy| policy.to);
    let known =
        named.or_else(|| automatic::target_for(cluster, desired, volume).map(str::to_owned));
    let new = || automatic::new_host_for(cluster, desired, volume).map(Shelter::Host);
    known
        .map(Shelter::Target)
        .or_else(new)
        .ok_or(Unsheltered::NoTarget)
}

/// The commands that give the defaults to the services from before them, in one namespace or in all.
pub fn protect(desired: &Desired, namespace: Option<&str>) -> Vec<Command> {
    let old = desired.services.iter().filter(|(key, service)| {
        namespace.is_none_or(|only| only == key.namespace())
            && service.spec.policy.protects.is_none()
            && service.jobs.run.is_none()
            && !key.is_instance()
    });
    let commands = old.map(|(key, service)| {
        let mut spec = Box::new(service.spec.as_ref().clone());
        spec.policy.protects = Some(true);
        Command::Deploy {
            service: key.clone(),
            spec,
            replicas: None,
        }
    });
    commands.collect()
}

#[cfg(test)]
mod tests {
    use super::room;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_reported_room_is_never_more_than_there_is_and_seldom_changes() {
        assert_eq!(room(100 * GIB, 20 * GIB, None), 0);
        assert_eq!(room(100 * GIB, 19 * GIB, Some(GIB)), 0);
        assert_eq!(room(100 * GIB, 90 * GIB, None), 16 * GIB);
        assert!(room(100 * GIB, 32 * GIB + 5, None) > 10 * GIB);
        let mut reported = None;
        let mut changes = 0;
        for step in 0..1_000 {
            // It hovers around a value at which the rounding changes.
            let free = 24 * GIB - (1 << 20) + step % 2 * (2 << 20);
            let now = room(100 * GIB, free, reported);
            assert!(now <= free - 20 * GIB);
            changes += u32::from(reported.replace(now) != Some(now));
        }
        assert_eq!(changes, 1);
    }
}
