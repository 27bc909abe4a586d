//! Deploys a Compose project on this node.
//!
//! The route accepts an archive of the project's files. [`deploy`] takes the files that the cluster stored for an
//! earlier deploy, as edited in the panel. A deploy is decided on a snapshot of the engine's state ([`decide`]), and
//! its changes are written only if that snapshot is still current ([`write`]).

mod decide;
mod handing;
mod sent;
#[cfg(test)]
mod tests;
mod write;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header;
use axum::{Extension, Json};
use dunlin_api::{ARCHIVE_TYPE, DeployedProject, ErrorCode, ProjectQuery};
use dunlin_deploy::Kept;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::failure::{Answer, Failure, Query};
use super::{Caller, Context};
use crate::daemon::handle::Unanswered;
pub(super) use sent::NOWHERE;
use sent::Sent;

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

pub(super) async fn take(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ProjectQuery>,
    request: Request,
) -> Answer<DeployedProject> {
    check_type(&request, &caller)?;
    let turn = context.deploys.turn().await;
    let archive = timeout(TRANSFER, collect(request)).await;
    let archive = archive.map_err(|_elapsed| {
        let text = format!("the archive has not come within {} s", TRANSFER.as_secs());
        Failure::new(ErrorCode::BadRequest, text)
    })??;
    let is_local = caller.is_local();
    let sent = blocking(move || Sent::unpack(&archive, &query, is_local)).await??;
    Ok(Json(hand_in(context, caller, sent, turn).await?))
}

/// Deploys stored project files, including the user's edits.
pub(super) async fn deploy(
    context: Context,
    caller: Caller,
    files: Kept,
    asked: &ProjectQuery,
) -> Result<DeployedProject, Failure> {
    let turn = context.deploys.turn().await;
    hand_in(context, caller, Sent::kept(files, asked), turn).await
}

async fn hand_in(
    context: Context,
    caller: Caller,
    sent: Sent,
    turn: Turn,
) -> Result<DeployedProject, Failure> {
    // The deploy continues if the caller disconnects, because services that it has stopped must be started again.
    let deployed = tokio::spawn(async move {
        let _turn = turn;
        settle(&context, &caller, sent).await
    });
    outcome(deployed).await?
}

/// Deploys a project on behalf of a caller and returns the result.
async fn settle(
    context: &Context,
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
            Err(write::NotWritten::Outdated(_)) if attempts < ATTEMPTS => attempts += 1,
            Err(write::NotWritten::Outdated(service)) => {
                return Err(Unanswered::Outdated(service).into());
            }
            Err(write::NotWritten::Failed(failure)) => return Err(failure),
            Ok(deployed) => return Ok(deployed),
        }
    }
}

/// Refuses content types that a web page can send without a CORS preflight. Browsers cannot reach the Unix socket, so
/// local callers are exempt.
fn check_type(request: &Request, caller: &Caller) -> Result<(), Failure> {
    let kind = request.headers().get(header::CONTENT_TYPE);
    if caller.is_local() || kind.is_some_and(|kind| kind == ARCHIVE_TYPE) {
        return Ok(());
    }
    let text = format!("the request needs the header `Content-Type: {ARCHIVE_TYPE}`");
    Err(Failure::new(ErrorCode::BadRequest, text))
}

async fn collect(request: Request) -> Result<axum::body::Bytes, Failure> {
    let body = Limited::new(request.into_body(), MAX_ARCHIVE);
    let body = body.collect().await.map_err(|error| {
        if !error.is::<LengthLimitError>() {
            return Failure::new(
                ErrorCode::BadRequest,
                format!("the archive is cut: {error}"),
            );
        }
        let text = format!("the archive has more than {} MiB", MAX_ARCHIVE >> 20);
        let failure = Failure::new(ErrorCode::TooLarge, text);
        Failure(
            failure
                .0
                .with_hint("pack only the Compose file and the files that it names"),
        )
    })?;
    Ok(body.to_bytes())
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
