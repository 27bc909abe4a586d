//! Sends an image that was built on this machine to the engine of the connected node.

use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use dunlin_api::client::{ClientError, ExecInput};
use dunlin_api::{ErrorCode, ExecFrame, PING_EVERY};
use dunlin_files::image::{SentImage, spared_files};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::transfer::end;
use crate::context::Context;
use crate::failure::Failure;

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
    if there > 0 {
        let (mut child, archive) = save(image.id)?;
        let spared = spared_files(archive, image.layers, there).await;
        ended(&mut child).await?;
        let sent = send(image.id, spared.map_err(failed)?, namespace, context).await;
        // Some engines refuse an archive that omits layers, even layers that they have.
        match sent {
            Err(Failure::Client(ClientError::Answered(body)))
                if body.code == ErrorCode::Refused => {}
            sent => return sent,
        }
    }
    send(image.id, BTreeSet::new(), namespace, context).await
}

fn save(id: &str) -> Result<(Child, ChildStdout), Failure> {
    let mut child = Command::new("docker")
        .args(["save", id])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let archive = child.stdout.take();
    let archive = archive.ok_or_else(|| failed(io::ErrorKind::BrokenPipe.into()))?;
    Ok((child, archive))
}

/// Checks that `docker` succeeded; otherwise a truncated archive could be taken as complete.
async fn ended(child: &mut Child) -> Result<(), Failure> {
    match timeout(ENDING, child.wait()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Err(error)) => Err(failed(error)),
        Ok(Ok(_)) | Err(_) => Err(failed(io::Error::other("`docker save` has failed"))),
    }
}

async fn send(
    id: &str,
    spared: BTreeSet<String>,
    namespace: &str,
    context: &Context,
) -> Result<(), Failure> {
    let (mut child, archive) = save(id)?;
    let mut archive = SentImage::new(archive, spared);
    let (mut input, mut output) = context.client.load_image(namespace).await?;
    let mut ending = std::pin::pin!(end(&mut output));
    tokio::select! {
        // The response ends first only on failure.
        ended = &mut ending => return Ok(ended?),
        sent = pass(&mut archive, &mut input) => sent.map_err(failed)?,
    }
    ended(&mut child).await?;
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
