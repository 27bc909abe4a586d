//! Deploys a Compose project on this node.
//!
//! Its files come from the command line, an archive, the [`stored`] files with a user's changes, or a commit. All
//! of them pass through [`settle`]: a deploy is decided on a snapshot of the engine's state ([`decide`]), and its changes
//! are written only if that snapshot is still current ([`write`]).

pub(crate) mod approvals;
pub mod automatic;
pub(crate) mod checkout;
pub(crate) mod configs;
pub mod copy;
mod decide;
mod detached;
pub mod file_list;
pub(crate) mod hooks;
mod lines;
pub mod merger;
pub(crate) mod objects;
pub(crate) mod parts;
pub mod planner;
mod process;
mod release;
pub mod rollback;
mod sent;
pub mod stored;
pub mod submit;
mod submitted;
#[cfg(test)]
mod tests;
pub(crate) mod unfetched;
pub mod with_data;
mod write;

use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{
    Cause, DeployedProject, ErrorBody, ErrorCode, SubmissionAnswer, SubmissionQuery, op,
};
use dunlin_base::turns::Turn;
use dunlin_base::{Answer, ByteStream, Caller, Failure, Upload};
use dunlin_state::model::{ContentId, ItemKey, ItemKind};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use tokio::time::timeout;

use self::checkout::BuildOrder;
use self::planner::{Files, Job};
use crate::Services;

/// Maximum archive size in bytes. The largest of several hundred published applications needs a twentieth of this.
const MAX_ARCHIVE: usize = 8 << 20;

/// Timeout for the upload of an archive.
const TRANSFER: Duration = Duration::from_secs(60);

/// Maximum concurrent deploys. Each holds an archive in memory, and a [`planner`].
pub(crate) const AT_ONCE: usize = 3;

/// Maximum attempts to decide a deploy while the cluster's state keeps changing. Of the deploys of one project that
/// run at the same time, one succeeds in each round.
const ATTEMPTS: usize = 64;

/// The same for another conflict, which another deploy may have caused as well.
const OTHER_ATTEMPTS: usize = 3;

pub async fn take(context: &Services, call: Upload<op::DeployProject>) -> Answer<DeployedProject> {
    let (caller, query, request) = (call.caller, call.query, call.body);

    let turn = context.deploys.take(&caller).await;
    let archive = receive(request, MAX_ARCHIVE).await?;
    let files = Files::Archive {
        length: archive.len(),
        is_local: caller.is_local(),
    };
    settle(
        context,
        &caller,
        (&Job { files, query }, &archive),
        &Terms::default(),
        turn,
        Box::pin(std::future::pending()),
    )
    .await?
    .deployed()
}

/// What the daemon adds to the planner's decision.
#[derive(Default)]
pub(crate) struct Terms {
    /// An item that must still have this content.
    pub(crate) unchanged: Option<(ItemKind, ItemKey, ContentId)>,
    /// The state that the stored objects must still have, if the files replace them as a whole.
    pub(crate) basis: Option<String>,
    /// Whether the deploy only merges stored objects. If none of them is left, it removes the files.
    pub(crate) is_merge: bool,
    /// Whether the project must not have stored files yet.
    pub(crate) is_new: bool,
    /// The repository for which this node must have a majority.
    pub(crate) repository: Option<dunlin_state::model::ProjectKey>,
    /// Set if the deploy is a step of a rollback.
    pub(crate) restores: Option<rollback::Restores>,
    /// The options of the command line.
    pub(crate) submitted: Option<SubmissionQuery>,
}

pub(crate) enum Settled<T> {
    Done(Box<T>),
    /// Nothing has changed, because a commit has images to build first.
    Unbuilt(Vec<BuildOrder>),
    /// A question for the command line, or the hook at which the deploy has ended.
    Reply(SubmissionAnswer),
}

impl<T> Settled<T> {
    pub(crate) fn deployed(self) -> Answer<T> {
        match self {
            Self::Done(project) => Ok(*project),
            Self::Reply(SubmissionAnswer::Halted(halted)) => Err(hooks::failed(&halted)),
            Self::Unbuilt(_) | Self::Reply(_) => Err(planner::broken("it asks a question")),
        }
    }
}

pub(crate) async fn deploy(
    context: &Services,
    caller: &Caller,
    job: &Job,
    terms: &Terms,
) -> Answer<Settled<DeployedProject>> {
    deploy_unless(
        context,
        caller,
        job,
        terms,
        Box::pin(std::future::pending()),
    )
    .await
}

