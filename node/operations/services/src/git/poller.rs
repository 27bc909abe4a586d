//! Keeps one task for each repository that this node fetches.

use super::log::Log;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_base::turns::Turns;
use dunlin_core::engine::Engine;
use dunlin_core::git;
use dunlin_state::model::{GitRecord, GitSource, ProjectKey};
use futures::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::attempt;
use crate::Services;

/// How soon this node notices that it has to take a repository over.
const LOOK: Duration = Duration::from_secs(3);

/// A request for a poll can overtake the change of the records that it is about, so the next looks come sooner.
const QUICK_LOOK: Duration = Duration::from_millis(100);

const FIRST_RETRY: Duration = Duration::from_secs(2);

pub(crate) struct Shared {
    /// Held while an operation reads and rewrites the records.
    pub(super) changes: tokio::sync::Mutex<()>,
    pub(super) fetches: Turns,
    pub(super) builds: Turns,
    workers: Mutex<BTreeMap<ProjectKey, Worker>>,
    asked: Notify,
    pub(super) catalogue: super::catalogue::Cache,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            changes: Default::default(),
            fetches: Turns::new(16),
            builds: Turns::new(3),
            workers: Mutex::default(),
            asked: Notify::new(),
            catalogue: Default::default(),
        }
    }
}

impl Shared {
    pub(super) fn log(&self, project: &ProjectKey) -> Option<Log> {
        Some(self.workers().get(project)?.log.clone())
    }

    fn workers(&self) -> MutexGuard<'_, BTreeMap<ProjectKey, Worker>> {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Worker {
    assignment: Assignment,
    log: Log,
    wake: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone, PartialEq)]
struct Assignment {
    source: GitSource,
    /// The deployed commit and the revisions of its services. The end of a partition can put older ones in their place.
    deployed: Vec<String>,
    /// Its return starts a poll.
    has_majority: bool,
}

pub(super) fn folder(context: &Services) -> PathBuf {
    context.info.data_dir.join("git")
}

pub fn poll_here(context: &Services, project: ProjectKey) {
    if let Some(worker) = context.git.workers().get(&project) {
        worker.wake.notify_one();
    }
    context.git.asked.notify_one();
}

fn assigned(engine: &Engine) -> Vec<Assignment> {
    let desired = engine.desired();
    let own = git::sources(desired)
        .filter(|source| git::fetcher(engine, &source.project) == Some(engine.me().node));
    let own = own.map(|source| {
        let state = git::state(desired, &source.project);
        let revisions = state
            .revisions
            .keys()
            .filter_map(|key| Some(desired.services.get(key)?.revision.clone()));
        Assignment {
            source,
            has_majority: engine.git_majority().is_alive(),
            deployed: revisions
                .chain(state.deployed.map(|commit| commit.id))
                .collect(),
        }
    });
    own.collect()
}

/// Deploys from git until `stop` is cancelled.
pub async fn follow(context: Services, stop: CancellationToken) {
    let following = async {
        // A node that has just started does not know yet that others are alive, nor what they have deployed.
        dunlin_base::operations::catch_up(&context, true).await;
        let (mut quick_until, mut kept) = (Instant::now(), None);
        loop {
            if let Ok(assigned) = context.engine.ask(assigned).await {
                let own = BTreeSet::from_iter(
                    assigned
                        .iter()
                        .map(|one| GitRecord::id(&one.source.project)),
                );
                assign(&context, assigned);
                if kept.as_ref() != Some(&own) {
                    sweep(&context, kept.insert(own)).await;
                }
            }
            sleep(QUICK_LOOK).await;
            if Instant::now() > quick_until
                && timeout(LOOK, context.git.asked.notified()).await.is_ok()
            {
                quick_until = Instant::now() + LOOK;
            }
        }
    };
    stop.run_until_cancelled(following).await;
    context.git.workers().clear();
}

fn assign(context: &Services, assigned: Vec<Assignment>) {
    let mut workers = context.git.workers();
    // A new request does not cancel a build that is under way, but other settings do.
    let settings = |source: &GitSource| {
        (
            source.project.clone(),
            source.url.clone(),
            source.branch.clone(),
            source.path.clone(),
            source.every_ms,
        )
    };
    let wanted = BTreeSet::from_iter(assigned.iter().map(|one| settings(&one.source)));
    workers.retain(|_, worker| wanted.contains(&settings(&worker.assignment.source)));
    for assignment in assigned {
        let worker = workers
            .entry(assignment.source.project.clone())
            .or_insert_with(|| {
                let (wake, log) = (Arc::new(Notify::new()), Log::default());
                let task = tokio::spawn(
                    work(
                        context.clone(),
                        assignment.source.clone(),
                        Arc::clone(&wake),
                        log.clone(),
                    )
                    .boxed(),
                );
                Worker {
                    assignment: assignment.clone(),
                    log,
                    wake,
                    _task: AbortOnDropHandle::new(task),
                }
            });
        if worker.assignment != assignment {
            worker.assignment = assignment;
            worker.wake.notify_one();
        }
    }
}

async fn work(context: Services, source: GitSource, wake: Arc<Notify>, log: Log) {
    let (every, mut retry) = (Duration::from_millis(source.every_ms), FIRST_RETRY);
    loop {
        let pause;
        (pause, retry) = match attempt::poll(&context, &source.project, (&wake, &log)).await {
            Ok(()) => (every, FIRST_RETRY),
            Err(failure) => {
                tracing::debug!(project = %source.project, error = %failure.0, "a poll of a repository is repeated");
                (retry.min(every), retry.saturating_mul(2))
            }
        };
        // Any member can ask for polls at any rate.
        sleep(QUICK_LOOK).await;
        let _elapsed = timeout(pause, wake.notified()).await;
    }
}

/// Removes the copies of repositories that this node no longer fetches.
async fn sweep(context: &Services, own: &BTreeSet<String>) -> Option<()> {
    let mut entries = tokio::fs::read_dir(folder(context)).await.ok()?;
    loop {
        let entry = entries.next_entry().await.ok()??;
        if !own.contains(&*entry.file_name().to_string_lossy())
            && let Err(error) = tokio::fs::remove_dir_all(entry.path()).await
        {
            tracing::warn!(%error, "the copy of a git repository stays");
        }
    }
}
