//! Images that are on their way to this node.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use dunlin_workloads::{RuntimeEvent, WorkloadId};
use tokio::sync::mpsc;

/// Each report of progress changes the node's register, which gossip then spreads.
const REPORT_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Transfers(Mutex<BTreeMap<String, Weak<Transfer>>>);

/// Shared by all replicas that wait for one image.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// Held by the task that fetches the image.
    pub(super) turn: tokio::sync::Mutex<()>,
    received: AtomicU64,
}

impl Transfers {
    pub(super) fn of(&self, image: &str) -> Arc<Transfer> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, transfer| transfer.strong_count() > 0);
        all.get(image).and_then(Weak::upgrade).unwrap_or_else(|| {
            let transfer = Arc::default();
            all.insert(image.to_owned(), Arc::downgrade(&transfer));
            transfer
        })
    }
}

impl Transfer {
    pub(super) fn add(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Reports the progress for a replica, for as long as it is polled.
    pub(super) async fn report(
        &self,
        id: &WorkloadId,
        events: &mpsc::Sender<RuntimeEvent>,
    ) -> Infallible {
        let mut reported = 0;
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            let received = self.received.load(Ordering::Relaxed);
            if received > reported {
                reported = received;
                // The next report replaces one that found the queue full.
                let _full = events.try_send(RuntimeEvent::Fetched(id.clone(), received));
            }
        }
    }
}
