//! A blob that is downloaded once, while the local engine and other nodes already read it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Bytes that are read or written at a time.
const PIECE: usize = 128 * 1024;

#[derive(Debug, Clone, Default)]
struct Progress {
    written: u64,
    /// Why the download was given up.
    fault: Option<String>,
}

/// The file is unlinked, so a crash of the daemon leaves nothing behind.
#[derive(Debug)]
pub(super) struct Blob {
    file: Arc<File>,
    pub(super) size: u64,
    progress: watch::Sender<Progress>,
}

impl Blob {
    pub(super) fn new(folder: &Path, size: u64) -> io::Result<Self> {
        let mut name = [0; 8];
        getrandom::fill(&mut name).map_err(io::Error::other)?;
        let path = folder.join(format!("blob-{:016x}", u64::from_le_bytes(name)));
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        std::fs::remove_file(path)?;
        Ok(Self {
            file: Arc::new(file),
            size,
            progress: watch::Sender::default(),
        })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.progress.borrow().fault.is_some()
    }

    pub(super) fn written(&self) -> u64 {
        self.progress.borrow().written
    }

    /// Appends the pieces. After an error the bytes so far stay, and another source can send the rest.
    pub(super) async fn fill(
        &self,
        pieces: impl Stream<Item = io::Result<Bytes>> + Unpin,
        silence: Duration,
    ) -> io::Result<()> {
        let mut at = self.written();
        // One trip to the blocking pool for all pieces that have arrived.
        let mut batches = pieces.ready_chunks(16);
        while let Some(batch) = timeout(silence, batches.next()).await? {
            let (file, size) = (Arc::clone(&self.file), self.size);
            let written = spawn_blocking(move || {
                let written = batch.into_iter().try_for_each(|piece| {
                    let piece = piece?;
                    let end = at + piece.len() as u64;
                    if end > size {
                        return Err(io::Error::other("it is longer than its manifest says"));
                    }
                    file.write_all_at(&piece, at).map(|()| at = end)
                });
                (at, written)
            });
            let (end, written) = written.await.map_err(io::Error::other)?;
            at = end;
            self.progress.send_modify(|progress| progress.written = end);
            written?;
        }
        match at == self.size {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    pub(super) fn fail(&self, fault: &io::Error) {
        let fault = Some(fault.to_string());
        self.progress.send_modify(|progress| progress.fault = fault);
    }

    /// The bytes from an offset on, including those that are still to come.
    pub(super) fn read(self: Arc<Self>, from: u64) -> BoxStream<'static, io::Result<Bytes>> {
        let progress = self.progress.subscribe();
        let reading = (self, progress, from);
        stream::try_unfold(reading, async |(blob, mut progress, at)| {
            if at >= blob.size {
                return Ok(None);
            }
            let come = progress.wait_for(|now| now.written > at || now.fault.is_some());
            let come = come.await.map_err(io::Error::other)?.clone();
            if come.written <= at {
                return Err(io::Error::other(come.fault.unwrap_or_default()));
            }
            let there = usize::try_from(come.written - at).unwrap_or(PIECE);
            let file = Arc::clone(&blob.file);
            let read = spawn_blocking(move || {
                let mut piece = vec![0; there.min(PIECE)];
                file.read_exact_at(&mut piece, at).map(|()| piece)
            });
            let piece = read.await.map_err(io::Error::other)??;
            let next = at + piece.len() as u64;
            Ok(Some((Bytes::from(piece), (blob, progress, next))))
        })
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;

    use super::*;

    fn pieces(all: &[&'static str]) -> impl Stream<Item = io::Result<Bytes>> + Unpin + use<> {
        let all: Vec<_> = all.iter().map(|piece| Ok(Bytes::from(*piece))).collect();
        stream::iter(all)
    }

    async fn whole(blob: &Arc<Blob>, from: u64) -> io::Result<Vec<u8>> {
        let pieces: Vec<Bytes> = Arc::clone(blob).read(from).try_collect().await?;
        Ok(pieces.concat())
    }

    #[tokio::test]
    async fn readers_follow_a_download_that_resumes() {
        let folder = tempfile::tempdir().unwrap();
        let blob = Arc::new(Blob::new(folder.path(), 6).unwrap());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        let filling = async {
            assert!(
                blob.fill(pieces(&["ab", "c"]), Duration::MAX)
                    .await
                    .is_err(),
                "it is cut"
            );
            blob.fill(pieces(&["def"]), Duration::MAX).await.unwrap();
        };
        let (first, rest, ()) = tokio::join!(whole(&blob, 0), whole(&blob, 4), filling);
        assert_eq!(first.unwrap(), b"abcdef");
        assert_eq!(rest.unwrap(), b"ef");
        assert!(
            blob.fill(pieces(&["g"]), Duration::MAX).await.is_err(),
            "it is too long"
        );
    }

    #[tokio::test]
    async fn readers_learn_that_a_download_failed() {
        let folder = tempfile::tempdir().unwrap();
        let blob = Arc::new(Blob::new(folder.path(), 6).unwrap());
        blob.fill(pieces(&["abc"]), Duration::MAX)
            .await
            .unwrap_err();
        blob.fail(&io::Error::other("no source has it"));
        assert_eq!(
            whole(&blob, 0).await.unwrap_err().to_string(),
            "no source has it"
        );
        assert!(blob.has_failed());
    }
}
