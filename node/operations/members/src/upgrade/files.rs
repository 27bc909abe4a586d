//! The files of an upgrade. A file has its digest as its name only once its content has been checked.

use std::io::{self, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_api::{ErrorCode, Upgrade, UpgradeFile, op};
use dunlin_base::streams::{Destination, Stream, StreamRequest};
use dunlin_base::{Answer, Failure, Upload};
use dunlin_files::durable;
use futures::TryStreamExt;
use tokio::fs::{self, File};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::compat::FuturesAsyncReadCompatExt;

use super::frames;
use super::record::{self, folder};
use crate::Members;

const SILENCE: Duration = Duration::from_secs(30);
/// For how long an uploaded file waits for its upgrade.
const UNUSED: Duration = Duration::from_secs(3_600);

pub(super) fn path(context: &Members, digest: &str) -> io::Result<PathBuf> {
    let digest = blake3::Hash::from_hex(digest).map_err(|bad| io::Error::other(bad.to_string()))?;
    Ok(folder(&context.info.data_dir).join(digest.to_string()))
}

pub(super) fn has(context: &Members, file: &UpgradeFile) -> bool {
    path(context, &file.digest)
        .and_then(std::fs::metadata)
        .is_ok_and(|found| found.len() == file.size)
}

pub(super) async fn digest(path: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    tokio::task::spawn_blocking(move || {
        let (mut hasher, mut buffer) = (blake3::Hasher::new(), vec![0; 1 << 18]);
        while let length @ 1.. = io::Read::read(&mut file, &mut buffer)? {
            hasher.update(&buffer[..length]);
        }
        Ok(hasher.finalize().to_string())
    })
    .await?
}

pub(super) async fn copy(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<u64> {
    let (mut buffer, mut copied) = (vec![0; 1 << 18], 0);
    while let length @ 1.. = timeout(SILENCE, from.read(&mut buffer)).await?? {
        timeout(SILENCE, to.write_all(&buffer[..length])).await??;
        copied += length as u64;
    }
    timeout(SILENCE, to.flush()).await??;
    Ok(copied)
}

async fn append(context: &Members, part: &Path) -> io::Result<File> {
    if !dunlin_base::host::has_room(&context.info.data_dir, true) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    fs::create_dir_all(folder(&context.info.data_dir)).await?;
    File::options().create(true).append(true).open(part).await
}

async fn keep(file: File, part: PathBuf, whole: PathBuf) -> io::Result<()> {
    let file = file.into_std().await;
    tokio::task::spawn_blocking(move || durable::replace(&file, &part, &whole)).await?
}

pub async fn upload(context: &Members, call: Upload<op::UploadProgram>) -> Answer<UpgradeFile> {
    context.require_admin().await?;
    tidy(context, context.access().trust.settings.upgrade(), None);
    let part = folder(&context.info.data_dir).join(format!(
        "{}.part",
        context.info.started.elapsed().as_nanos()
    ));
    let stored = async {
        let mut file = append(context, &part).await?;
        let size = copy(
            call.body
                .into_async_read()
                .compat()
                .take(UpgradeFile::MAX_BYTES + 1),
            &mut file,
        )
        .await?;
        if size > UpgradeFile::MAX_BYTES {
            return Err(io::Error::other("it is larger than 1 GiB"));
        }
        let digest = digest(&part).await?;
        keep(file, part.clone(), path(context, &digest)?).await?;
        Ok(UpgradeFile {
            digest,
            size,
            ..UpgradeFile::default()
        })
    };
    stored.await.map_err(|error| {
        let _none = std::fs::remove_file(&part);
        Failure::new(
            ErrorCode::NotDurable,
            format!("{} cannot store the file: {error}", context.name),
        )
    })
}

pub async fn serve(
    context: &Members,
    mut stream: Stream,
    digest: &str,
    offset: u64,
    compressed: bool,
) {
    let sent = async {
        let mut file = File::open(path(context, digest)?).await?;
        file.seek(SeekFrom::Start(offset)).await?;
        match compressed {
            true => frames::send(file, &mut stream).await?,
            false => drop(copy(file, &mut stream).await?),
        }
        // Dropping the stream before the peer does would discard the bytes in flight.
        timeout(SILENCE, stream.read(&mut [0])).await?
    };
    if let Err(error) = sent.await {
        tracing::debug!(%error, "a file of an upgrade was not sent");
    }
}

/// Continues where an earlier attempt has ended.
pub(super) async fn fetch(
    context: &Members,
    wanted: &UpgradeFile,
    from: &Destination,
) -> io::Result<()> {
    let whole = path(context, &wanted.digest)?;
    let part = whole.with_extension("part");
    let mut file = append(context, &part).await?;
    let offset = file.metadata().await?.len();
    let compressed = !wanted.package;
    let stream = context
        .streams
        .open(
            from,
            StreamRequest::Program {
                digest: wanted.digest.clone(),
                offset,
                compressed,
            },
        )
        .await;
    let stream = stream.map_err(|failure| io::Error::other(failure.0))?;
    let missing = wanted.size.saturating_sub(offset);
    if compressed {
        frames::receive(stream, &mut file, missing).await?;
    } else if copy(stream.take(missing), &mut file).await? < missing {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if digest(&part).await? != wanted.digest {
        fs::remove_file(part).await?;
        return Err(io::Error::other(
            "it differs from the file that the admin has signed",
        ));
    }
    keep(file, part, whole).await
}

/// Deletes the files of the `previous` upgrade, and others that have waited in vain.
pub(super) fn tidy(context: &Members, present: Option<&Upgrade>, previous: Option<&Upgrade>) {
    for entry in std::fs::read_dir(folder(&context.info.data_dir))
        .into_iter()
        .flatten()
        .flatten()
    {
        let path = entry.path();
        let name = path.file_stem().unwrap_or_default();
        let is_of = |upgrade: Option<&Upgrade>| {
            upgrade
                .iter()
                .flat_map(|upgrade| &upgrade.files)
                .any(|file| *name == *file.digest)
        };
        let is_old = entry
            .metadata()
            .and_then(|file| file.modified())
            .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > UNUSED));
        let is_needed = name == record::FILE
            || path == record::candidate(&context.info.data_dir)
            || is_of(present);
        if !is_needed && (is_old || is_of(previous)) {
            let _stays = std::fs::remove_file(path);
        }
    }
}
