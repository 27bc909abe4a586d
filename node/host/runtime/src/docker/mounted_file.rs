//! Overwrites a file that is mounted by itself. The engine would delete it first, which a mount does not allow.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bollard::models::ContainerInspectResponse;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use rustix::fs::{FallocateFlags, Mode, OFlags, ResolveFlags, fallocate, openat2};
use rustix::io::Errno;

use super::stale_mounts::root_of;
use crate::kernel::SystemCall;

/// The file is kept in memory until it is complete, so that a broken connection leaves the old content.
const MAX_BYTES: usize = 16 << 20;

/// Enough of an archive for the headers of its first entry.
const HEAD: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum OverwriteError {
    #[error("{0} is mounted by itself, so it must be copied alone, and have at most 16 MiB")]
    TooMuch(PathBuf),
    #[error(
        "{0} was replaced on its host after the container had mounted it: restart the service first"
    )]
    Stale(PathBuf),
    #[error("cannot write {0}: {1}")]
    Io(PathBuf, io::Error),
}

/// The writable bind mounts in one directory of a container.
pub(super) struct MountedFiles {
    directory: PathBuf,
    /// The path on the host for each path in the container.
    sources: BTreeMap<PathBuf, PathBuf>,
    pid: i64,
    container: String,
}

impl MountedFiles {
    pub(super) fn within(directory: &str, found: &ContainerInspectResponse) -> Option<Self> {
        let writable = found
            .mounts
            .iter()
            .flatten()
            .filter(|one| one.rw == Some(true));
        let sources = BTreeMap::from_iter(writable.filter_map(|one| {
            let target = PathBuf::from(one.destination.as_ref()?);
            (target.parent()? == Path::new(directory))
                .then_some((target, one.source.as_ref()?.into()))
        }));
        (!sources.is_empty()).then_some(Self {
            directory: directory.into(),
            sources,
            pid: found.state.as_ref()?.pid?,
            container: found.id.clone()?,
        })
    }

    /// Returns false if the archive begins with another entry. `read` then has the bytes that were taken from it.
    pub(super) async fn overwrite(
        self,
        archive: &mut (impl Stream<Item = Bytes> + Unpin),
        read: &mut Vec<u8>,
    ) -> Result<bool, OverwriteError> {
        fill(read, archive, HEAD).await;
        let Some(target) = self.first_file(read) else {
            return Ok(false);
        };
        fill(read, archive, MAX_BYTES + HEAD).await;
        let (archive, path) = (std::mem::take(read), target.clone());
        tokio::task::spawn_blocking(move || self.write(&path, &archive))
            .await
            .map_err(|error| OverwriteError::Io(target, error.into()))??;
        Ok(true)
    }

    fn first_file(&self, head: &[u8]) -> Option<PathBuf> {
        let mut archive = tar::Archive::new(head);
        let entry = archive.entries().ok()?.next()?.ok()?;
        let target = self.directory.join(entry.path().ok()?);
        (entry.header().entry_type().is_file() && self.sources.contains_key(&target))
            .then_some(target)
    }

    fn write(&self, target: &Path, archive: &[u8]) -> Result<(), OverwriteError> {
        let failed = |error| OverwriteError::Io(target.to_owned(), error);
        let content =
            only_content(archive).ok_or_else(|| OverwriteError::TooMuch(target.to_owned()))?;
        // Through the container's root, because a container may have replaced the path on the host with a link.
        let root = root_of(self.pid, &self.container).ok_or_else(|| {
            failed(io::Error::other(
                "the daemon cannot look into the container",
            ))
        })?;
        SystemCall::Openat2
            .require()
            .map_err(|missing| failed(missing.into()))?;
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = openat2(&root, target, flags, Mode::empty(), ResolveFlags::IN_ROOT);
        let mut file = File::from(opened.map_err(|error| failed(error.into()))?);
        let inside = file.metadata().map_err(failed)?;
        if !inside.is_file() {
            return Err(failed(io::Error::other("it is no regular file")));
        }
        if !fs::metadata(&self.sources[target]).is_ok_and(|outside| outside.ino() == inside.ino()) {
            return Err(OverwriteError::Stale(target.to_owned()));
        }
        // A full disk must fail before the first byte is replaced. Some file systems cannot reserve room.
        if let Err(full @ (Errno::NOSPC | Errno::DQUOT)) =
            fallocate(&file, FallocateFlags::KEEP_SIZE, 0, content.len() as u64)
        {
            return Err(failed(full.into()));
        }
        file.write_all(content)
            .and_then(|()| file.set_len(content.len() as u64))
            .and_then(|()| file.sync_all())
            .map_err(failed)
    }
}

async fn fill(read: &mut Vec<u8>, archive: &mut (impl Stream<Item = Bytes> + Unpin), most: usize) {
    while read.len() < most
        && let Some(bytes) = archive.next().await
    {
        read.extend(bytes);
    }
}

/// `None` unless the archive has one entry, and all of it.
fn only_content(bytes: &[u8]) -> Option<&[u8]> {
    let mut archive = tar::Archive::new(bytes);
    let mut entries = archive.entries().ok()?;
    let entry = entries.next()?.ok()?;
    let start = usize::try_from(entry.raw_file_position()).ok()?;
    let size = usize::try_from(entry.size())
        .ok()
        .filter(|size| *size <= MAX_BYTES)?;
    entries
        .next()
        .map_or(bytes.get(start..start + size), |_| None)
}
