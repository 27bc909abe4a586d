//! Requests to a store, by this crate and by the library.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rayon::prelude::*;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use rustix::io::Errno;

use super::{Kind, Store, id_of, path, short};
use crate::fault::{Fault, Faults, locked};

/// Delays between retries after a transient error.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(4),
    Duration::from_secs(15),
];

/// Adapts a store to the library's backend traits, retrying requests and recording every fault.
pub(crate) struct Backend {
    pub(crate) store: Box<dyn Store>,
    pub(crate) place: String,
    pub(crate) patient: bool,
    pub(crate) faults: Faults,
    /// Packs written through this backend that no index references yet.
    loose: Mutex<Vec<Id>>,
    /// The files that the library sees in place of the stored ones.
    shown: Mutex<BTreeMap<Kind, BTreeMap<Id, Bytes>>>,
    /// While the exclusive lock is held: the time after which others may take it for abandoned.
    lease: Mutex<Option<SystemTime>>,
}

impl Backend {
    pub(crate) fn new(store: Box<dyn Store>, place: String, patient: bool, faults: Faults) -> Self {
        let (loose, shown, lease) = Default::default();
        Self {
            store,
            place,
            patient,
            faults,
            loose,
            shown,
            lease,
        }
    }

    pub(crate) fn show(&self, kind: Kind, files: BTreeMap<Id, Bytes>) {
        locked(&self.shown).insert(kind, files);
    }

    pub(crate) fn lease(&self, until: Option<SystemTime>) {
        *locked(&self.lease) = until;
    }

    pub(crate) fn files(&self, kind: Kind) -> Result<Vec<(Id, u32)>, Fault> {
        self.retried(|store| store.list(kind))
            .map_err(|error| self.fault("read", &error))
    }

    /// Reads a file, which may be damaged. `None` if it does not exist.
    pub(crate) fn fetch(&self, kind: Kind, id: &Id) -> Result<Option<Bytes>, Fault> {
        let read = || self.retried(|store| store.read(kind, id, None));
        // The damage may have happened on the way.
        let file = read().and_then(|file| {
            if id_of(&file) == *id {
                Ok(file)
            } else {
                read()
            }
        });
        match file {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // A bad sector. A pack is not given up for it, since its other sectors may be readable.
            Err(error)
                if Errno::from_io_error(&error) == Some(Errno::IO)
                    && matches!(kind, Kind::Index | Kind::Snapshot) =>
            {
                Ok(Some(Bytes::new()))
            }
            Err(error) => Err(self.fault(&format!("read at {}", path(kind, id)), &error)),
        }
    }

