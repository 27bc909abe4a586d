//! One task for each member of a changing set.

use tokio::task::{AbortHandle, JoinSet};

/// Dropping it ends all tasks.
pub struct Workers<K> {
    running: Vec<(K, AbortHandle)>,
    tasks: JoinSet<()>,
}

impl<K> Default for Workers<K> {
    fn default() -> Self {
        Self {
            running: Vec::new(),
            tasks: JoinSet::new(),
        }
    }
}

impl<K: Clone + PartialEq> Workers<K> {
    /// Ends the tasks that are no longer wanted, and only then starts the missing ones.
    pub async fn keep<W: Future<Output = ()> + Send + 'static>(
        &mut self,
        wanted: Vec<K>,
        start: impl Fn(K) -> W,
    ) {
        for (_, task) in self.running.extract_if(.., |(key, task)| {
            !wanted.contains(key) || task.is_finished()
        }) {
            task.abort();
        }
        while self.tasks.len() > self.running.len() {
            self.tasks.join_next().await;
        }
        for key in wanted {
            if self.running.iter().all(|(known, _)| *known != key) {
                self.running
                    .push((key.clone(), self.tasks.spawn(start(key))));
            }
        }
    }
}
