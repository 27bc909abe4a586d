//! Restores a backup, or a part of it, into an empty folder.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Component, Path, PathBuf};

use rustic_core::repofile::{Metadata, Node, NodeType, SnapshotFile};
use rustic_core::{
    ErrorKind, LocalDestination, LsOptions, RestoreOptions, RusticError, RusticResult,
};

use crate::fault::{Fault, failed};
use crate::repository::{Indexed, Repository};

/// SQLite keeps part of a database in files whose names add these endings.
pub const SQLITE_LOGS: [&str; 3] = ["-journal", "-shm", "-wal"];

/// A disk with fewer free bytes counts as full: the size of the largest blob.
const FULL: u64 = 8 << 20;

/// At this niceness, the threads of a restore together weigh as much as two ordinary ones.
const NICENESS: i32 = 10;

/// Summary of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct Restored {
    pub files: u64,
    pub bytes: u64,
}

type Entry = (PathBuf, Node);

/// A path of a backup. The entries have their paths in the volume.
struct Found {
    /// From the top folder down.
    parents: Vec<Entry>,
    entry: Entry,
    logs: Vec<Entry>,
}

impl Repository {
    /// Restores the files under `path` into an empty folder. A single file keeps its name.
    ///
    /// # Errors
    /// When there is no such backup or path, or any part could not be read or written.
    pub fn restore(self, id: &str, path: &Path, to: &Path) -> Result<Restored, Fault> {
        self.read(id, path, |open, mut found| {
            found.parents.clear();
            for (path, node) in found.logs.iter_mut().chain([&mut found.entry]) {
                *path = match node.is_dir() {
                    true => PathBuf::new(),
                    false => PathBuf::from(&*node.name()),
                };
            }
            self.write(open, &found, to)
        })
    }

    /// Restores `path` at the same path in an empty folder, below its parents as they were saved. A file comes with its
    /// [`SQLITE_LOGS`].
    ///
    /// # Errors
    /// As for [`Self::restore`].
    pub fn restore_with_parents(self, id: &str, path: &Path, to: &Path) -> Result<Restored, Fault> {
        self.read(id, path, |open, found| self.write(open, &found, to))
    }

    /// Reads a backup that was saved as a text.
    ///
    /// # Errors
    /// When there is no such backup, or it could not be read.
    pub fn text(self, id: &str) -> Result<Vec<u8>, Fault> {
        self.read(id, Path::new(""), |open, found| {
            let mut text = Vec::new();
            self.faults.run(|| open.dump(&found.entry.1, &mut text))?;
            Ok(text)
        })
    }

    /// Runs `act`, and once more if it meets damage that other packs make up for.
    fn read<T>(
        &self,
        id: &str,
        path: &Path,
        act: impl Fn(&Indexed, Found) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        // Reading harms nothing and verifies all data, so no lock may keep a user from it.
        let lock = self.locks.shared(self.short_wait());
        let snapshot = self.snapshot(id)?;
        let mut index = self.index()?;
        let attempt = |open: Indexed| act(&open, self.find(&open, &snapshot, path)?);
        match attempt(self.indexed()?) {
            Err(Fault::Damaged(_)) => {}
            done => return done,
        }
        let rescued = self.rescue(&mut index, &snapshot, lock.is_ok(), |open| {
            let found = self.find(open, &snapshot, path)?;
            Ok([vec![found.entry], found.logs].concat())
        });
        match (rescued.and_then(attempt), lock) {
            // A prune may just have moved the data.
            (Err(Fault::Damaged(text)), Err(busy)) => {
                Err(Fault::Failed(format!("{busy}; meanwhile {text}")))
            }
            (done, _) => done,
        }
    }

    fn find(&self, open: &Indexed, snapshot: &SnapshotFile, path: &Path) -> Result<Found, Fault> {
        let top = names(Path::new(
            snapshot.paths.iter().next().map_or("", String::as_str),
        ))?;
        let mut node = Node::new_node(OsStr::new(""), NodeType::Dir, Metadata::default());
        node.subtree = Some(snapshot.tree);
        let (mut parents, mut here, mut siblings) = (Vec::new(), PathBuf::new(), Vec::new());
        let absent = || {
            Fault::Unknown(format!(
                "the backup has no '{}'; paths begin at the volume's root, without the mount point",
                path.display()
            ))
        };
        for (depth, name) in top.iter().chain(&names(path)?).enumerate() {
            let tree = node.subtree.filter(|_| node.is_dir()).ok_or_else(absent)?;
            siblings = match self.faults.run(|| open.get_tree(&tree)) {
                Err(Fault::Damaged(_)) => {
                    let id = snapshot.id;
                    return Err(Fault::Damaged(format!(
                        "backup {id} is damaged: it lacks the list of files in '/{}'. Choose another backup with --at",
                        here.display()
                    )));
                }
                tree => tree?.nodes,
            };
            if depth >= top.len() {
                parents.push((here.clone(), node));
                here.push(name);
            }
            node = siblings
                .iter()
                .find(|node| node.name() == *name)
                .ok_or_else(absent)?
                .clone();
        }
        let is_log = |other: &Node| {
            let ending = other.name.strip_prefix(&node.name);
            node.is_file()
                && other.is_file()
                && ending.is_some_and(|ending| SQLITE_LOGS.contains(&ending))
        };
        let logs = siblings.into_iter().filter(is_log);
        let logs = logs
            .map(|log| (here.with_file_name(log.name()), log))
            .collect();
        Ok(Found {
            parents,
            entry: (here, node),
            logs,
        })
    }

