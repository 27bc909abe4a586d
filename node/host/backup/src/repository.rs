//! Opens a repository and lists its backups.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rustic_core::repofile::{KeyId, SnapshotFile};
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus,
    ReadBackend as _, RepositoryBackends, RepositoryOptions, RusticResult,
};

use crate::cipher::Cipher;
use crate::fault::{Fault, Faults, brief, locked};
use crate::index::Index;
use crate::lock::Locks;
use crate::store::{self, Backend, Kind, id_of, path};
use crate::{Access, Address, Network};

/// Size of a pack file, and its upper limit as the repository grows. Several packs are in memory during a backup.
const FILE_SIZE: &str = "16MiB";
const MAX_FILE_SIZE: &str = "64MiB";

pub(crate) type Indexed = rustic_core::Repository<IndexedFullStatus>;

/// An open repository.
pub struct Repository {
    pub(crate) open: rustic_core::Repository<OpenStatus>,
    pub(crate) faults: Faults,
    pub(crate) place: Arc<Backend>,
    pub(crate) locks: Locks,
    skipped: Mutex<Vec<Id>>,
}

/// Identifies the data that is backed up, independently of the node that has it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Subject {
    /// An absolute path in the repository.
    pub name: String,
    /// Stored with the backup. restic splits a tag at commas.
    pub tags: Vec<String>,
    /// The backup's time in milliseconds since the Unix epoch; `None` is now.
    pub at: Option<u64>,
    /// In milliseconds since the Unix epoch. The timestamps of a file changed before this time reveal any later
    /// change, so the next backup need not read it again. With `None`, all files are read.
    pub settled: Option<u64>,
}

impl Subject {
    /// Begins the tag that names the node, if each node has data of its own under the subject's name.
    pub const OWNER: &str = "data-of=";
}

/// A backup in a repository.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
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

impl Repository {
    fn new(open: rustic_core::Repository<OpenStatus>, faults: Faults, place: Arc<Backend>) -> Self {
        let locks = Locks {
            place: Arc::clone(&place),
            cipher: Cipher::new(&open.key()),
        };
        Self {
            open,
            faults,
            place,
            locks,
            skipped: Mutex::default(),
        }
    }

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
        let has = |kind| match place.retried(|store| store.list(kind)) {
            Ok(files) => Ok(!files.is_empty()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(place.fault("read", &error)),
        };
        // A list may be wrong or late, and `config` may be the only file that is lost.
        if has(Kind::Key)?
            || has(Kind::Snapshot)?
            || place.fetch(Kind::Config, &Id::default())?.is_some()
        {
            return Err(Fault::Failed(format!(
                "{address} has files of a repository, but does not list its `config`; nothing was written. Check the address, or put that file back"
            )));
        }
        let mut config = ConfigOptions::default();
        config.set_datapack_size = FILE_SIZE.parse().ok();
        config.set_datapack_size_limit = MAX_FILE_SIZE.parse().ok();
        let credentials = Credentials::Masterkey(crate::members::marked_key());
        let open = faults.run(|| repository.init(&credentials, &KeyOptions::default(), &config))?;
        let file = faults.run(|| open.add_key(&access.passphrase, &KeyOptions::default()))?;
        network.keys.remember(&access.passphrase, file, open.key());
        // Opening lists and reads what was written.
        Self::open(address, access, network)
    }

    /// Writes, lists and reads a lock. Returns false if the storage takes none, as a read-only one does.
    ///
    /// # Errors
    /// When the storage accepts the file and does not return it.
    pub fn round_trip(&self) -> Result<bool, Fault> {
        self.locks.round_trip()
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
        let credentials = match access
            .master_key()
            .or_else(|| network.keys.find(&access.passphrase, has))
        {
            Some(key) => Credentials::Masterkey(key),
            None => {
                show_sound_keys(&place)?;
                Credentials::password(&access.passphrase)
            }
        };
        let mut refused = false;
        let opened = faults.run(|| {
            let opened = repository.open(&credentials);
            refused = opened.as_ref().is_err_and(|e| e.is_incorrect_password());
            opened
        });
        match opened.inspect(|open| remember(open, access, network)) {
            Err(_) if refused => Err(Fault::Passphrase(address.to_string())),
            opened => opened.map(|open| Self::new(open, faults, place)),
        }
    }

