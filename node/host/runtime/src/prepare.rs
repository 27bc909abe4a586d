//! Prepares an attempt while the previous attempt is still running.
//!
//! First the image is fetched. That may take a long time, and the replica may be restarted with its old specification
//! meanwhile. Then the attempt's task creates the container. If a container for this attempt has been created for the
//! old specification by then, only the image is prepared.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::model::SlotId;
use dunlin_workloads::{Obstacle, RuntimeEvent, Workload, WorkloadId};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{Shared, StartContext, StartError};

/// The preparations in progress, at most one per slot.
#[derive(Debug, Default)]
pub(super) struct Preparations {
    by_slot: BTreeMap<SlotId, Preparation>,
    count: u64,
}

#[derive(Debug)]
struct Preparation {
    id: WorkloadId,
    revision: String,
    number: u64,
    cancel: CancellationToken,
}

impl Drop for Preparation {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

/// The result of the first step, the fetch.
pub(super) struct Fetched {
    pub(super) workload: Box<Workload>,
    pub(super) result: Result<(), StartError>,
    number: u64,
}

impl Preparations {
    /// Starts preparing an attempt, replacing any other preparation for the slot. Returns `None` if this attempt is
    /// already being prepared.
    pub(super) fn begin(
        &mut self,
        workload: Box<Workload>,
        shared: Arc<Shared>,
        events: mpsc::Sender<RuntimeEvent>,
    ) -> Option<impl Future<Output = Fetched> + Send + 'static> {
        let slot = workload.id.slot.clone();
        let known = self.by_slot.get(&slot);
        if known.is_some_and(|p| p.id == workload.id && p.revision == workload.revision) {
            return None;
        }
        self.count += 1;
        let (number, cancel) = (self.count, CancellationToken::new());
        let preparation = Preparation {
            id: workload.id.clone(),
            revision: workload.revision.clone(),
            number,
            cancel: cancel.clone(),
        };
        self.by_slot.insert(slot, preparation);
        Some(async move {
            let context = StartContext {
                events: &events,
                cancel: &cancel,
                dead_by: None,
                console: None,
            };
            let result = shared.fetch(&workload, context).await;
            Fetched {
                workload,
                result,
                number,
            }
        })
    }

    /// Whether the first step was still wanted when it ended.
    pub(super) fn end(&mut self, fetched: &Fetched) -> bool {
        let slot = &fetched.workload.id.slot;
        let is_wanted = self.by_slot.get(slot).map(|p| p.number) == Some(fetched.number);
        if is_wanted {
            self.by_slot.remove(slot);
        }
        is_wanted
    }

    pub(super) fn cancel(&mut self, id: &WorkloadId) {
        if self.by_slot.get(&id.slot).is_some_and(|p| p.id == *id) {
            self.by_slot.remove(&id.slot);
        }
    }
}

impl Shared {
    pub(super) async fn fetch(
        &self,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        let (_, runtime) = self.runtime_for(workload)?;
        runtime.fetch(workload, context).await
    }

    /// The second step: creates everything that the attempt needs, without starting it.
    pub(super) async fn make(
        &self,
        workload: &Workload,
        events: &mpsc::Sender<RuntimeEvent>,
    ) -> Result<(), StartError> {
        let (choice, runtime) = self.runtime_for(workload)?;
        // The container engine requires the mounted files to exist. They are written again at the start.
        self.prepare_files(workload, choice).await?;
        let context = StartContext {
            events,
            cancel: &CancellationToken::new(),
            dead_by: None,
            console: None,
        };
        let made = runtime.make(workload, context).await;
        self.remove_files(&workload.id).await;
        made
    }
}

/// The event that reports the result of a preparation.
pub(super) fn prepared(workload: &Workload, result: Result<(), StartError>) -> RuntimeEvent {
    let result = result.map_err(|error| match error {
        StartError::Failed { reason, permanent } => Obstacle { reason, permanent },
        StartError::Init(_) | StartError::Cancelled => Obstacle {
            reason: error.to_string(),
            permanent: false,
        },
    });
    RuntimeEvent::Prepared {
        id: workload.id.clone(),
        revision: workload.revision.clone(),
        result,
    }
}