    /// The library writes with 20 threads, behind which the applications and the proxy would wait for a processor.
    /// Those threads inherit the priority of the one that starts them.
    fn write(&self, open: &Indexed, found: &Found, to: &Path) -> Result<Restored, Fault> {
        std::thread::scope(|scope| {
            let writing = std::thread::Builder::new().spawn_scoped(scope, || {
                let _forbidden = rustix::process::nice(NICENESS);
                self.write_files(open, found, to)
            });
            let ended = writing.map_err(failed)?.join();
            ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn write_files(&self, open: &Indexed, found: &Found, to: &Path) -> Result<Restored, Fault> {
        let target = to
            .to_str()
            .ok_or_else(|| failed("a name in it is not valid text"))?;
        let mut options = RestoreOptions::default();
        options.numeric_id = true;
        // A second attempt finds the files of the first.
        options.verify_existing = true;
        // The library does not export this option's type.
        options.sparse = serde_json::from_str("\"ByContent\"").ok();
        let (mut plan, all) = (Plan::default(), LsOptions::default());
        let written = self.faults.run(|| {
            let destination = LocalDestination::new(target, true, false)?;
            let (top, node) = &found.entry;
            let below = node.is_dir().then(|| open.ls(node, &all)).transpose()?;
            let below = below
                .into_iter()
                .flatten()
                .map(|entry| entry.map(|(path, node)| (top.join(path), node)));
            let first = found
                .parents
                .iter()
                .chain([&found.entry])
                .chain(&found.logs);
            let entries = first.cloned().map(Ok).chain(below).filter(is_kept);
            let checked = entries.clone().map(|entry| plan.add(entry?));
            let prepared = open.prepare_restore(&options, checked, &destination, false)?;
            open.restore(prepared, &options, entries, &destination)
        });
        let lacking = plan
            .special
            .iter()
            .find(|path| to.join(path).symlink_metadata().is_err());
        let fault = match (written, lacking) {
            (Ok(()), None) => return Ok(plan.restored),
            (Ok(()), Some(path)) => failed(format!("{path:?} cannot be created")),
            (Err(fault), _) => fault,
        };
        Err(match is_full(to) {
            true => failed(format!(
                "the disk of {} is full: the restore needs up to {} MiB beside the present data",
                to.parent().unwrap_or(to).display(),
                plan.restored.bytes.div_ceil(1 << 20)
            )),
            false => fault,
        })
    }
}

fn is_full(folder: &Path) -> bool {
    rustix::fs::statvfs(folder).is_ok_and(|disk| {
        disk.f_bavail.saturating_mul(disk.f_frsize) < FULL || disk.f_files > 0 && disk.f_favail == 0
    })
}

/// The entries of a restore.
#[derive(Default)]
struct Plan {
    seen: HashSet<u64>,
    hashes: RandomState,
    restored: Restored,
    /// Links and pipes. The library only logs that it could not create one.
    special: Vec<PathBuf>,
}

impl Plan {
    /// Validates an entry, which any writer of the repository controls. No entry may escape the volume, either by its
    /// own name or through a link that another entry creates.
    fn add(&mut self, (path, node): Entry) -> RusticResult<Entry> {
        let is_top = self.seen.is_empty() && node.is_dir();
        // A name that contains a slash, or is `..`, differs from the last component of its path.
        let is_name = is_top || path.file_name() == Some(&*node.name());
        let is_new = self.seen.insert(self.hashes.hash_one(&path));
        if !is_name || !is_new || node.subtree.is_some() && !node.is_dir() {
            let text = format!("the backup has a bad name: {}", path.display());
            return Err(RusticError::new(ErrorKind::Repository, text));
        }
        if node.is_file() {
            self.restored.files += 1;
            self.restored.bytes = self.restored.bytes.saturating_add(node.meta.size);
        } else if !node.is_dir() {
            self.special.push(path.clone());
        }
        Ok((path, node))
    }
}

/// Skips device files, which would give access outside the volume.
fn is_kept(entry: &RusticResult<Entry>) -> bool {
    !matches!(
        entry,
        Ok((_, node)) if matches!(node.node_type, NodeType::Dev { .. } | NodeType::Chardev { .. })
    )
}

fn names(path: &Path) -> Result<Vec<&OsStr>, Fault> {
    let names = path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(Ok(name)),
        Component::RootDir | Component::CurDir => None,
        Component::ParentDir | Component::Prefix(_) => {
            let text = format!("'{}' leads out of the volume", path.display());
            Some(Err(Fault::Unknown(text)))
        }
    });
    names.collect()
}
