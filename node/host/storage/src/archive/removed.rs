//! Keeps the data of removed volumes for a while, because users notice mistaken deletions late.
//!
//! Each copy is a directory `GENERATION-TIME`. Its record is beside it in a `.json` file, which may be missing, and may
//! outlive it.
//!
//! An older copy that was set aside is `older-GENERATION-TIME`. It never expires.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_files::durable::write_durably;
use dunlin_state::model::{CopyKind, KeptData, Lineage, VolumeId};

use super::shelf::{discard, list};

/// Starts with a dot, so that no namespace can have this name.
const REMOVED: &str = ".removed";
const RECORD: &str = "json";
/// Marks a record whose data is deleted on purpose.
const DELETED: &str = "deleted";
const OLDER: &str = "older-";

/// The copy's path below the root directory of all volumes.
pub fn kept_path(root: &Path, kept: &KeptData) -> PathBuf {
    let namespace = root.join(REMOVED).join(kept.volume.namespace());
    let mark = if kept.is_aside() { OLDER } else { "" };
    namespace
        .join(kept.volume.local_name())
        .join(format!("{mark}{}-{}", kept.generation, kept.at))
}

/// Writes a record. It counts once the data is in its [place](kept_path).
///
/// # Errors
/// When it cannot be written.
pub fn record_kept(root: &Path, kept: &KeptData) -> io::Result<()> {
    let path = kept_path(root, kept).with_extension(RECORD);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path.parent().unwrap_or(root))?;
    write_durably(&path, &serde_json::to_vec(kept)?).map_err(io::Error::other)
}

fn read(volume: &VolumeId, path: &Path) -> Option<KeptData> {
    let name = path.file_name()?.to_str()?;
    let older = name.strip_prefix(OLDER);
    let (generation, at) = older.unwrap_or(name).split_once('-')?;
    let record =
        |end| serde_json::from_slice::<KeptData>(&fs::read(path.with_extension(end)).ok()?).ok();
    let deleted = record(DELETED);
    let known = deleted.clone().or_else(|| record(RECORD));
    let (kind, lineage) = known.map_or((CopyKind::Removed, Lineage::default()), |known| {
        (known.kind, known.lineage)
    });
    let (generation, at, deleted) = (
        generation.parse().ok()?,
        at.parse().ok()?,
        deleted.is_some(),
    );
    // A link whose engine's volume is gone stays listed, so that its rollback fails.
    (deleted || path.exists() || path.is_symlink()).then(|| KeptData {
        volume: volume.clone(),
        generation,
        at,
        // The name decides, so that a damaged record lets no older copy expire.
        kind: older.map_or(kind, |_| CopyKind::Superseded),
        lineage,
        deleted,
    })
}

/// Lists all retained copies, and the records of deleted ones.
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
                let copies: BTreeSet<_> = list(&volume)?
                    .iter()
                    .map(|path| path.with_extension(""))
                    .collect();
                found.extend(copies.iter().filter_map(|path| read(&id, path)));
            }
        }
    }
    Ok(found)
}

/// Deletes a copy, and its record unless that is to be remembered. This needs no free space.
///
/// # Errors
/// When some of the data cannot be deleted.
pub fn delete_kept(root: &Path, kept: &KeptData, remember: bool) -> io::Result<()> {
    let path = kept_path(root, kept);
    let [record, deleted] = [RECORD, DELETED].map(|end| path.with_extension(end));
    // First, so that half-deleted data never comes back.
    if fs::exists(&record)? {
        fs::rename(record, &deleted)?;
    }
    discard(&path)?;
    if !remember && fs::exists(&deleted)? {
        fs::remove_file(deleted)?;
    }
    // Remove the parent directories once they are empty.
    for above in path.ancestors().skip(1).take(2) {
        let _others = fs::remove_dir(above);
    }
    Ok(())
}

/// Turns an older copy that was set aside into removed data, which expires a day after `at`. This needs no free space.
///
/// # Errors
/// When it cannot be renamed.
pub fn discard_aside(root: &Path, aside: &KeptData, at: u64) -> io::Result<()> {
    let removed = KeptData {
        at,
        kind: CopyKind::Discarded,
        ..aside.clone()
    };
    let _disk_is_full = record_kept(root, &removed);
    fs::rename(kept_path(root, aside), kept_path(root, &removed))?;
    delete_kept(root, aside, false)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::archive::{recover, sweep};

    #[test]
    fn an_older_copy_stays_one_until_it_is_discarded() {
        let root = TempDir::new().unwrap();
        let root = root.path();
        let path = root.join(".removed/shop/data/older-2-30");
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("rows"), "last").unwrap();
        fs::write(path.with_extension(RECORD), "damaged").unwrap();
        let aside = kept(root).unwrap().remove(0);
        assert!(aside.is_aside());
        assert_eq!(kept_path(root, &aside), path);

        discard_aside(root, &aside, 40).unwrap();
        let [removed] = &kept(root).unwrap()[..] else {
            panic!("the copy is listed twice, or not at all");
        };
        assert_eq!((removed.kind, removed.at), (CopyKind::Discarded, 40));
        assert!(!removed.is_aside());
        let rows = fs::read(kept_path(root, removed).join("rows"));
        assert_eq!(rows.unwrap(), b"last");
    }

    #[test]
    fn a_record_counts_with_its_data_and_may_outlive_it() {
        let root = TempDir::new().unwrap();
        let root = root.path();
        fs::create_dir_all(root.join(".removed/shop/data@db.0/1-30")).unwrap();
        let old = kept(root).unwrap().remove(0);
        assert_eq!(
            (old.generation, old.at, old.lineage.is_unknown()),
            (1, 30, true)
        );

        let mut new = KeptData {
            at: 40,
            lineage: "a.b.1.5.create".parse().unwrap(),
            ..old.clone()
        };
        record_kept(root, &new).unwrap();
        assert_eq!(kept(root).unwrap().len(), 1);
        fs::create_dir(kept_path(root, &new)).unwrap();
        recover(root).unwrap();
        sweep(root).unwrap();
        assert_eq!(kept(root).unwrap(), [old.clone(), new.clone()]);

        delete_kept(root, &old, false).unwrap();
        delete_kept(root, &new, true).unwrap();
        new.deleted = true;
        assert_eq!(kept(root).unwrap(), [new.clone()]);
        assert!(!kept_path(root, &new).exists());
        delete_kept(root, &new, false).unwrap();
        assert!(list(&root.join(REMOVED)).unwrap().is_empty());
    }
}
