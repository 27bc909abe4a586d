//! Storage backends for the files of a repository.

mod folder;
mod rest;
mod s3;
mod sftp;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};

use crate::fault::Faults;
use crate::{Access, Address, Network};

pub(crate) use folder::Folder;
use rest::Rest;
pub(crate) use rest::{LIST_TYPE, Listed};
use s3::S3;
use sftp::Sftp;

/// Delays between retries after a transient error.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(4),
    Duration::from_secs(15),
];

/// Stores the files of a repository. Each file has a kind and an id, and is immutable.
pub(crate) trait Store: Send + Sync + 'static {
    /// Prepares the store for a new repository.
    fn create(&self) -> io::Result<()>;

    /// Lists the files of a kind, with their sizes. Empty if there is no repository.
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>>;

    /// Reads a whole file, or the range given as offset and length.
    fn read(&self, kind: FileType, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes>;

    /// Writes a file durably: once this returns, the file survives a power loss.
    fn write(&self, kind: FileType, id: &Id, content: Vec<Bytes>) -> io::Result<()>;

    fn remove(&self, kind: FileType, id: &Id) -> io::Result<()>;
}

/// Opens the store at an address.
pub(crate) fn open(
    address: &Address,
    access: &Access,
    network: &Network,
) -> io::Result<Box<dyn Store>> {
    Ok(match address {
        Address::Folder(path) => Box::new(Folder::new(path)),
        Address::Rest(url) => Box::new(Rest::new(url, access, network)),
        Address::Node(name) => Box::new(Rest::of_member(name, network)?),
        Address::S3 {
            url,
            bucket,
            prefix,
        } => Box::new(S3::new(url, bucket, prefix, access, network)?),
        Address::Sftp { host, port, path } => Box::new(Sftp::new(host, *port, path)),
    })
}

/// Whether a file is intact: its id is the hash of its content.
pub(crate) fn is_content_of(id: &Id, content: &[u8]) -> bool {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, content);
    id.to_hex().as_str() == data_encoding::HEXLOWER.encode(hash.as_ref())
}

/// The path of a file within the repository, except on REST servers.
pub(crate) fn path(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    let name = hex.as_str();
    match kind {
        FileType::Config => "config".to_owned(),
        FileType::Pack => format!("data/{}/{name}", &name[..2]),
        FileType::Key | FileType::Snapshot | FileType::Index => {
            format!("{}/{name}", kind.dirname())
        }
    }
}

/// Adapts a store to the library's backend traits, retrying requests and recording every fault.
pub(crate) struct Backend {
    pub(crate) store: Box<dyn Store>,
    pub(crate) place: String,
    pub(crate) patient: bool,
    pub(crate) faults: Faults,
    /// Packs written through this backend that no index references yet.
    pub(crate) loose: Mutex<Vec<Id>>,
}

impl Backend {
    fn loose(&self) -> MutexGuard<'_, Vec<Id>> {
        self.loose.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the packs of a failed backup. No other backup can use them, and they would keep a full disk full.
    pub(crate) fn take_back(&self) {
        for id in std::mem::take(&mut *self.loose()) {
            // If this fails, the pack takes up space until old backups are removed.
            let _left = self.store.remove(FileType::Pack, &id);
        }
    }

    fn tried<T>(&self, what: &str, act: impl Fn(&dyn Store) -> io::Result<T>) -> RusticResult<T> {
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
            let text = format!("{} cannot be {what}: {error}", self.place);
            match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::InvalidData => {
                    self.faults.note_damage(&text);
                }
                _ => self.faults.note(&text),
            }
            return Err(RusticError::new(ErrorKind::Backend, text));
        }
    }
}

/// The error for a truncated file.
fn short() -> io::Error {
    let text = "a file there is shorter than it was";
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn may_pass(error: &io::Error) -> bool {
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
        self.tried("read", |store| store.list(kind))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.tried("read", |store| store.read(kind, id, None))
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
            let bytes = store.read(kind, id, Some((offset, length)))?;
            match u32::try_from(bytes.len()) == Ok(length) {
                true => Ok(bytes),
                false => Err(short()),
            }
        })
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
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
        self.tried("written to", |store| store.write(kind, id, pieces.clone()))?;
        match kind {
            FileType::Pack => self.loose().push(*id),
            FileType::Index => self.loose().clear(),
            FileType::Config | FileType::Key | FileType::Snapshot => {}
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.tried("written to", |store| match store.remove(kind, id) {
            // Another node removed it first, or the response to an earlier attempt was lost.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }
}