/// Like [`deploy`], but gives up if `interruption` ends while hooks run.
pub(crate) async fn deploy_unless(
    context: &Services,
    caller: &Caller,
    job: &Job,
    terms: &Terms,
    interruption: BoxFuture<'_, Failure>,
) -> Answer<Settled<DeployedProject>> {
    let turn = context.deploys.take(caller).await;
    Box::pin(settle(
        context,
        caller,
        (job, &[]),
        terms,
        turn,
        interruption,
    ))
    .await
}

/// Deploys a project on behalf of a caller and returns the result.
async fn settle(
    context: &Services,
    caller: &Caller,
    (job, archive): (&Job, &[u8]),
    terms: &Terms,
    turn: Turn,
    mut interruption: BoxFuture<'_, Failure>,
) -> Answer<Settled<DeployedProject>> {
    let replaces = job.query.secrets == Some(dunlin_api::ChangedSecrets::Replace);
    let rotated = if replaces {
        dunlin_state::model::RiskKind::RotatedSecret.name()
    } else {
        ""
    };
    let caller = &caller
        .accepting(&job.query.accept, job.query.yes)
        .accepting(rotated, false);
    let mut turn = Arc::new(turn);
    let (mut attempts, mut hooks_run) = (1, hooks::Revisions::new());
    let manner = terms.submitted.clone().unwrap_or_else(|| SubmissionQuery {
        remove_orphans: job.query.remove_orphans,
        ..SubmissionQuery::default()
    });
    let mut lost_rename = None;
    loop {
        let mut decided =
            match decide::decide(context, caller, (job, archive), terms, &hooks_run).await? {
                Settled::Done(decided) => *decided,
                Settled::Unbuilt(orders) => return Ok(Settled::Unbuilt(orders)),
                Settled::Reply(reply) => return Ok(Settled::Reply(reply)),
            };
        if job.query.dry_run {
            let planned = write::plan(context, caller, decided, manner.remove_orphans).await?;
            return Ok(Settled::Done(Box::new(planned)));
        }
        if let Some(early) = decided.deployment.hooks.take() {
            if !hooks_run.is_empty() {
                return Err(Failure(early.overtaken().body()));
            }
            let running = Box::pin(hooks::run(context, caller, (decided, early), &manner, turn));
            let ended = tokio::select! {
                ended = running => ended?,
                failure = &mut interruption => return Err(failure),
            };
            match ended {
                Ok(run) => hooks_run = run,
                Err(halted) => return Ok(Settled::Reply(SubmissionAnswer::Halted(halted))),
            }
            turn = Arc::new(context.deploys.take(caller).await);
            continue;
        }
        let renames = terms.submitted.is_some() && !decided.deployment.stops.is_empty();
        // The other deploy has renamed the service differently, and the user must see what would be stopped now.
        if let Some(conflict) = lost_rename.take().filter(|_| renames) {
            return Err(conflict);
        }
        // Writing continues if the caller disconnects, because services that it has stopped must start again.
        let (shared, caller, turn, manner) = (
            context.clone(),
            caller.clone(),
            Arc::clone(&turn),
            manner.clone(),
        );
        let writing = Box::pin(async move {
            let _turn = turn;
            write::write(&shared, &caller, decided, &manner).await
        });
        match context.tasks.finish(writing).await {
            Err(Failure(body)) if attempts < most_attempts(&body) => {
                attempts += 1;
                lost_rename = renames.then_some(Failure(body));
            }
            ended => return ended.map(|project| Settled::Done(Box::new(project))),
        }
    }
}

fn most_attempts(error: &ErrorBody) -> usize {
    match (error.code, error.cause) {
        (_, Some(Cause::Outdated)) => ATTEMPTS,
        (ErrorCode::Conflict, _) => OTHER_ATTEMPTS,
        _ => 1,
    }
}

async fn receive(upload: ByteStream, most: usize) -> Answer<Vec<u8>> {
    timeout(TRANSFER, collect(upload, most))
        .await
        .map_err(|_elapsed| {
            let text = format!("the files have not come within {} s", TRANSFER.as_secs());
            Failure::new(ErrorCode::BadRequest, text)
        })?
}

async fn collect(mut upload: ByteStream, most: usize) -> Result<Vec<u8>, Failure> {
    let mut archive = Vec::new();
    while let Some(piece) = upload.next().await {
        let cut = |error| {
            Failure::new(
                ErrorCode::BadRequest,
                format!("the archive is cut: {error}"),
            )
        };
        archive.extend_from_slice(&piece.map_err(cut)?);
        if archive.len() > most {
            let text = format!("the archive has more than {} MiB", most >> 20);
            let hint = "pack only the Compose file and the files that it names";
            return Err(Failure(
                ErrorBody::new(ErrorCode::TooLarge, text).with_hint(hint),
            ));
        }
    }
    Ok(archive)
}
