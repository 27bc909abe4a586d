//! Keeps the data of removed volumes for a while, because users notice mistaken deletions late.
//!
//! Each copy has its own directory, and the directory's path holds all its metadata.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::VolumeId;
use serde::{Deserialize, Serialize};

use super::shelf::{discard, list};

/// Starts with a dot, so that no namespace can have this name.
const REMOVED: &str = ".removed";

/// The retained data of a removed volume. The greatest value in sort order is the copy that was current last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeptData {
    pub volume: VolumeId,
    pub generation: u64,
    /// When it was removed, in milliseconds since the Unix epoch.
    pub at: u64,
}

impl KeptData {
    /// The copy's path below the root directory of all volumes.
    pub fn path(&self, root: &Path) -> PathBuf {
        let name = format!("{}-{}", self.generation, self.at);
        of_volume(root, &self.volume).join(name)
    }

    fn read(volume: &VolumeId, path: &Path) -> Option<Self> {
        let (generation, at) = path.file_name()?.to_str()?.split_once('-')?;
        Some(Self {
            volume: volume.clone(),
            generation: generation.parse().ok()?,
            at: at.parse().ok()?,
        })
    }
}

fn of_volume(root: &Path, volume: &VolumeId) -> PathBuf {
    let namespace = root.join(REMOVED).join(volume.namespace());
    namespace.join(volume.local_name())
}

/// Retains a directory that no longer holds the current data of any volume.
///
/// # Errors
/// When the directory cannot be moved. It then stays where it was.
pub fn keep(root: &Path, data: &Path, as_copy: &KeptData) -> io::Result<()> {
    let path = as_copy.path(root);
    let parent = path.parent().unwrap_or(root);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(parent)?;
    fs::rename(data, &path)?;
    File::open(parent)?.sync_all()
}

/// Lists all retained copies.
///
/// # Errors
/// When a directory cannot be read.
pub fn kept(root: &Path) -> io::Result<Vec<KeptData>> {
    let mut found = Vec::new();
    for namespace in list(&root.join(REMOVED))? {
        for volume in list(&namespace)? {
            let name = volume.strip_prefix(root.join(REMOVED));
            let id = name.ok().and_then(|name| name.to_str()?.parse().ok());
            if let Some(id) = id {
                let copies = list(&volume)?;
                found.extend(copies.iter().filter_map(|path| KeptData::read(&id, path)));
            }
        }
    }
    Ok(found)
}

/// Deletes all retained copies of a volume. Returns whether there were any.
///
/// # Errors
/// When some of the data cannot be deleted.
pub fn forget(root: &Path, volume: &VolumeId) -> io::Result<bool> {
    let path = of_volume(root, volume);
    let was_there = fs::exists(&path)?;
    discard(&path)?;
    Ok(was_there)
}

/// Deletes the copies that were removed before this time, in milliseconds since the Unix epoch.
///
/// # Errors
/// When some of the data cannot be deleted.
pub fn expire(root: &Path, before: u64) -> io::Result<()> {
    for old in kept(root)?.iter().filter(|kept| kept.at < before) {
        let path = old.path(root);
        discard(&path)?;
        // Remove the parent directories once they are empty.
        for above in path.ancestors().skip(1).take(2) {
            let _others = fs::remove_dir(above);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::archive::{put_in_place, recover, scratch, set_aside, sweep};

    #[test]
    fn removed_data_is_kept_for_a_while_and_comes_back() {
        let root = TempDir::new().unwrap();
        let root = root.path();
        let volume: VolumeId = "shop/data@db.0".parse().unwrap();
        let place = root.join("shop/data@db.0");
        for (generation, at) in [(2, 10), (1, 30)] {
            let new = scratch(root).unwrap();
            fs::write(new.join("rows"), generation.to_string()).unwrap();
            put_in_place(root, &new, &place).unwrap();
            let aside = set_aside(root, &place).unwrap().unwrap();
            let copy = KeptData {
                volume: volume.clone(),
                generation,
                at,
            };
            keep(root, &aside, &copy).unwrap();
        }
        // A restart keeps the retained data.
        recover(root).unwrap();
        sweep(root).unwrap();
        let newest = kept(root).unwrap().into_iter().max().unwrap();
        assert_eq!((newest.generation, newest.at), (2, 10));
        put_in_place(root, &newest.path(root), &place).unwrap();
        assert_eq!(fs::read_to_string(place.join("rows")).unwrap(), "2");
        assert_eq!(kept(root).unwrap().len(), 1);
        expire(root, 30).unwrap();
        assert_eq!(kept(root).unwrap().len(), 1, "it is not old enough");
        expire(root, 31).unwrap();
        assert!(list(&root.join(REMOVED)).unwrap().is_empty());
    }
}
