//! Storage backends for the files of a repository.

mod backend;
mod folder;
mod rest;
mod s3;
mod sftp;

use std::io;

use bytes::Bytes;
use rustic_core::{FileType, Id};

use crate::{Access, Address, Network};

pub(crate) use backend::{Backend, may_pass};
pub(crate) use folder::Folder;
use rest::Rest;
pub(crate) use rest::{LIST_TYPE, Listed};
use s3::S3;
use sftp::Sftp;

/// The kinds of files in a repository. The library knows no locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Config,
    Index,
    Key,
    Lock,
    Pack,
    Snapshot,
}

impl Kind {
    pub(crate) const FOLDERS: [Self; 5] = [
        Self::Index,
        Self::Key,
        Self::Lock,
        Self::Pack,
        Self::Snapshot,
    ];

    pub(crate) fn dirname(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Index => "index",
            Self::Key => "keys",
            Self::Lock => "locks",
            Self::Pack => "data",
            Self::Snapshot => "snapshots",
        }
    }
}

impl From<FileType> for Kind {
    fn from(kind: FileType) -> Self {
        match kind {
            FileType::Config => Self::Config,
            FileType::Index => Self::Index,
            FileType::Key => Self::Key,
            FileType::Pack => Self::Pack,
            FileType::Snapshot => Self::Snapshot,
        }
    }
}

/// Stores the files of a repository. Each file has a kind and an id, and is immutable.
pub(crate) trait Store: Send + Sync + 'static {
    /// Prepares the store for a new repository.
    fn create(&self) -> io::Result<()>;

    /// Lists the files of a kind, with their sizes. Empty if there is no repository.
    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u32)>>;

    /// Reads a whole file, or the range given as offset and length.
    fn read(&self, kind: Kind, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes>;

    /// Writes a file durably: once this returns, the file survives a power loss.
    fn write(&self, kind: Kind, id: &Id, content: Vec<Bytes>) -> io::Result<()>;

    fn remove(&self, kind: Kind, id: &Id) -> io::Result<()>;
}

/// Opens the store at an address.
pub(crate) fn open(
    address: &Address,
    access: &Access,
    network: &Network,
) -> io::Result<Box<dyn Store>> {
    Ok(match address {
        Address::Folder(path) => Box::new(Folder::new(path)),
        Address::Rest { server, path } => Box::new(Rest::new(server, path, access, network)),
        Address::Node(name) => Box::new(Rest::of_member(name, network)?),
        Address::S3 {
            server,
            bucket,
            prefix,
        } => Box::new(S3::new(server, bucket, prefix, access, network)?),
        Address::Sftp { host, port, path } => Box::new(Sftp::new(host, *port, path)),
    })
}

/// The id of a file or blob is the hash of its content.
pub(crate) fn id_of(content: &[u8]) -> Id {
    let mut id = [0; 32];
    id.copy_from_slice(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, content).as_ref());
    Id::new(id)
}

/// A name for a file that is still being written, which `restic` ignores. Nodes that share a folder may have the same pid.
fn part_name() -> String {
    format!(".dunlin-part-{:.16}", Id::random().to_hex().as_str())
}

/// The path of a file within the repository, except on REST servers.
pub(crate) fn path(kind: Kind, id: &Id) -> String {
    let hex = id.to_hex();
    let name = hex.as_str();
    match kind {
        Kind::Config => "config".to_owned(),
        Kind::Pack => format!("data/{}/{name}", &name[..2]),
        Kind::Lock | Kind::Key | Kind::Snapshot | Kind::Index => {
            format!("{}/{name}", kind.dirname())
        }
    }
}

/// The error for a truncated file.
fn short() -> io::Error {
    let text = "a file there is shorter than it was";
    io::Error::new(io::ErrorKind::InvalidData, text)
}
