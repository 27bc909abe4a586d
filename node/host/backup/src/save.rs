//! Writes a backup, and verifies that the repository has all of it.

use std::path::{Path, PathBuf};

use rustic_core::repofile::{BlobType, SnapshotFile, SnapshotSummary};
use rustic_core::{BackupOptions, ReadSource};

use crate::fault::{Fault, failed};
use crate::index::Index;
use crate::lock::Lock;
use crate::repository::{Backup, Repository, Subject};
use crate::source::{Source, Text, time_of};
use crate::store::Kind;

/// The host name recorded in all backups: a volume keeps its identity when its data moves to another node.
const HOST: &str = "dunlin";

impl Repository {
    /// Saves a folder.
    ///
    /// # Errors
    /// When any part could not be read or written. No backup is left in that case.
    pub fn save(self, folder: &Path, subject: &Subject) -> Result<Backup, Fault> {
        self.store(&self.source(folder, subject, false), subject)
    }

    /// Saves a snapshot of a folder, in which each file's atime is the ctime of its original. [`Self::save`] would take
    /// all its files for changed.
    ///
    /// # Errors
    /// As for [`Self::save`].
    pub fn save_copy(self, folder: &Path, subject: &Subject) -> Result<Backup, Fault> {
        self.store(&self.source(folder, subject, true), subject)
    }

    /// Saves a text as a single file. The plaintext never touches a disk.
    ///
    /// # Errors
    /// When it could not be written.
    pub fn save_text(self, text: Vec<u8>, subject: &Subject) -> Result<Backup, Fault> {
        let name = PathBuf::from(&subject.name);
        self.store(&Text { name, text }, subject)
    }

    fn source(&self, folder: &Path, subject: &Subject, is_copy: bool) -> Source {
        Source {
            folder: folder.to_owned(),
            name: PathBuf::from(&subject.name),
            settled: subject.settled,
            is_copy,
            faults: self.faults.clone(),
        }
    }

    pub(crate) fn store<S>(&self, source: &S, subject: &Subject) -> Result<Backup, Fault>
    where
        S: ReadSource<Open: Send, Iter: Send> + 'static,
    {
        let mut lock = self.locks.shared(self.long_wait())?;
        let mut index = self.index()?;
        if index.needs_repair() {
            drop(lock);
            // The backup does not depend on the repair: it writes again what the sound entries lack.
            let _postponed = self.repair(&mut index);
            lock = self.locks.shared(self.long_wait())?;
            index.update()?;
        }
        let mut saved = self.archive(source, subject, &mut index, &mut lock);
        if let Err(Fault::Damaged(_)) = saved {
            index.update()?;
            let trees = index
                .used()
                .filter(|pack| pack.blob_type() == BlobType::Tree);
            index.retire(&index.scrub(trees)?)?;
            // The library takes unchanged folders from the previous backup even if the index lacks them.
            let afresh = Subject {
                settled: None,
                ..subject.clone()
            };
            saved = self.archive(source, &afresh, &mut index, &mut lock);
        }
        if saved.is_err() {
            self.place.take_back();
        }
        saved
    }

    fn archive<S>(
        &self,
        source: &S,
        subject: &Subject,
        index: &mut Index<'_>,
        lock: &mut Option<Lock>,
    ) -> Result<Backup, Fault>
    where
        S: ReadSource<Open: Send, Iter: Send> + 'static,
    {
        let mut options = BackupOptions::default();
        options.no_scan = true;
        options.parent_opts.force = subject.settled.is_none();
        if !options.parent_opts.force {
            self.snapshots()?;
        }
        let paths = [PathBuf::from(&subject.name)];
        let mut written = None;
        let saved = self.faults.run(|| {
            let open = self.reopen()?.to_indexed_ids()?;
            let saved = open.archive(&options, source, snapshot(subject), &paths)?;
            written = Some(saved.id);
            Ok(saved)
        });
        let checked = saved.and_then(|saved| {
            // Without an unbroken lock, a prune may have begun before the snapshot existed. Its end must be seen.
            if !lock.as_ref().is_some_and(|lock| self.locks.is_held(lock)) {
                *lock = self.locks.shared(self.long_wait())?;
            }
            index.update()?;
            match &self.lacks(vec![saved.tree])?[..] {
                [] => Ok(saved),
                findings => Err(Fault::Damaged(findings.join("; "))),
            }
        });
        if let (Err(fault), Some(half)) = (&checked, written)
            // An incomplete backup must not pass for a complete one, also after a cancellation.
            && self.place.store.remove(Kind::Snapshot, &half).is_err()
            && let Err(kept) = self.place.delete(Kind::Snapshot, &half)
            // The second attempt writes the data that this snapshot lacks.
            && !matches!(fault, Fault::Damaged(_))
        {
            return Err(failed(format!(
                "{fault}; the incomplete backup {half} stays: {kept}"
            )));
        }
        Backup::of(&checked?).ok_or_else(|| failed("it has no path"))
    }
}

fn snapshot(subject: &Subject) -> SnapshotFile {
    let mut tags = subject.tags.iter();
    let owner = tags.find_map(|tag| tag.strip_prefix(Subject::OWNER));
    let mut snapshot = SnapshotFile {
        // Unchanged files come from the newest backup with the same label. Equal timestamps on another node prove nothing.
        label: owner.unwrap_or_default().to_owned(),
        hostname: HOST.to_owned(),
        username: HOST.to_owned(),
        program_version: format!("dunlin {}", env!("CARGO_PKG_VERSION")),
        summary: Some(SnapshotSummary::default()),
        ..SnapshotFile::default()
    };
    if let Some(at) = subject.at.and_then(time_of) {
        snapshot.time = at.to_zoned(snapshot.time.time_zone().clone());
    }
    for tag in &subject.tags {
        snapshot.tags.add(tag.clone());
    }
    snapshot
}
