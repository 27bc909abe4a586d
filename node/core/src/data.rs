//! Decisions about volumes that the daemon and the simulator carry out. They read an engine and have no effects.
//!
//! Each `now` is in milliseconds of the caller's monotonic clock.

pub mod backups;
pub mod create;
pub mod drain;
mod error;
pub mod moves;
pub mod promote;
pub mod refresh;

use std::collections::BTreeSet;

use dunlin_state::model::{NodeId, StandbyCopy, VolumeId};

use crate::engine::Engine;
pub use error::VolumeError;

/// The volumes and the files of bind mounts that are active on a node.
pub fn active_on(engine: &Engine, node: NodeId) -> BTreeSet<VolumeId> {
    let copies = engine.data().into_iter();
    let active = copies.filter(|copy| copy.node == node && copy.counts);
    active.map(|copy| copy.held.volume).collect()
}

fn standby_on<'a>(engine: &'a Engine, node: NodeId, volume: &VolumeId) -> Option<&'a StandbyCopy> {
    let copies = &engine.register(node)?.report.copies;
    copies.iter().find(|copy| copy.volume == *volume)
}

fn node_name(engine: &Engine, node: NodeId) -> String {
    let register = engine.register(node);
    register.map_or_else(|| node.short(), |register| register.report.name.clone())
}
