//! The reasons why a path of this host cannot serve as a volume.

use std::io;
use std::path::PathBuf;

use dunlin_state::model::VolumeId;

#[derive(Debug, thiserror::Error)]
pub enum PathError {
    #[error("{0} is missing: mount it again, restore it, or create it to start empty")]
    Missing(PathBuf),
    #[error("{0} is a folder, but was deployed as a file: run `dunlin deploy` on this host")]
    IsFolder(PathBuf),
    #[error("{0} is no folder, but was deployed as one: run `dunlin deploy` on this host")]
    IsNoFolder(PathBuf),
    #[error("{0} is not linked to its volume any more: restore the volume")]
    Unlinked(PathBuf),
    #[error(
        "the disk of {0} is not mounted, or is another one: mount it again; to accept what is there now, stop its services and run `dunlin volume create --force {1}`"
    )]
    OtherDisk(PathBuf, VolumeId),
    #[error(
        "no disk is mounted at {0} any more: mount it again, or remove that folder if the disk is gone for good"
    )]
    Unmounted(PathBuf),
    #[error(
        "{0} is a mount point within the data, so the data cannot be replaced: unmount it first"
    )]
    InnerMount(PathBuf),
    #[error("the disk of {0} has no room for {1} MiB beside its present files: free space there")]
    NoRoom(PathBuf, u64),
    #[error("the daemon cannot write to {0}: make it writable")]
    ReadOnly(PathBuf),
    #[error("the files of {0} are being replaced: try again when that has ended")]
    Unfinished(PathBuf),
    #[error("{0} is a symbolic link, which a container may have made: remove it")]
    Link(PathBuf),
    #[error("{0} is a link to {1}, which is missing: create that, or remove the link")]
    BrokenLink(PathBuf, PathBuf),
    #[error("{0} overlaps {1}, which is or was another volume: mount a separate folder")]
    Overlaps(PathBuf, PathBuf),
    #[error("{0} does not lie in the managed directory of its project")]
    Unmanaged(PathBuf),
    #[error("the data of volume {0} cannot be put at {1}: {2}")]
    NotPublished(VolumeId, PathBuf, Box<Self>),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<rustix::io::Errno> for PathError {
    fn from(error: rustix::io::Errno) -> Self {
        Self::Io(error.into())
    }
}

impl From<PathError> for io::Error {
    fn from(error: PathError) -> Self {
        Self::other(error)
    }
}
