//! Runs operations that change something to their end, even if their caller leaves.

use std::sync::Arc;

use dunlin_api::ErrorCode;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use crate::handle::Unanswered;
use crate::{Answer, Failure};

/// More than the connections of the API: callers who have left hold no connection.
const MAX_RUNNING: usize = 1_024;

#[derive(Debug, Clone)]
pub struct Tasks {
    slots: Arc<Semaphore>,
    stop: CancellationToken,
}

impl Default for Tasks {
    fn default() -> Self {
        Self {
            slots: Arc::new(Semaphore::new(MAX_RUNNING)),
            stop: CancellationToken::new(),
        }
    }
}

impl Tasks {
    pub async fn finish<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, Answer<T>>,
    ) -> Answer<T> {
        let (done, answer) = oneshot::channel();
        self.run(Box::pin(work.map(|answer| drop(done.send(answer)))))
            .await?;
        answer.await.map_err(|_dropped| Unanswered::Closing)?
    }

    /// Not generic, since each type of task adds 8 kB to the program.
    async fn run(&self, work: BoxFuture<'static, ()>) -> Answer<()> {
        let busy = |_full| {
            let text =
                format!("the daemon is busy: {MAX_RUNNING} operations are running; try again");
            Failure::new(ErrorCode::Busy, text)
        };
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(busy)?;
        let work = self.stop.clone().run_until_cancelled_owned(work);
        let task = tokio::spawn(async move {
            let _slot = slot;
            work.await
        });
        match task.await {
            Ok(ended) => Ok(ended.ok_or(Unanswered::Closing)?),
            Err(panic) => Err(Failure::new(
                ErrorCode::Internal,
                format!("the operation failed: {panic}"),
            )),
        }
    }

    /// Like [`Self::finish`], for work that nobody waits for. The work reports its own failures.
    pub fn detach(&self, work: BoxFuture<'static, ()>) {
        let tasks = self.clone();
        tokio::spawn(async move {
            if let Err(Failure(error)) = tasks.run(work).await {
                tracing::warn!(%error, "an operation has not ended");
            }
        });
    }

    /// Ends the operations that still run, because the daemon stops.
    pub fn cancel(&self) {
        self.stop.cancel();
    }
}
