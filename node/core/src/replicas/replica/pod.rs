//! What a pod waits for before its main container runs.

use dunlin_state::model::{Phase, Slot};

use super::{LocalReplica, Stage};
use crate::io::WorkloadId;
use crate::replicas::surroundings::Surroundings;

/// Milliseconds until a slot that waits for the one before it is rechecked.
const ORDER_MS: u64 = 250;

impl LocalReplica {
    /// Whether a new member of an ordered service waits for the slot before it. A member that has run does not: the
    /// others may need it in order to become ready.
    pub(super) fn awaits_turn(&mut self, around: &Surroundings<'_>) -> bool {
        let (Some(spec), Slot::Replica(index @ 1..)) = (&self.spec, self.claim.slot.slot) else {
            return false;
        };
        let is_new = || {
            self.attempt == 0
                && self.residue.is_none()
                && around.shared.volumes.expected(self, spec).is_empty()
        };
        if !spec.pod.as_ref().is_some_and(|pod| pod.ordered) || !is_new() {
            return false;
        }
        let before = Slot::Replica(index - 1);
        let waits = !around
            .view
            .cluster
            .claims_of(&self.claim.slot.service, before)
            .any(|(_, claim)| claim.ready);
        if waits {
            self.wait(
                &format!("waits until slot {before} is ready"),
                around.now.mono.saturating_add(ORDER_MS),
            );
        }
        waits
    }

    pub(crate) fn on_initializing(
        &mut self,
        id: &WorkloadId,
        container: &str,
        around: &mut Surroundings<'_>,
    ) {
        if self.id() == *id && matches!(self.stage, Stage::Starting { .. }) {
            self.claim.phase = Phase::Starting;
            self.say(&format!("init container '{container}' runs"));
            around.report();
        }
    }
}
