//! Stops a daemon in the middle of an operation, and starts it again.

use super::{Memory, node};
use crate::cluster::LEAF;

impl Memory {
    /// Performs `work`, unless the node's daemon stops at the given [moment](super::MOMENTS) before that has ended.
    pub(crate) async fn stop_during<T>(
        &self,
        node: usize,
        moment: u32,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let life = self.daemons.borrow()[node].life.clone();
        self.world.lock().fuse = Some((node, moment));
        let done = tokio::select! {
            biased;
            () = life.cancelled() => None,
            done = Box::pin(work) => Some(done),
        };
        self.world.lock().fuse = None;
        done
    }

    pub(crate) fn lose_replicas(&self, node: usize) {
        self.world.lock().nodes[node].lasting.replicas.clear();
    }

    /// The warnings of the present daemons, which say what has become of interrupted operations.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let daemons = self.daemons.borrow();
        let events = daemons
            .iter()
            .flat_map(|daemon| daemon.services.events.recent());
        events
            .filter(|event| event.warning)
            .map(|event| event.text)
            .collect()
    }

    /// Whether the node's journal has an unfinished operation.
    pub(crate) fn has_record(&self, node: usize) -> bool {
        let folder = self.daemons.borrow()[node]
            .services
            .info
            .data_dir
            .join("operations");
        let mut files = std::fs::read_dir(folder).into_iter().flatten().flatten();
        files.any(|file| file.path().extension().is_some_and(|end| end == "json"))
    }

    /// Unless the daemon `catches_up` by itself, its operations begin once it has had time to hear of the others.
    pub(crate) async fn restart(&self, index: usize, catches_up: bool) {
        self.pause().await;
        // A record that the stopped daemon's threads write after the next start would never be resumed.
        crate::blocking::ended().await;
        let daemon = node::start(
            &self.world,
            (self.seed, index),
            &self.folder,
            &self.unused,
            catches_up,
        )
        .await;
        self.daemons.borrow_mut()[index] = daemon.clone();
        let resumed = futures::future::join(daemon.services.resume(), daemon.members.resume());
        if index == LEAF {
            self.world.lock().dial(LEAF, 0);
        }
        for _ in 0..if catches_up { 0 } else { 20 } {
            self.world.lock().advance(100);
        }
        daemon.spawn(resumed);
        self.run_git(&daemon);
        self.pause().await;
    }
}
