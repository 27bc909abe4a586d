//! Rediscovers the volumes on this disk after their list was lost.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dunlin_core::io::Recovered;
use dunlin_runtime::VolumeRoot;
use dunlin_state::model::{HeldVolume, MAX_VOLUMES, VolumeId};

use crate::daemon::clock::wall_millis;

/// Adds the directories below `volumes/` to a new volume list. `returns` says whether other nodes may know more about
/// these volumes and must be asked.
pub(super) fn complete(recovered: &mut Recovered, data_dir: &Path, returns: bool) {
    if !recovered.forgot {
        return;
    }
    recovered.forgot = returns;
    let known: BTreeSet<VolumeId> = recovered.volumes.iter().map(|v| v.volume.clone()).collect();
    let new = volumes(VolumeRoot::below(data_dir).root());
    let new = new
        .filter(|volume| !known.contains(volume))
        .take(MAX_VOLUMES);
    recovered.volumes.extend(new.map(|volume| HeldVolume {
        volume,
        generation: u64::from(!returns),
        used: true,
        since: wall_millis(),
        backup: None,
        given: None,
        succeeds: None,
    }));
}

/// Lists the volume directories. Skips empty ones, and those without a valid volume name.
fn volumes(root: &Path) -> impl Iterator<Item = VolumeId> + use<> {
    let namespaces = directories(root);
    let all = namespaces.flat_map(|(namespace, path)| {
        directories(&path).map(move |(name, path)| (format!("{namespace}/{name}"), path))
    });
    let full = all
        .filter(|(_, path)| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()));
    full.filter_map(|(name, _)| name.parse().ok())
}

fn directories(path: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}