    /// The backups, the oldest first. [`Self::skipped`] names those that cannot be read.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub fn backups(&self) -> Result<Vec<Backup>, Fault> {
        let found = self.snapshots()?;
        let mut found: Vec<Backup> = found.iter().filter_map(Backup::of).collect();
        found.sort_by(|a, b| (a.at, &a.id).cmp(&(b.at, &b.id)));
        Ok(found)
    }

    /// Describes each snapshot file that the last listing could not read.
    pub fn skipped(&self) -> Vec<String> {
        locked(&self.skipped).iter().map(unreadable).collect()
    }

    /// Reads the sound snapshots, and hides the others from the library.
    pub(crate) fn snapshots(&self) -> Result<Vec<SnapshotFile>, Fault> {
        let mut files = BTreeMap::new();
        let parse = |bytes: Bytes| Some((self.locks.cipher.parse::<SnapshotFile>(&bytes)?, bytes));
        self.place.load(Kind::Snapshot, &mut files, parse)?;
        let (mut sound, mut shown, mut skipped) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (id, file) in files {
            let Some((snapshot, bytes)) = file else {
                skipped.push(id);
                continue;
            };
            sound.push(SnapshotFile {
                id: id.into(),
                ..snapshot
            });
            shown.insert(id, bytes);
        }
        self.place.show(Kind::Snapshot, shown);
        *locked(&self.skipped) = skipped;
        Ok(sound)
    }

    pub(crate) fn snapshot(&self, id: &str) -> Result<SnapshotFile, Fault> {
        let unknown = || Fault::Unknown(format!("there is no backup '{id}'"));
        let id = self.resolve(&[id.to_owned()])?.pop().ok_or_else(unknown)?;
        let file = self.place.fetch(Kind::Snapshot, &id)?.ok_or_else(unknown)?;
        let snapshot = self
            .locks
            .cipher
            .parse(&file)
            .ok_or_else(|| Fault::Damaged(unreadable(&id)))?;
        Ok(SnapshotFile {
            id: id.into(),
            ..snapshot
        })
    }

    /// The snapshot files with these short or full ids, as far as they exist.
    pub(crate) fn resolve(&self, ids: &[String]) -> Result<Vec<Id>, Fault> {
        let (files, mut found) = (self.place.files(Kind::Snapshot)?, Vec::new());
        for id in ids.iter().filter(|id| !id.is_empty()) {
            let mut matches = files
                .iter()
                .filter(|(file, _)| file.to_hex().starts_with(id));
            found.extend(matches.next().map(|(file, _)| *file));
            if matches.next().is_some() {
                return Err(Fault::Unknown(format!(
                    "the ids of several backups begin with '{id}'"
                )));
            }
        }
        Ok(found)
    }

    pub(crate) fn index(&self) -> Result<Index<'_>, Fault> {
        Index::read(&self.place, &self.locks.cipher)
    }

    /// The library consumes its handle when it loads the index.
    pub(crate) fn reopen(&self) -> RusticResult<rustic_core::Repository<OpenStatus>> {
        library(&self.place)?.open(&Credentials::Masterkey(self.open.key()))
    }

    /// Loads the index that the library was last shown.
    pub(crate) fn indexed(&self) -> Result<Indexed, Fault> {
        self.faults.run(|| self.reopen()?.to_indexed())
    }

    /// How long an operation waits for a lock that it needs.
    pub(crate) fn long_wait(&self) -> Duration {
        Duration::from_secs(if self.place.patient { 600 } else { 1 })
    }

    /// How long an operation waits for a lock before it goes on without.
    pub(crate) fn short_wait(&self) -> Duration {
        self.long_wait().min(Duration::from_secs(15))
    }
}

fn unreadable(snapshot: &Id) -> String {
    let file = path(Kind::Snapshot, snapshot);
    format!("{file} is damaged, so backup {snapshot} is skipped: replace the file or delete it")
}

/// Hides damaged key files, at which the library would give up before it has tried the others.
fn show_sound_keys(place: &Backend) -> Result<(), Fault> {
    let mut files = BTreeMap::new();
    place.load(Kind::Key, &mut files, Some)?;
    let sound =
        |(id, file): (Id, Option<Bytes>)| Some((id, file.filter(|file| id_of(file) == id)?));
    let sound: BTreeMap<_, _> = files.into_iter().filter_map(sound).collect();
    if !sound.is_empty() {
        place.show(Kind::Key, sound);
    }
    Ok(())
}

/// Remembers the master key, if the passphrase was used to open the repository.
fn remember(open: &rustic_core::Repository<OpenStatus>, access: &Access, network: &Network) {
    if let Some(file) = open.key_id() {
        network.keys.remember(&access.passphrase, *file, open.key());
    }
}

type Closed = (rustic_core::Repository<()>, Faults, Arc<Backend>);

pub(crate) fn connect(
    address: &Address,
    access: &Access,
    network: &Network,
) -> Result<Closed, Fault> {
    let place = address.to_string();
    let store = store::open(address, access, network)
        .map_err(|error| Fault::Failed(format!("{place} cannot be used: {error}")))?;
    let faults = Faults::until(&network.stop);
    let place = Arc::new(Backend::new(store, place, network.patient, faults.clone()));
    let repository = library(&place).map_err(|error| Fault::Failed(brief(&error)))?;
    Ok((repository, faults, place))
}

fn library(place: &Arc<Backend>) -> RusticResult<rustic_core::Repository<()>> {
    let mut options = RepositoryOptions::default();
    // A local cache would need maintenance.
    options.no_cache = true;
    let backends = RepositoryBackends::new(Arc::<Backend>::clone(place), None);
    rustic_core::Repository::new(&options, &backends)
}

impl Backup {
    /// `None` for a snapshot with several paths, which other programs may write.
    pub(crate) fn of(snapshot: &SnapshotFile) -> Option<Self> {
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
