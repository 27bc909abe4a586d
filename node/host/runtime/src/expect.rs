//! Gets ready for replicas that another node still holds: one that is suspected, or one that moves its data here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::model::NodeId;
use dunlin_workloads::{Expected, RuntimeEvent, Workload, WorkloadId};
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{RuntimesHandle, Shared, StartContext};

/// Images fetched at a time for one suspect. Docker downloads three layers at a time.
const AT_A_TIME: usize = 3;

/// The work in progress for each suspected node.
#[derive(Debug, Default)]
pub(super) struct Expectations(BTreeMap<NodeId, CancellationToken>);

impl Expectations {
    /// Cancels the work for a suspect, and returns the work for these replicas.
    pub(super) fn replace(
        &mut self,
        suspect: NodeId,
        replicas: Vec<Expected>,
        shared: &Arc<Shared>,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.0.retain(|_, work| !work.is_cancelled());
        let (shared, cancel) = (Arc::clone(shared), CancellationToken::new());
        if let Some(before) = self.0.insert(suspect, cancel.clone()) {
            before.cancel();
        }
        async move {
            let replicas = futures::stream::iter(replicas).take_until(cancel.cancelled());
            let each = |replica| shared.expect(replica, &cancel);
            replicas.for_each_concurrent(AT_A_TIME, each).await;
            // Lets the next command drop the entry.
            cancel.cancel();
        }
    }
}

impl RuntimesHandle {
    /// Prefetches resources, such as the image, for a replica that may be started here later.
    pub async fn fetch(&self, replica: Expected) -> Result<(), String> {
        let workload = self.shared.unclaimed(replica);
        let context = StartContext {
            events: &unheard(),
            cancel: &CancellationToken::new(),
            dead_by: None,
            console: None,
        };
        let fetched = self.shared.fetch(&workload, context).await;
        fetched.map_err(|error| error.to_string())
    }
}

impl Shared {
    async fn expect(&self, replica: Expected, cancel: &CancellationToken) {
        let workload = self.unclaimed(replica);
        let Ok((_, runtime)) = self.runtime_for(&workload) else {
            return;
        };
        let context = StartContext {
            events: &unheard(),
            cancel,
            dead_by: None,
            console: None,
        };
        // The start tries again, and reports what fails then.
        if let Err(error) = runtime.expect(&workload, context).await {
            debug!(slot = %workload.id.slot, %error, "cannot get ready for a replica of a suspected node");
        }
    }

    fn unclaimed(&self, replica: Expected) -> Workload {
        Workload {
            id: WorkloadId {
                slot: replica.slot,
                epoch: 0,
                attempt: 0,
            },
            revision: replica.revision,
            spec: replica.spec,
            node_name: String::new(),
            node: self.config.node,
            volumes: BTreeSet::new(),
            files: Vec::new(),
            given: BTreeMap::new(),
            reports_outputs: false,
            part_of: None,
            lease_ms: None,
            addresses: replica.addresses,
        }
    }
}

/// Drops events: the engine has no claim that they could concern.
fn unheard() -> mpsc::Sender<RuntimeEvent> {
    mpsc::channel(1).0
}
