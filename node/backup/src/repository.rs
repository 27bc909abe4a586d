//! The repository operations that a node uses.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustic_core::jiff::Zoned;
use rustic_core::repofile::{KeyId, SnapshotFile, SnapshotSummary};
use rustic_core::{
    BackupOptions, CheckOptions, ConfigOptions, Credentials, FileType, IndexedIds, KeepOptions,
    KeyOptions, OpenStatus, PruneOptions, ReadBackend as _, ReadSource, RepairIndexOptions,
    RepositoryBackends, RepositoryOptions,
};
use serde::{Deserialize, Serialize};

use crate::fault::{Fault, Faults, brief};
use crate::source::{Source, Text, time_of};
use crate::store::{self, Backend};
use crate::{Access, Address, Network};

/// The host name recorded in all backups: a volume keeps its identity when its data moves to another node.
const HOST: &str = "dunlin";
/// Size of a pack file, and its upper limit as the repository grows. Several packs are in memory during a backup.
const FILE_SIZE: &str = "16MiB";
const MAX_FILE_SIZE: &str = "64MiB";
/// Maximum number of errors that a check lists.
const FINDINGS: usize = 20;

/// An open repository.
pub struct Repository {
    pub(crate) open: rustic_core::Repository<OpenStatus>,
    pub(crate) faults: Faults,
    place: Arc<Backend>,
}

/// Identifies the data that is backed up, independently of the node that has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// An absolute path in the repository.
    pub name: String,
    /// Stored with the backup. restic splits a tag at commas.
    pub tags: Vec<String>,
    /// The backup's time in milliseconds since the Unix epoch; `None` is now.
    pub at: Option<u64>,
    /// In milliseconds since the Unix epoch. The timestamps of a file modified before this time reveal any later
    /// change, so the next backup need not read it again. With `None`, all files are read.
    pub settled: Option<u64>,
}

/// A backup in a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The first 8 digits of `full_id`.
    pub id: String,
    pub full_id: String,
    pub name: String,
    /// In milliseconds since the Unix epoch.
    pub at: u64,
    /// In alphabetical order.
    pub tags: Vec<String>,
    pub files: u64,
    pub bytes: u64,
    /// Bytes that the backup added to the repository.
    pub added: u64,
}

/// How many backups of a volume are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Keep {
    pub last: Option<u32>,
    pub hourly: Option<u32>,
    pub daily: Option<u32>,
    pub weekly: Option<u32>,
    pub monthly: Option<u32>,
    pub yearly: Option<u32>,
}

impl Repository {
    /// Opens the repository at an address, or creates one if there is none.
    ///
    /// # Errors
    /// When the location cannot be used, or has a repository that the passphrase does not open.
    pub fn create(address: &Address, access: &Access, network: &Network) -> Result<Self, Fault> {
        match Self::open(address, access, network) {
            Err(Fault::Absent(_)) => {}
            opened => return opened,
        }
        let (repository, faults, place) = connect(address, access, network)?;
        let mut config = ConfigOptions::default();
        config.set_datapack_size = FILE_SIZE.parse().ok();
        config.set_datapack_size_limit = MAX_FILE_SIZE.parse().ok();
        let credentials = Credentials::password(&access.passphrase);
        let open = faults.run(|| repository.init(&credentials, &KeyOptions::default(), &config))?;
        remember(&open, access, network);
        Ok(Self {
            open,
            faults,
            place,
        })
    }

    /// Opens the repository at an address.
    ///
    /// # Errors
    /// When there is none, or the passphrase does not open it.
    pub fn open(address: &Address, access: &Access, network: &Network) -> Result<Self, Fault> {
        let (repository, faults, place) = connect(address, access, network)?;
        if faults.run(|| repository.config_id())?.is_none() {
            return Err(Fault::Absent(address.to_string()));
        }
        let files = faults.run(|| place.list(FileType::Key))?;
        let has = |file: &KeyId| files.contains(file);
        let credentials = match network.keys.find(&access.passphrase, has) {
            Some(key) => Credentials::Masterkey(key),
            None => Credentials::password(&access.passphrase),
        };
        let mut refused = false;
        let opened = faults.run(|| {
            let opened = repository.open(&credentials);
            refused = opened.as_ref().is_err_and(|e| e.is_incorrect_password());
            opened
        });
        match opened.inspect(|open| remember(open, access, network)) {
            Err(_) if refused => Err(Fault::Passphrase(address.to_string())),
            opened => opened.map(|open| Self {
                open,
                faults,
                place,
            }),
        }
    }

