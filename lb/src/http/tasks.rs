//! Tracks the tasks of connections and ends them together.

use std::sync::Arc;

use hyper::rt::Executor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns tasks that end no later than their owner. Clones share the tasks.
#[derive(Debug, Clone, Default)]
pub(super) struct Tasks {
    running: TaskTracker,
    end: Arc<End>,
}

#[derive(Debug, Default)]
struct End(CancellationToken);

impl Drop for End {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Tasks {
    /// Spawns a task. The wrapper does not keep the owner alive, but the future itself may hold clones.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let end = self.end.0.clone();
        self.running.spawn(async move {
            tokio::select! {
                () = task => {}
                () = end.cancelled() => {}
            }
        });
    }

    /// Stops all tasks and waits until they have ended.
    pub(super) async fn end(&self) {
        self.end.0.cancel();
        self.running.close();
        self.running.wait().await;
    }
}

impl<F> Executor<F> for Tasks
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, task: F) {
        self.spawn(async move {
            task.await;
        });
    }
}
