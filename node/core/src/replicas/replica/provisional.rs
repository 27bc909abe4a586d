//! A slot that is taken in isolation goes back to the replica that has served meanwhile.

use dunlin_state::model::{Slot, Trial};

use super::{LocalReplica, Stage, Surroundings};
use crate::cluster::ClusterView;

/// Milliseconds between two looks at the cluster. A claim becomes firm when two in a row find it whole, so that the
/// other claim has arrived also over a slow link.
const LOOK_MS: u64 = 15_000;

#[derive(Debug, Default)]
pub(super) struct Provisional {
    pub(super) look_at: u64,
    was_whole: bool,
    /// Whether this replica has won against a higher epoch.
    has_outlasted: bool,
}

/// Of two equal halves, the one that no user can steer counts as cut off.
fn is_apart(view: &ClusterView) -> bool {
    view.isolation.is_cut_off()
        || view.lacks_manager() && 2 * view.cluster.alive().len() <= view.counted().len()
}

impl LocalReplica {
    pub(super) fn mark_provisional(&mut self, view: &ClusterView) {
        let slot = &self.claim.slot;
        // A roaming node may not have noticed yet, and one that has restarted knows no earlier epochs.
        let is_doubtful = match self.claim.epoch {
            1 => is_apart(view) && view.lacks_manager(),
            _ => is_apart(view) || view.is_roaming(view.me()) && !view.is_leaf(),
        };
        // Votes and data choose their replica themselves.
        let is_free = self.spec.as_ref().is_some_and(|spec| {
            spec.job.is_none()
                && !(view.desired.services.get(&slot.service)).is_some_and(|one| one.is_exclusive())
                && spec
                    .volumes
                    .iter()
                    .all(|mount| mount.allow_empty || mount.pinning(slot).is_none())
        });
        self.claim.provisional = is_doubtful
            && is_free
            && self.claim.moved_from.is_none()
            && matches!(slot.slot, Slot::Replica(_));
    }

    pub(super) fn mind_provisional(&mut self, around: &mut Surroundings<'_>) {
        let (state, now) = (&mut self.provisional, around.now.mono);
        if !self.claim.provisional || now < state.look_at {
            return;
        }
        let is_whole = !is_apart(around.view) && around.view.cluster.is_complete();
        state.look_at = now + LOOK_MS;
        if std::mem::replace(&mut state.was_whole, is_whole) && is_whole {
            self.claim.provisional = false;
            around.save();
        }
    }

    /// Whether it has failed after it won against a higher epoch. Storage that has seen that epoch would refuse every
    /// restart, so the slot needs a new award.
    pub(super) fn needs_new_epoch(&mut self, view: &ClusterView) -> bool {
        let mut rivals = view
            .cluster
            .claims_of(&self.claim.slot.service, self.claim.slot.slot);
        self.provisional.has_outlasted |= self.serves()
            && rivals.any(|(_, other)| other.provisional && other.epoch > self.claim.epoch);
        self.provisional.has_outlasted
            && self.claim.trial == Trial::Proven
            && self.failures > 0
            && matches!(self.stage, Stage::Waiting { .. })
    }
}