    /// The backups, the oldest first.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub fn backups(&self) -> Result<Vec<Backup>, Fault> {
        let found = self.faults.run(|| self.open.get_all_snapshots())?;
        let mut found: Vec<Backup> = found.iter().filter_map(Backup::of).collect();
        found.sort_by(|a, b| (a.at, &a.id).cmp(&(b.at, &b.id)));
        Ok(found)
    }

    /// Saves a folder, and verifies that the repository has all of it.
    ///
    /// # Errors
    /// When any part could not be read or written. No backup is left in that case.
    pub fn save(self, folder: &Path, subject: &Subject) -> Result<Backup, Fault> {
        let source = Source {
            folder: folder.to_owned(),
            name: PathBuf::from(&subject.name),
            settled: subject.settled,
            faults: self.faults.clone(),
        };
        let faults = &self.faults;
        let open = faults.run(|| self.open.to_indexed_ids())?;
        let saved = match archive(&open, faults, &source, subject) {
            // Repairing the index removes the missing data from it, so the second attempt writes that data again.
            Err(Fault::Damaged(_)) => {
                let options = RepairIndexOptions::default();
                faults.run(|| open.repair_index(&options, false))?;
                let open = faults.run(|| open.drop_index().to_indexed_ids())?;
                archive(&open, faults, &source, subject)
            }
            saved => saved,
        };
        if saved.is_err() {
            self.place.take_back();
        }
        saved
    }

    /// Saves a text as a single file. The plaintext never touches a disk.
    ///
    /// # Errors
    /// When it could not be written.
    pub fn save_text(self, text: Vec<u8>, subject: &Subject) -> Result<Backup, Fault> {
        let name = PathBuf::from(&subject.name);
        let open = self.faults.run(|| self.open.to_indexed_ids())?;
        archive(&open, &self.faults, &Text { name, text }, subject)
    }

    /// Reads a backup that was saved as a text.
    ///
    /// # Errors
    /// When there is no such backup, or it could not be read.
    pub fn text(self, id: &str) -> Result<Vec<u8>, Fault> {
        let faults = self.faults;
        let open = faults.run(|| self.open.to_indexed())?;
        faults.run(|| {
            let found = open.get_snapshots(&[id])?;
            let mut text = Vec::new();
            for snapshot in &found {
                let path = snapshot.paths.iter().next().cloned().unwrap_or_default();
                let node = open.node_from_snapshot_and_path(snapshot, &path)?;
                open.dump(&node, &mut text)?;
            }
            Ok(text)
        })
    }

    /// Forgets one backup.
    ///
    /// # Errors
    /// When the repository cannot be read or written.
    pub fn forget(&self, id: &str) -> Result<(), Fault> {
        self.faults.run(|| {
            let found = self.open.get_snapshots(&[id])?;
            let ids: Vec<_> = found.iter().map(|snapshot| snapshot.id).collect();
            self.open.delete_snapshots(&ids)
        })
    }

    /// Forgets these backups, given by short or full ids, and frees unused data.
    ///
    /// # Errors
    /// When the repository cannot be read or written.
    pub fn remove(&self, ids: &[String]) -> Result<(), Fault> {
        if ids.is_empty() {
            return Ok(());
        }
        ids.iter().try_for_each(|id| self.forget(id))?;
        self.faults.run(|| {
            let options = PruneOptions::default();
            let plan = self.open.prune_plan(&options)?;
            self.open.prune(&options, plan)
        })
    }

    /// Checks the repository's indexes and trees, and with `all` every byte of data. Returns the errors found.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub fn check(&self, all: bool) -> Result<Vec<String>, Fault> {
        let mut options = CheckOptions::default();
        options.read_data = all;
        match self.faults.run(|| self.open.check(options)) {
            Ok(found) => Ok(findings(&found)),
            Err(Fault::Damaged(text)) => Ok(vec![text]),
            Err(fault) => Err(fault),
        }
    }

    /// Forgets the backups of this name that `keep` does not retain, and frees data that has been unused for a day.
    /// Returns the number of backups forgotten.
    ///
    /// # Errors
    /// When the repository cannot be read or written.
    pub fn tidy(&self, name: &str, keep: &Keep) -> Result<usize, Fault> {
        let Some(options) = keep.options() else {
            return Ok(0);
        };
        let all = self.faults.run(|| self.open.get_all_snapshots())?;
        let own = all
            .into_iter()
            .filter(|snapshot| snapshot.paths.contains(name));
        let judged = self
            .faults
            .run(|| options.apply(own.collect(), &Zoned::now()))?;
        let old = judged.iter().filter(|judged| !judged.keep);
        let old: Vec<_> = old.map(|judged| judged.snapshot.id.to_string()).collect();
        self.remove(&old)?;
        Ok(old.len())
    }
}

