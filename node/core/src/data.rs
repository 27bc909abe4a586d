//! Decisions about volumes that the daemon and the simulator carry out. They read an engine and have no effects.
//!
//! Each `now` is in milliseconds of the caller's monotonic clock.

pub mod adoption;
pub mod backups;
pub mod basis;
pub mod create;
pub mod defaults;
pub mod drain;
pub mod drivers;
pub mod ending;
mod error;
pub mod history;
pub mod leftovers;
pub mod moves;
pub mod older;
pub mod paths;
pub mod pauses;
pub mod project;
pub mod promote;
pub mod protection;
pub mod refresh;
pub mod remove;
pub mod rollback;
pub mod switch;

use std::collections::BTreeSet;

use dunlin_state::model::{Failover, NodeId, ServiceKey, StandbyCopy, VolumeId};

use crate::cluster::volumes::copied;
pub use crate::cluster::volumes::sets;
use crate::cluster::voters;
use crate::engine::Engine;
pub use error::VolumeError;

/// The volumes and the files of bind mounts that are active on a node.
pub fn active_on(engine: &Engine, node: NodeId) -> BTreeSet<VolumeId> {
    let copies = engine.data().into_iter();
    let active = copies.filter(|copy| copy.node == node && copy.counts);
    active.map(|copy| copy.held.volume).collect()
}

fn standby_on<'a>(engine: &'a Engine, node: NodeId, volume: &VolumeId) -> Option<&'a StandbyCopy> {
    crate::cluster::volumes::copies::standby_on(engine.cluster(), node, volume)
}

pub fn node_name(engine: &Engine, node: NodeId) -> String {
    let name = engine
        .register(node)
        .map(|register| register.report.name.as_str());
    name.or_else(|| engine.cluster().atlas().name(node))
        .map_or_else(|| node.short(), str::to_owned)
}

/// The name of a volume in messages.
pub fn shown(engine: &Engine, volume: &VolumeId) -> String {
    crate::cluster::volumes::names::shown(engine.desired(), engine.cluster().atlas(), volume)
}

/// Replaces the stored names of folders and files in a message with those of [`shown`].
pub fn with_short_names(engine: &Engine, mut message: String) -> String {
    VolumeId::rename_in(&mut message, |volume| shown(engine, volume));
    message
}

pub fn has_standby(engine: &Engine, volume: &VolumeId) -> bool {
    let setting = copied::setting(engine.cluster(), engine.desired(), volume);
    setting.is_some_and(|(_, set)| set.copies > 0)
}

/// Whether a key asks for standby copies of the volume, and not only the default.
pub fn asks_for_standby(engine: &Engine, volume: &VolumeId) -> bool {
    let setting = copied::asked_setting(engine.cluster(), engine.desired(), volume);
    setting.is_some_and(|(_, set)| set.copies > 0)
}

/// Whether a volume is anonymous, and is not copied or saved with its project.
pub fn is_dispensable(engine: &Engine, volume: &VolumeId) -> bool {
    crate::cluster::volumes::is_dispensable(engine.cluster(), engine.desired(), volume)
}

/// A volume of a node that is alive or was shut down, which would fail over to an older copy if the node were removed.
pub fn failing_over_from(engine: &Engine, node: NodeId) -> Option<VolumeId> {
    let mut volumes = active_on(engine, node).into_iter();
    let is_auto = |volume: &VolumeId| {
        copied::asked_setting(engine.cluster(), engine.desired(), volume)
            .is_some_and(|(_, set)| set.failover == Failover::Auto)
    };
    volumes.find(is_auto).filter(|_| {
        engine.health(node).holds_claims()
            || engine
                .roster()
                .get(&node)
                .is_some_and(|entry| entry.host.stopping)
    })
}

/// The data that the cluster would lose with a node. The data of a global service belongs to its node.
pub fn lost_with(engine: &Engine, node: NodeId) -> impl Iterator<Item = VolumeId> {
    let (desired, copies) = (engine.desired(), engine.volumes().into_iter());
    copies
        .filter(move |copy| copy.node == node && copy.counts && copy.held.used)
        .filter(|copy| !copy.held.is_scratch())
        .map(|copy| copy.held.volume)
        .filter(move |volume| {
            !crate::services::backups::is_of_global(desired, volume)
                && drivers::check(desired, volume).is_ok()
        })
}

/// One of [these](lost_with) if the node is up, so that the volume could still move.
pub fn leaving_with(engine: &Engine, node: NodeId) -> Option<VolumeId> {
    lost_with(engine, node)
        .next()
        .filter(|_| engine.health(node).holds_claims())
}

/// A running strict singleton that has its majority only with this node's vote. Without a majority it stops, and can
/// replace no voter.
pub fn needing_vote_of(engine: &Engine, node: NodeId) -> Option<&ServiceKey> {
    let (cluster, desired) = (engine.cluster(), engine.desired());
    let votes = |voter: &&NodeId| {
        engine.health(**voter).holds_claims() && !voters::is_gone(**voter, cluster, desired)
    };
    desired.services.iter().find_map(|(key, service)| {
        let all = &service.spec.policy.voters;
        let voting = Vec::from_iter(all.iter().filter(votes).copied());
        (service.running && voting.contains(&node) && voting.len() == all.len() / 2 + 1)
            .then_some(key)
    })
}

/// Whether a global service uses the volume, and has written different data to it on several nodes.
pub fn is_per_node(engine: &Engine, volume: &VolumeId) -> bool {
    let may_have_others =
        engine.is_leaf() || engine.cluster().atlas().kept_on(volume).nth(1).is_some();
    may_have_others && crate::services::backups::is_of_global(engine.desired(), volume)
}

/// The copies that this node treats as active in backups: its own of a global service's volume, else the one that counts.
pub fn active_copies(engine: &Engine) -> impl Iterator<Item = crate::engine::VolumeCopy> {
    let (me, atlas) = (engine.me().node, engine.cluster().atlas());
    engine.volumes().into_iter().filter(move |copy| {
        match atlas.held_by(&copy.held.volume, me).is_some()
            && is_per_node(engine, &copy.held.volume)
        {
            true => copy.node == me,
            false => copy.counts,
        }
    })
}
