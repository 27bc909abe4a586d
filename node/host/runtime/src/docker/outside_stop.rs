//! Leaves a container stopped that a person or a tool has stopped with `docker stop`.
//!
//! The attempt lasts meanwhile, with its secrets and its address, so that `docker start` resumes it.

use std::time::Duration;

use dunlin_workloads::WorkloadId;
use tokio::time::{Instant, sleep};

use super::DockerRuntime;
use super::previous::PreviousContainer;
use crate::{Live, RuntimesHandle};

/// A tool that has died between its stop and its start must not keep a service down for good.
const LIMIT: Duration = Duration::from_secs(3_600);

const LOOK_INTERVAL: Duration = Duration::from_millis(250);

impl DockerRuntime {
    /// Whether this container has just ended because it was stopped from outside.
    pub(crate) fn is_stopped_outside(&self, container: &str) -> bool {
        self.inner.waiters.is_stopped_outside(container)
    }

    /// Waits until the container runs again. `None` if it is removed, the engine restarts, or the time is up.
    pub(crate) async fn resumed(&self, id: &WorkloadId, container: &str) -> Option<Live> {
        let inner = &self.inner;
        // Its start is expected, and its log goes on.
        let _starting = inner.waiters.starting(&inner.owner.name(id));
        let began = Instant::now();
        while began.elapsed() < LIMIT && self.is_stopped_outside(container) {
            sleep(LOOK_INTERVAL).await;
            let engine = inner.client()?;
            let Ok(found) = engine.inspect(container).await else {
                continue;
            };
            if found.state.and_then(|state| state.running) != Some(true) {
                continue;
            }
            inner.guard_again(container).await;
            let filter = inner.owner.filter_slot(&id.slot);
            let mut all = engine.list(&filter).await.ok()?.into_iter();
            let listed = all.find(|one| one.id.as_deref() == Some(container))?;
            let labelled = PreviousContainer::of(&inner.owner, listed)?.labelled;
            let ended = inner.waiters.wait(container);
            let found = inner.inspect_surely(container).await?;
            inner.note_start(container, &found);
            return Some(Live {
                running: inner.running_labelled(&engine, &labelled, &found).await,
                ended: inner.tied(&engine, &found, ended),
            });
        }
        None
    }
}

impl RuntimesHandle {
    /// Lets the restart policy decide after a stop that this daemon is about to pass on to the engine.
    pub fn expect_stop(&self, container: &str) {
        if let Some(docker) = &self.shared.docker {
            docker.inner.waiters.note_own_stop(container);
        }
    }
}
