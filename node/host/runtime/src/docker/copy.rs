//! Copies files into and out of containers. The engine does the copying, so images need neither `tar` nor a shell.

use std::time::Duration;

use bollard::errors::Error;
use bollard::query_parameters::{
    ContainerArchiveInfoOptions, DownloadFromContainerOptions, UploadToContainerOptions,
};
use bytes::Bytes;
use futures::StreamExt as _;
use tokio::sync::mpsc;

use super::super::exec::{CUT, ExecInput, ExecOutput, ExecStdio, FileAct, PIECE};
use super::Engine;
use super::execute::{INSPECT_LIMIT, SILENT};
use super::mounted_file::MountedFiles;
use super::start::{message, status};

/// Timeout for transferring an archive. It is long because a user waits for the transfer and can cancel it at any time.
const TRANSFER: Duration = Duration::from_secs(24 * 60 * 60);

/// File mode bits as the engine reports them, in Go's format.
const DIRECTORY: u32 = 1 << 31;
const LINK: u32 = 1 << 27;

/// Performs the file operation, until the stdio streams are cut. Returns `None` if the container does not exist.
pub(super) async fn act(
    engine: &Engine,
    container: &str,
    act: &FileAct,
    stdio: &mut ExecStdio,
) -> Option<Result<i32, String>> {
    let found = match tokio::time::timeout(INSPECT_LIMIT, engine.inspect(container)).await {
        Ok(Ok(found)) => found,
        Ok(Err(error)) if status(&error) == Some(404) => return None,
        Ok(Err(error)) => return Some(Err(message(&error))),
        Err(_elapsed) => return Some(Err(SILENT.to_owned())),
    };
    let ExecStdio { input, output, cut } = stdio;
    let acting = async {
        match act {
            FileAct::Look(path) => look(engine, container, path, output).await,
            FileAct::Read(path) => read(engine, container, path, output).await,
            FileAct::Write(path) => {
                let mounted = MountedFiles::within(path, &found).filter(|_| !engine.remote);
                return write(engine, container, path, mounted, input).await;
            }
        }
        .map_err(|error| message(&error))
    };
    let done = tokio::select! {
        done = acting => done,
        () = cut.cancelled() => Err(CUT.to_owned()),
    };
    Some(done.map(|()| 0))
}

async fn look(
    engine: &Engine,
    container: &str,
    path: &str,
    output: &mpsc::Sender<ExecOutput>,
) -> Result<(), Error> {
    let mut found = stat(engine, container, path).await?;
    if let Some((mode, target)) = &found
        && mode & LINK != 0
        && let Some(there) = stat(engine, container, target).await?
    {
        found = Some(there);
    }
    let word = match found {
        None => return Ok(()),
        Some((mode, _)) if mode & DIRECTORY != 0 => "directory\n",
        Some(_) => "file\n",
    };
    // The client may have disconnected.
    let _gone = output
        .send(ExecOutput::Out(Bytes::from_static(word.as_bytes())))
        .await;
    Ok(())
}

/// Returns the mode and, for a link, its final target. Returns `None` if the path does not exist.
async fn stat(
    engine: &Engine,
    container: &str,
    path: &str,
) -> Result<Option<(u32, String)>, Error> {
    let options = ContainerArchiveInfoOptions {
        path: path.to_owned(),
    };
    let asked = engine
        .client
        .get_container_archive_info(container, Some(options));
    match asked.await {
        Ok(found) => Ok(Some((found.file_mode, found.link_target))),
        Err(error) if status(&error) == Some(404) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn read(
    engine: &Engine,
    container: &str,
    path: &str,
    output: &mpsc::Sender<ExecOutput>,
) -> Result<(), Error> {
    let options = DownloadFromContainerOptions {
        path: path.to_owned(),
    };
    let archive = engine
        .client
        .download_from_container(container, Some(options));
    let mut archive = std::pin::pin!(archive);
    while let Some(bytes) = archive.next().await {
        let mut bytes = bytes?;
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(PIECE));
            if output.send(ExecOutput::Out(piece)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn write(
    engine: &Engine,
    container: &str,
    path: &str,
    mounted: Option<MountedFiles>,
    input: &mut mpsc::Receiver<ExecInput>,
) -> Result<(), String> {
    // Podman would create the folder.
    if engine.is_podman
        && stat(engine, container, path)
            .await
            .map_err(|error| message(&error))?
            .is_none()
    {
        return Err(format!("the container has no directory {path}"));
    }
    let (_, none) = mpsc::channel(1);
    let input = std::mem::replace(input, none);
    let archive = futures::stream::unfold(input, |mut input| async {
        loop {
            match input.recv().await {
                Some(ExecInput::Bytes(bytes)) => return Some((bytes, input)),
                Some(ExecInput::End) => return None,
                Some(ExecInput::Resize(..)) => {}
                // A partial archive must not look complete. The stdio streams are about to be cut.
                None => std::future::pending().await,
            }
        }
    });
    let (mut archive, mut head) = (Box::pin(archive.fuse()), Vec::new());
    if let Some(mounted) = mounted
        && mounted
            .overwrite(&mut archive, &mut head)
            .await
            .map_err(|error| error.to_string())?
    {
        return Ok(());
    }
    let options = UploadToContainerOptions {
        path: path.to_owned(),
        no_overwrite_dir_non_dir: Some("true".to_owned()),
        // Podman's default gives the files to the container's user.
        copy_uidgid: Some("false".to_owned()),
    };
    let client = engine.client.clone().with_timeout(TRANSFER);
    let archive = bollard::body_stream(futures::stream::iter([Bytes::from(head)]).chain(archive));
    client
        .upload_to_container(container, Some(options), archive)
        .await
        .map_err(|error| message(&error))
}