fn archive<R, S>(
    open: &rustic_core::Repository<R>,
    faults: &Faults,
    source: &S,
    subject: &Subject,
) -> Result<Backup, Fault>
where
    R: IndexedIds,
    S: ReadSource + 'static,
    S::Open: Send,
    S::Iter: Send,
{
    let mut snapshot = SnapshotFile {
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
    let paths = [PathBuf::from(&subject.name)];
    let mut written = None;
    let saved = faults.run(|| {
        let mut options = BackupOptions::default();
        options.no_scan = true;
        options.parent_opts.force = subject.settled.is_none();
        let saved = open.archive(&options, source, snapshot, &paths)?;
        written = Some(saved.id);
        Ok(saved)
    });
    let checked = saved.and_then(|saved| {
        let trees = vec![saved.tree];
        let found = faults.run(|| open.check_with_trees(CheckOptions::default(), trees))?;
        match found.is_ok() {
            Ok(()) => Ok(saved),
            Err(_) => Err(Fault::Damaged(findings(&found).join("; "))),
        }
    });
    if checked.is_err()
        && let Some(half) = written
    {
        // An incomplete backup must not pass for a complete one. Its data is pruned later.
        faults.run(|| open.delete_snapshots(&[half]))?;
    }
    let saved = checked?;
    Backup::of(&saved).ok_or_else(|| Fault::Failed("it has no path".to_owned()))
}

/// Remembers the master key, if the passphrase was used to open the repository.
fn remember(open: &rustic_core::Repository<OpenStatus>, access: &Access, network: &Network) {
    if let Some(file) = open.key_id() {
        network.keys.remember(&access.passphrase, *file, open.key());
    }
}

type Closed = (rustic_core::Repository<()>, Faults, Arc<Backend>);

fn connect(address: &Address, access: &Access, network: &Network) -> Result<Closed, Fault> {
    let place = address.to_string();
    let store = store::open(address, access, network)
        .map_err(|error| Fault::Failed(format!("{place} cannot be used: {error}")))?;
    let faults = Faults::until(&network.stop);
    let place = Arc::new(Backend {
        store,
        place,
        patient: network.patient,
        faults: faults.clone(),
        loose: Mutex::default(),
    });
    let mut options = RepositoryOptions::default();
    // A local cache would need maintenance.
    options.no_cache = true;
    let backends = RepositoryBackends::new(Arc::<Backend>::clone(&place), None);
    let repository = rustic_core::Repository::new(&options, &backends);
    let repository = repository.map_err(|error| Fault::Failed(brief(&error)))?;
    Ok((repository, faults, place))
}

fn findings(found: &rustic_core::CheckResults) -> Vec<String> {
    // The library does not export the level type. Warnings are about other backups in progress.
    let errors = found
        .0
        .iter()
        .filter(|(level, _)| format!("{level:?}") == "Error");
    let texts = errors.map(|(_, finding)| finding.to_string());
    texts.take(FINDINGS).collect()
}

impl Backup {
    /// `None` for a snapshot with several paths, which other programs may write.
    fn of(snapshot: &SnapshotFile) -> Option<Self> {
        let mut paths = snapshot.paths.iter();
        let (name, None) = (paths.next()?.clone(), paths.next()) else {
            return None;
        };
        let summary = snapshot.summary.as_ref();
        Some(Self {
            id: snapshot.id.to_string(),
            full_id: snapshot.id.to_hex().as_str().to_owned(),
            name,
            at: u64::try_from(snapshot.time.timestamp().as_millisecond()).unwrap_or(0),
            tags: snapshot.tags.iter().cloned().collect(),
            files: summary.map_or(0, |s| s.total_files_processed),
            bytes: summary.map_or(0, |s| s.total_bytes_processed),
            added: summary.map_or(0, |s| s.data_added_packed),
        })
    }
}

impl Keep {
    fn options(&self) -> Option<KeepOptions> {
        if *self == Self::default() {
            return None;
        }
        let number = |count: Option<u32>| count.map(|n| i32::try_from(n).unwrap_or(i32::MAX));
        let mut options = KeepOptions::default();
        // Always keep the newest backup.
        options.keep_last = Some(number(self.last).unwrap_or(1).max(1));
        options.keep_hourly = number(self.hourly);
        options.keep_daily = number(self.daily);
        options.keep_weekly = number(self.weekly);
        options.keep_monthly = number(self.monthly);
        options.keep_yearly = number(self.yearly);
        Some(options)
    }
}
