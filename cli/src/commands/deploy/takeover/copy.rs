//! Copies an engine volume or a folder into a cluster volume.
//!
//! `docker cp` returns a container's files as an archive, whether or not it runs. The copy uses a helper container that
//! mounts only the data, has no program and is never started. A container of the project would not do, because it may
//! have other mounts below that path.

use std::process::Stdio;
use std::time::Instant;

use bytes::Bytes;
use dunlin_api::client::ExecInput;
use dunlin_api::{ExecFrame, PING_EVERY, VolumeTarget};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Child;
use tokio::time::timeout;

use super::docker::{command, docker, failed};
use super::find::Move;
use crate::commands::deploy::transfer::end;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{duration, size};

/// Bytes of an archive in one frame.
const PIECE: usize = 32 * 1024;

/// Where the helper container mounts the volume.
const PLACE: &str = "/volume";

/// Creates an empty image and returns its id.
pub(super) async fn image() -> Result<String, Failure> {
    /// Two empty blocks end an archive.
    const EMPTY: [u8; 1024] = [0; 1024];
    let words = ["import", "-"];
    let mut child = command(&words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| failed(&words, e))?;
    if let Some(mut input) = child.stdin.take() {
        input
            .write_all(&EMPTY)
            .await
            .map_err(|e| failed(&words, e))?;
    }
    let output = child.wait_with_output().await;
    let output = output.map_err(|e| failed(&words, e))?;
    let id = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    match output.status.success() && !id.is_empty() {
        true => Ok(id),
        false => {
            let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(failed(&words, std::io::Error::other(said)))
        }
    }
}

/// Removes the image, and any container left by an aborted copy.
pub(super) async fn sweep(image: &str) -> Result<(), Failure> {
    let filter = format!("ancestor={image}");
    let left = docker(&["ps", "--all", "--quiet", "--filter", &filter]).await?;
    for container in left.split_whitespace() {
        docker(&["rm", container]).await?;
    }
    docker(&["rmi", image]).await.map(drop)
}

pub(super) async fn volume(image: &str, one: &Move, context: &mut Context) -> Result<(), Failure> {
    let begun = Instant::now();
    let (kind, more) = match one.from.starts_with('/') {
        true => ("bind", ""),
        false => ("volume", ",volume-nocopy"),
    };
    let mount = format!("type={kind},src={},dst={PLACE},readonly{more}", one.from);
    let words = [
        "create",
        "--network",
        "none",
        "--mount",
        &mount,
        image,
        "none",
    ];
    let container = docker(&words).await?;
    let container = container.trim();
    let sent = send(container, one, context).await;
    docker(&["rm", container]).await?;
    let bytes = sent?;
    let time = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    let (size, time) = (size(bytes), duration(time));
    let note = format!("copied {}: {size} in {time}", one.shown);
    Ok(context.out.note(note)?)
}

async fn send(container: &str, one: &Move, context: &Context) -> Result<u64, Failure> {
    let target = VolumeTarget::default();
    let (mut input, mut output) = context.client.import_volume(&one.to, &target).await?;
    let path = format!("{container}:{PLACE}/.");
    let words = ["cp", &path, "-"];
    let mut child = command(&words)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| failed(&words, e))?;
    let mut ending = std::pin::pin!(end(&mut output));
    tokio::select! {
        // The response ends first only on failure.
        ended = &mut ending => Ok(ended.map(|()| 0)?),
        fed = feed(&mut child, &mut input) => {
            let bytes = fed.map_err(|e| failed(&words, e))?;
            ending.await?;
            Ok(bytes)
        }
    }
}

/// Sends the archive. The end frame is sent only if the command succeeded; otherwise a truncated archive could be taken
/// as complete.
async fn feed(child: &mut Child, to: &mut ExecInput) -> std::io::Result<u64> {
    let mut from = child.stdout.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
    let mut buffer = vec![0; PIECE];
    let mut bytes = 0;
    loop {
        let frame = match timeout(PING_EVERY, from.read(&mut buffer)).await {
            Ok(Ok(0)) => break,
            Ok(Ok(count)) => {
                bytes += count as u64;
                ExecFrame::Input(Bytes::copy_from_slice(&buffer[..count]))
            }
            Ok(Err(error)) => return Err(error),
            Err(_elapsed) => ExecFrame::Ping,
        };
        // If the node has stopped reading, its response says why.
        if !to.send(&frame).await {
            return Ok(bytes);
        }
    }
    let mut said = String::new();
    if let Some(mut errors) = child.stderr.take() {
        errors.read_to_string(&mut said).await?;
    }
    if !child.wait().await?.success() {
        return Err(std::io::Error::other(said.trim().to_owned()));
    }
    to.send(&ExecFrame::InputEnd).await;
    Ok(bytes)
}
