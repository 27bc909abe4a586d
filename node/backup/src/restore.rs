//! Restores a backup, or a part of it, into an empty folder.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Component, Path, PathBuf};

use rustic_core::repofile::{Node, NodeType, SnapshotFile};
use rustic_core::{
    ErrorKind, LocalDestination, LsOptions, RestoreOptions, RusticError, RusticResult,
};

use crate::fault::Fault;
use crate::repository::Repository;
use crate::source::permissions;

/// Summary of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Restored {
    pub files: u64,
    pub bytes: u64,
}

impl Repository {
    /// Restores the files under `path` into an empty folder. A single file keeps its name.
    ///
    /// # Errors
    /// When there is no such backup or path, or any part could not be read or written.
    pub fn restore(self, id: &str, path: &Path, to: &Path) -> Result<Restored, Fault> {
        let faults = self.faults;
        let unknown = || faults.unknown(format!("there is no backup '{id}'"));
        let found = self
            .open
            .get_snapshots(&[id])
            .map_err(|_absent| unknown())?;
        let snapshot = found.first().ok_or_else(unknown)?;
        let open = faults.run(|| self.open.to_indexed())?;
        let place = below(snapshot, path)?;
        let node = open.node_from_snapshot_and_path(snapshot, &place);
        let absent = || format!("the backup has no '{}'", path.display());
        let node = node.map_err(|_absent| faults.unknown(absent()))?;
        let target = match node.is_dir() {
            true => to.to_owned(),
            false => to.join(&*node.name()),
        };
        let target = target
            .to_str()
            .ok_or_else(|| Fault::Failed("a name in it is not valid text".to_owned()))?;
        let mut options = RestoreOptions::default();
        options.numeric_id = true;
        // The library does not export this option's type.
        options.sparse = serde_json::from_str("\"ByContent\"").ok();
        let all = LsOptions::default();
        let restored = faults.run(|| {
            let destination = LocalDestination::new(target, true, !node.is_dir())?;
            let entries = open.ls(&node, &all)?.filter(is_kept);
            let sound = Sound::default();
            let checked = entries.clone().map(|entry| sound.check(entry?));
            let plan = open.prepare_restore(&options, checked, &destination, false)?;
            let restored = Restored {
                files: plan.stats.files.restore,
                bytes: plan.restore_size,
            };
            open.restore(plan, &options, entries, &destination)?;
            Ok(restored)
        })?;
        if node.is_dir() {
            dress(to, &node).map_err(|error| Fault::Failed(error.to_string()))?;
        }
        Ok(restored)
    }
}

/// Validates entry names, which any writer of the repository controls. No entry may escape the volume, either by its
/// own name or through a link created by another entry of the same name.
#[derive(Default)]
struct Sound {
    seen: RefCell<HashSet<u64>>,
    hashes: RandomState,
}

impl Sound {
    fn check(&self, (path, node): (PathBuf, Node)) -> RusticResult<(PathBuf, Node)> {
        // A name that contains a slash, or is `..`, differs from the last component of its path.
        let is_name = path.file_name() == Some(&*node.name());
        let is_new = self.seen.borrow_mut().insert(self.hashes.hash_one(&path));
        match is_name && is_new {
            true => Ok((path, node)),
            false => Err(RusticError::new(
                ErrorKind::Repository,
                format!("the backup has a bad name: {}", path.display()),
            )),
        }
    }
}

/// Skips device files, which would give access outside the volume.
fn is_kept(entry: &RusticResult<(PathBuf, Node)>) -> bool {
    !matches!(
        entry,
        Ok((_, node)) if matches!(node.node_type, NodeType::Dev { .. } | NodeType::Chardev { .. })
    )
}

/// Maps a path within a backup to its path in the repository.
fn below(snapshot: &SnapshotFile, path: &Path) -> Result<String, Fault> {
    let mut place = snapshot.paths.iter().next().cloned().unwrap_or_default();
    for part in path.components() {
        match part {
            Component::Normal(name) => {
                let name = name
                    .to_str()
                    .ok_or_else(|| Fault::Unknown("that path is not valid text".to_owned()))?;
                place.push('/');
                place.push_str(name);
            }
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => {
                let text = format!("'{}' leads out of the volume", path.display());
                return Err(Fault::Unknown(text));
            }
        }
    }
    Ok(place)
}

/// Restores the owner and permissions of the folder itself: databases require them.
fn dress(folder: &Path, node: &Node) -> io::Result<()> {
    if rustix::process::geteuid().is_root() {
        chown(folder, node.meta.uid, node.meta.gid)?;
    }
    match node.meta.mode {
        Some(mode) => fs::set_permissions(folder, fs::Permissions::from_mode(permissions(mode))),
        None => Ok(()),
    }
}
