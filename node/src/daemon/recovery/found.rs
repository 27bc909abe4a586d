//! Completes the list of volumes with the data that is on this disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dunlin_base::clock::wall_millis;
use dunlin_core::io::Recovered;
use dunlin_state::model::{HeldVolume, MAX_VOLUMES, VolumeId};
use dunlin_storage::{ProgressFile, VolumeRoot};

/// Notes which reserved volumes hold data, and adds the directories below `volumes/` if the list was lost. `returns`
/// says whether other nodes may know more about these volumes and must be asked.
pub(super) fn complete(recovered: &mut Recovered, data_dir: &Path, returns: bool) {
    let root = VolumeRoot::below(data_dir);
    recovered.progress = ProgressFile::of(&root).read(wall_millis());
    recovered.note_data(|volume| has_entries(&root.path(volume)));
    if !recovered.forgot {
        return;
    }
    recovered.forgot = returns;
    let known: BTreeSet<VolumeId> = recovered.volumes.iter().map(|v| v.volume.clone()).collect();
    let new = volumes(root.root());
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
        lineage: None,
        impediment: None,
        is_written: false,
    }));
}

/// Lists the volume directories. Skips empty ones, and those without a valid volume name.
fn volumes(root: &Path) -> impl Iterator<Item = VolumeId> + use<> {
    let namespaces = directories(root);
    let all = namespaces.flat_map(|(namespace, path)| {
        directories(&path).map(move |(name, path)| (format!("{namespace}/{name}"), path))
    });
    let full = all.filter(|(_, path)| has_entries(path));
    full.filter_map(|(name, _)| name.parse().ok())
}

fn has_entries(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
}

fn directories(path: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.path().is_dir());
    directories.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_volume_with_files_counts_as_used() {
        let data_dir = tempfile::tempdir().unwrap();
        let reserved = ["shop/written", "shop/empty", "shop/absent"].map(|name| HeldVolume {
            volume: name.parse().unwrap(),
            generation: 1,
            used: false,
            since: 5,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        });
        let root = VolumeRoot::below(data_dir.path());
        for held in &reserved[..2] {
            fs::create_dir_all(root.path(&held.volume)).unwrap();
        }
        fs::write(root.path(&reserved[0].volume).join("rows"), "1").unwrap();
        let mut recovered = Recovered {
            volumes: reserved.to_vec(),
            ..Recovered::default()
        };
        complete(&mut recovered, data_dir.path(), true);
        let used: Vec<bool> = recovered.volumes.iter().map(|held| held.used).collect();
        assert_eq!(used, [true, false, false]);
    }
}