    /// Brings `known` up to date with the files of a kind. A file that `parse` rejects is kept as `None`.
    pub(crate) fn load<T: Send>(
        &self,
        kind: Kind,
        known: &mut BTreeMap<Id, Option<T>>,
        parse: impl Fn(Bytes) -> Option<T> + Sync,
    ) -> Result<(), Fault> {
        // A file that vanishes may have been replaced by one that the listing lacks.
        for _ in 0..3 {
            let listed: BTreeMap<Id, u32> = self.files(kind)?.into_iter().collect();
            known.retain(|id, file| file.is_some() && listed.contains_key(id));
            let new: Vec<_> = listed.keys().filter(|id| !known.contains_key(id)).collect();
            let read = |id: &Id| Ok(self.fetch(kind, id)?.map(|file| (*id, parse(file))));
            let new: Result<Vec<_>, Fault> = new.into_par_iter().map(read).collect();
            known.extend(new?.into_iter().flatten());
            if known.len() == listed.len() {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn put(&self, kind: Kind, file: Bytes) -> Result<(), Fault> {
        let id = id_of(&file);
        let written = self.retried(|store| store.write(kind, &id, vec![file.clone()]));
        written.map_err(|error| self.fault("written to", &error))
    }

    pub(crate) fn delete(&self, kind: Kind, id: &Id) -> Result<(), Fault> {
        self.retried(|_| self.unlink(kind, id))
            .map_err(|error| self.fault("written to", &error))
    }

    /// Asks the target to remove a file that cannot exist, which read-only and append-only targets refuse.
    pub(crate) fn may_remove(&self, kind: Kind) -> bool {
        self.unlink(kind, &Id::default())
            .err()
            .is_none_or(|error| may_pass(&error))
    }

    fn unlink(&self, kind: Kind, id: &Id) -> io::Result<()> {
        if locked(&self.lease).is_some_and(|until| until < SystemTime::now()) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the exclusive lock was lost",
            ));
        }
        match self.store.remove(kind, id) {
            // Another node removed it first, or the response to an earlier attempt was lost.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Removes the packs of a failed backup. No other backup can use them, and they would keep a full disk full.
    pub(crate) fn take_back(&self) {
        for id in std::mem::take(&mut *locked(&self.loose)) {
            // If this fails, the pack takes up space until old backups are removed.
            let _left = self.store.remove(Kind::Pack, &id);
        }
    }

    pub(crate) fn retried<T>(&self, act: impl Fn(&dyn Store) -> io::Result<T>) -> io::Result<T> {
        let tries = if self.patient { PAUSES.len() } else { 2 };
        let mut pauses = PAUSES.iter().take(tries);
        loop {
            let done = self.faults.stop.check().and_then(|()| act(&*self.store));
            let error = match done {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let pause = match error.kind() {
                // A timeout has already taken long, so skip some retries.
                io::ErrorKind::TimedOut => pauses.nth(2),
                _ => pauses.next(),
            };
            if let Some(pause) = pause.filter(|_| may_pass(&error)) {
                sleep(*pause);
                continue;
            }
            return Err(error);
        }
    }

    pub(crate) fn fault(&self, what: &str, error: &io::Error) -> Fault {
        let text = format!("{} cannot be {what}: {error}", self.place);
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::InvalidData => Fault::Damaged(text),
            _ => Fault::Failed(text),
        }
    }

    fn tried<T>(&self, what: &str, act: impl Fn(&dyn Store) -> io::Result<T>) -> RusticResult<T> {
        self.retried(act).map_err(|error| {
            let fault = self.fault(what, &error);
            match fault {
                Fault::Damaged(_) => self.faults.note_damage(&fault),
                _ => self.faults.note(&fault),
            }
            RusticError::new(ErrorKind::Backend, fault.to_string())
        })
    }
}

pub(crate) fn may_pass(error: &io::Error) -> bool {
    use io::ErrorKind::{
        InvalidData, InvalidInput, NotFound, PermissionDenied, ReadOnlyFilesystem, StorageFull,
        Unsupported,
    };
    !matches!(
        error.kind(),
        NotFound
            | PermissionDenied
            | InvalidInput
            | InvalidData
            | Unsupported
            | StorageFull
            | ReadOnlyFilesystem
    )
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.place.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if let Some(files) = locked(&self.shown).get(&kind.into()) {
            let size = |file: &Bytes| u32::try_from(file.len()).unwrap_or(u32::MAX);
            return Ok(files.iter().map(|(id, file)| (*id, size(file))).collect());
        }
        self.tried("read", |store| store.list(kind.into()))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        if let Some(file) = locked(&self.shown)
            .get(&kind.into())
            .and_then(|files| files.get(id))
        {
            return Ok(file.clone());
        }
        self.tried("read", |store| store.read(kind.into(), id, None))
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.tried("read", |store| {
            let bytes = store.read(kind.into(), id, Some((offset, length)))?;
            match u32::try_from(bytes.len()) == Ok(length) {
                true => Ok(bytes),
                false => Err(short()),
            }
        })
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind.into(), id)
    }
}

impl WriteBackend for Backend {
    fn create(&self) -> RusticResult<()> {
        self.tried("written to", |store| store.create())
    }

    fn write_bytes(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        let pieces = content.into_vec();
        self.tried("written to", |store| {
            store.write(kind.into(), id, pieces.clone())
        })?;
        match kind {
            FileType::Pack => locked(&self.loose).push(*id),
            FileType::Index => locked(&self.loose).clear(),
            FileType::Config | FileType::Key | FileType::Snapshot => {}
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.tried("written to", |_| self.unlink(kind.into(), id))
    }
}
