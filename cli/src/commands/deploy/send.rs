//! Sends an image that was built on this machine to the engine of the connected node.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dunlin_api::client::{ClientError, ExecInput};
use dunlin_api::{ErrorCode, ExecFrame, PING_EVERY};
use dunlin_files::image::{SentImage, spared_files};
use tokio::fs::File;
use tokio::io::AsyncSeekExt as _;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::transfer::end;
use crate::context::Context;
use crate::environment::variables;
use crate::failure::Failure;

/// The folder for large temporary files. `/tmp` is often in memory.
const ON_DISK: &str = "/var/tmp";

/// Timeout for `docker save` to exit after its last byte.
const ENDING: Duration = Duration::from_secs(10);

/// An image in the local engine.
pub(super) struct Sent<'a> {
    /// Saving the image by id keeps tags out of the archive.
    pub(super) id: &'a str,
    pub(super) layers: &'a [String],
}

/// Sends an image to the node without the layers that its engine has.
pub(super) async fn image(
    image: &Sent<'_>,
    namespace: &str,
    context: &Context,
) -> Result<(), Failure> {
    let there = context
        .client
        .image_layers(namespace, image.layers.to_vec());
    // Without an answer, all layers are sent.
    let there = there.await.unwrap_or_default();
    // Without room for the archive, all layers are sent too.
    if there > 0
        && let Ok(saved) = save_to_file(image.id).await
    {
        let spared = spared_files(from_start(&saved).await?, image.layers, there).await;
        let lean = SentImage::new(from_start(&saved).await?, spared.map_err(failed)?);
        // Some engines refuse an archive that omits layers, even layers that they have.
        return match send(lean, None, namespace, context).await {
            Err(Failure::Client(ClientError::Answered(body)))
                if body.code == ErrorCode::Refused =>
            {
                let whole = SentImage::new(from_start(&saved).await?, BTreeSet::new());
                send(whole, None, namespace, context).await
            }
            sent => sent,
        };
    }
    let mut child = save(image.id, Stdio::piped()).map_err(failed)?;
    let archive = child.stdout.take();
    let archive = archive.ok_or_else(|| failed(io::ErrorKind::BrokenPipe.into()))?;
    let whole = SentImage::new(archive, BTreeSet::new());
    send(whole, Some(child), namespace, context).await
}

fn save(id: &str, to: Stdio) -> io::Result<Child> {
    Command::new("docker")
        .args(["save", id])
        .stdin(Stdio::null())
        .stdout(to)
        .kill_on_drop(true)
        .spawn()
}

/// An archive says only at its end which files are which layers, so it is read twice. The file has no name, and goes
/// with this process.
async fn save_to_file(id: &str) -> io::Result<File> {
    let folder = if variables().contains_key("TMPDIR") || !Path::new(ON_DISK).is_dir() {
        std::env::temp_dir()
    } else {
        PathBuf::from(ON_DISK)
    };
    let file = tempfile::tempfile_in(folder).or_else(|_read_only| tempfile::tempfile())?;
    let status = save(id, file.try_clone()?.into())?.wait().await?;
    if !status.success() {
        return Err(io::Error::other("`docker save` has failed"));
    }
    Ok(File::from_std(file))
}

async fn from_start(saved: &File) -> Result<File, Failure> {
    let mut file = saved.try_clone().await.map_err(failed)?;
    file.rewind().await.map_err(failed)?;
    Ok(file)
}

/// Checks that `docker` succeeded; otherwise a truncated archive could be taken as complete.
async fn ended(child: &mut Child) -> Result<(), Failure> {
    match timeout(ENDING, child.wait()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Err(error)) => Err(failed(error)),
        Ok(Ok(_)) | Err(_) => Err(failed(io::Error::other("`docker save` has failed"))),
    }
}

/// `writer` is the process that writes the archive meanwhile.
async fn send(
    mut archive: SentImage,
    writer: Option<Child>,
    namespace: &str,
    context: &Context,
) -> Result<(), Failure> {
    let (mut input, mut output) = context.client.load_image(namespace).await?;
    let mut ending = std::pin::pin!(end(&mut output));
    tokio::select! {
        // The response ends first only on failure.
        ended = &mut ending => return Ok(ended?),
        sent = pass(&mut archive, &mut input) => sent.map_err(failed)?,
    }
    if let Some(mut writer) = writer {
        ended(&mut writer).await?;
    }
    input.send(&ExecFrame::InputEnd).await;
    Ok(ending.await?)
}

async fn pass(archive: &mut SentImage, input: &mut ExecInput) -> io::Result<()> {
    loop {
        let frame = match timeout(PING_EVERY, archive.next()).await {
            Ok(None) => return Ok(()),
            Ok(Some(piece)) => ExecFrame::Input(piece?),
            Err(_elapsed) => ExecFrame::Ping,
        };
        // If the node has stopped reading, its response says why.
        if !input.send(&frame).await {
            return Ok(());
        }
    }
}

fn failed(source: io::Error) -> Failure {
    Failure::System {
        message: "cannot send the image that was built here".to_owned(),
        source,
    }
}
