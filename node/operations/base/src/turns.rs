//! Turns for work that takes much memory, shared so that the operators of one namespace cannot hold up the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Caller;

/// Operators of single namespaces get one turn for each namespace, and together leave one for other callers.
#[derive(Debug)]
pub struct Turns {
    all: Arc<Semaphore>,
    confined: Arc<Semaphore>,
    namespaces: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// Ends when it is dropped.
#[derive(Debug)]
pub struct Turn(Vec<OwnedSemaphorePermit>);

impl Turns {
    pub fn new(at_once: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(at_once)),
            confined: Arc::new(Semaphore::new(at_once - 1)),
            namespaces: Mutex::default(),
        }
    }

    pub async fn take(&self, caller: &Caller) -> Turn {
        self.take_for(
            caller
                .confined()
                .and_then(|names| names.first())
                .map(String::as_str),
        )
        .await
    }

    async fn take_for(&self, namespace: Option<&str>) -> Turn {
        let own = namespace.map(|namespace| [self.queue(namespace), Arc::clone(&self.confined)]);
        let mut turn = Turn(Vec::new());
        for queue in own.into_iter().flatten().chain([Arc::clone(&self.all)]) {
            // No semaphore is ever closed.
            turn.0.extend(queue.acquire_owned().await);
        }
        turn
    }

    fn queue(&self, namespace: &str) -> Arc<Semaphore> {
        let mut queues = self
            .namespaces
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        let queue = queues.entry(namespace.to_owned());
        Arc::clone(queue.or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    // docs/operate/security.md: one namespace takes all
    #[test]
    fn namespaces_leave_turns_for_each_other_and_for_admins() {
        let turns = Turns::new(3);
        let take = |namespace| turns.take_for(namespace).now_or_never();
        let blog = take(Some("blog")).unwrap();
        assert!(take(Some("blog")).is_none());
        let _shop = take(Some("shop")).unwrap();
        assert!(take(Some("wiki")).is_none());
        let _admin = take(None).unwrap();
        assert!(take(None).is_none());
        drop(blog);
        assert!(take(Some("wiki")).is_some());
    }
}
