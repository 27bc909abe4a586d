//! Decides which paths of this host a node looks at, and which services a new content would surprise.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_state::desired::{Desired, Extent};
use dunlin_state::model::{HostLayout, NodeId, ServiceKey, VolumeId};

use super::moves::other_user;
use crate::engine::Engine;

/// What this node has of a folder or file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holding {
    Active,
    /// The data is on its way, or replicas still use a copy that has been superseded.
    Changing,
    /// Another node has the data. A move may have taken it from here, at this time.
    Elsewhere {
        moved_at: Option<u64>,
    },
}

/// `None` unless the volume is a folder or file that a service mounts.
pub fn layout(desired: &Desired, volume: &VolumeId) -> Option<HostLayout> {
    let services = desired
        .services
        .iter()
        .take_while(|_| volume.kind().is_host_volume());
    let near = services
        .filter(|(key, service)| key.namespace() == volume.namespace() && !service.is_ended_run());
    HostLayout::of(volume.name(), near.map(|(_, service)| &*service.spec))
}

/// The node with the active data.
pub fn holder(engine: &Engine, volume: &VolumeId) -> Option<NodeId> {
    Some(engine.cluster().atlas().home(volume)?.0)
}

pub fn holding(engine: &Engine, volume: &VolumeId) -> Holding {
    let (me, atlas) = (engine.me().node, engine.cluster().atlas());
    match atlas.home(volume) {
        Some((node, held)) if node == me && held.given.is_none() => Holding::Active,
        Some((node, held))
            if node != me && held.given.is_none() && engine.volume_users(volume).is_empty() =>
        {
            Holding::Elsewhere {
                moved_at: atlas
                    .held_by(volume, me)
                    .and_then(|held| Some(held.given?.at)),
            }
        }
        Some(_) | None => Holding::Changing,
    }
}

/// The folders and files of this node whose place another copy has taken without a move.
pub fn superseded(engine: &Engine) -> BTreeSet<VolumeId> {
    let own = engine.register(engine.me().node).into_iter();
    let volumes = own
        .flat_map(|own| &own.report.volumes)
        .map(|held| &held.volume);
    let is_superseded = |volume: &&VolumeId| {
        volume.kind().is_host_volume()
            && holding(engine, volume) == Holding::Elsewhere { moved_at: None }
    };
    volumes.filter(is_superseded).cloned().collect()
}

/// A running service on this node that writes to the volume's path without being one of its users. Tools that mount a
/// folder around it, such as file managers, keep no data there.
pub fn foreign_writer<'a>(
    engine: &'a Engine,
    volume: &VolumeId,
    path: &str,
) -> Option<&'a ServiceKey> {
    other_user(engine, path, |key| {
        engine.desired().services.get(key).is_none_or(|service| {
            let writes = service
                .spec
                .own_binds()
                .any(|mount| !mount.read_only && Path::new(&mount.source).starts_with(path));
            !service.running || !writes || volume.is_used_by(key, &service.spec.volumes)
        })
    })
}

/// Whether a user without access to hosts may choose the content of a folder or file.
pub fn is_open_to(desired: &Desired, volume: &VolumeId, extent: Extent) -> bool {
    let mut users = desired
        .services
        .iter()
        .filter(|(key, service)| {
            !service.is_ended_run() && volume.is_used_by(key, &service.spec.volumes)
        })
        .peekable();
    // The first deploy sends a file before a service mounts it. Unlike a folder, it holds no link.
    (users.peek().is_some() || volume.is_managed_file())
        && users.all(|(key, service)| desired.extent(key, &service.spec) <= extent)
}
