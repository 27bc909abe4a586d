//! Programs that run once: replicas that their restart policy does not restart after a successful exit.
//!
//! Completion must be recorded cluster-wide. If only the node's register recorded it, the slot would look vacant while
//! that host restarts, and another node would repeat the work. So completion is written to the document, once for each
//! slot and revision. Failures are not recorded, so they are retried.
//!
//! The record lasts until the service is started, scaled or deployed again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::jobs::ranges;
use super::snapshot::Service;
use super::value::Value;
use crate::model::Slot;

/// Slots that have completed successfully.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Ended {
    /// The revision that they ran.
    pub revision: String,
    #[serde(with = "ranges")]
    pub slots: BTreeSet<u32>,
}

impl Value for Ended {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))
    }
}

impl Service {
    /// Whether this slot is recorded as completed. For runs of jobs see [`super::Run`].
    pub fn has_ended(&self, slot: Slot) -> bool {
        let Slot::Replica(index) = slot else {
            return false;
        };
        let ended = &self.jobs.ended;
        ended.slots.contains(&index) && ended.revision == self.target(slot).0
    }

    /// Desired slots that need no replica: completed slots, and slots of a run that are not due yet.
    pub fn closed_slots(&self) -> BTreeSet<u32> {
        let wanted = self.wanted_replicas();
        if let Some(run) = &self.jobs.run {
            return run.closed(wanted);
        }
        let ended = self.jobs.ended.slots.range(..wanted).copied();
        ended
            .filter(|slot| self.has_ended(Slot::Replica(*slot)))
            .collect()
    }
}
