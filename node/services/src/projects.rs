//! Deploys a Compose project on this node.
//!
//! The route accepts an archive of the project's files. [`deploy`] takes the files that the cluster stored for an
//! earlier deploy, as edited in the panel. A deploy is decided on a snapshot of the engine's state ([`decide`]), and
//! its changes are written only if that snapshot is still current ([`write`]).

mod decide;

mod sent;
#[cfg(test)]
mod tests;
mod write;

use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{DeployedProject, ErrorBody, ErrorCode, ProjectQuery, op};
use dunlin_base::{Answer, ByteStream, Caller, Failure, Upload};
use dunlin_deploy::Kept;
use futures::StreamExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::sent::Sent;
use crate::Services;

pub use sent::NOWHERE;

/// Maximum archive size in bytes. The largest of several hundred published applications needs a twentieth of this.
const MAX_ARCHIVE: usize = 8 << 20;

/// Timeout for the upload of an archive.
const TRANSFER: Duration = Duration::from_secs(60);

/// Maximum concurrent deploys. Each holds an archive in memory, and parsing it is CPU-bound.
const AT_ONCE: usize = 4;

/// Maximum attempts to decide a deploy while the cluster's state keeps changing.
const ATTEMPTS: usize = 3;

/// Limits the number of concurrent deploys.
#[derive(Debug, Clone)]
pub(crate) struct Deploys(Arc<Semaphore>);

/// A deploy permit, released on drop. The semaphore is never closed, so this is never `None`.
type Turn = Option<OwnedSemaphorePermit>;

impl Deploys {
    async fn turn(&self) -> Turn {
        Arc::clone(&self.0).acquire_owned().await.ok()
    }
}

impl Default for Deploys {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

pub async fn take(context: &Services, call: Upload<op::DeployProject>) -> Answer<DeployedProject> {
    let (caller, query, request) = (call.caller, call.query, call.body);

    let turn = context.deploys.turn().await;
    let archive = timeout(TRANSFER, collect(request)).await;
    let archive = archive.map_err(|_elapsed| {
        let text = format!("the archive has not come within {} s", TRANSFER.as_secs());
        Failure::new(ErrorCode::BadRequest, text)
    })??;
    let is_local = caller.is_local();
    let sent = blocking(move || Sent::unpack(&archive, &query, is_local)).await??;
    hand_in(context.clone(), caller, sent, turn).await
}

/// Deploys stored project files, including the user's edits.
pub async fn deploy(
    context: Services,
    caller: Caller,
    files: Kept,
    asked: &ProjectQuery,
) -> Result<DeployedProject, Failure> {
    let turn = context.deploys.turn().await;
    hand_in(context, caller, Sent::kept(files, asked), turn).await
}

async fn hand_in(
    context: Services,
    caller: Caller,
    sent: Sent,
    turn: Turn,
) -> Result<DeployedProject, Failure> {
    // The deploy continues if the caller disconnects, because services that it has stopped must be started again.
    let tasks = context.tasks.clone();
    let deployed = Box::pin(async move {
        let _turn = turn;
        settle(&context, &caller, sent).await
    });
    tasks.finish(deployed).await
}

/// Deploys a project on behalf of a caller and returns the result.
async fn settle(
    context: &Services,
    caller: &Caller,
    sent: Sent,
) -> Result<DeployedProject, Failure> {
    let sent = Arc::new(sent);
    let asked = sent.asked();
    let mut attempts = 1;
    loop {
        let decided = decide::decide(context, caller, &sent).await?;
        let written = match asked.dry_run {
            true => write::plan(context, caller, decided).await,
            false => write::write(context, caller, decided, asked.remove_orphans).await,
        };
        match written {
            Err(Failure(body)) if body.code == ErrorCode::Conflict && attempts < ATTEMPTS => {
                attempts += 1
            }
            ended => return ended,
        }
    }
}

async fn collect(mut upload: ByteStream) -> Result<Vec<u8>, Failure> {
    let mut archive = Vec::new();
    while let Some(piece) = upload.next().await {
        let cut = |error| {
            Failure::new(
                ErrorCode::BadRequest,
                format!("the archive is cut: {error}"),
            )
        };
        archive.extend_from_slice(&piece.map_err(cut)?);
        if archive.len() > MAX_ARCHIVE {
            let text = format!("the archive has more than {} MiB", MAX_ARCHIVE >> 20);
            let hint = "pack only the Compose file and the files that it names";
            return Err(Failure(
                ErrorBody::new(ErrorCode::TooLarge, text).with_hint(hint),
            ));
        }
    }
    Ok(archive)
}

/// Runs CPU-bound work on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    outcome(tokio::task::spawn_blocking(work)).await
}

async fn outcome<T>(task: JoinHandle<T>) -> Result<T, Failure> {
    let done = task.await;
    done.map_err(|error| Failure::new(ErrorCode::Internal, format!("the deploy failed: {error}")))
}
