//! The target side of a rebalancing move: the new replica either comes up or gives up.
//!
//! The new holder has the higher epoch from the start, so the old replica stops as soon as the new one is ready, like
//! any replica with a losing claim. Until then the old one serves, and nothing is lost if the new one gives up. A
//! failing replica must not take over a slot that is served well.

use dunlin_state::model::{NodeId, Phase};

use super::{LocalReplica, Stage, Surroundings, Then};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;

/// Milliseconds that a moving replica has to become ready, including fetching its image, unless its health check allows
/// more. A replica that takes longer is better left where it is.
const PATIENCE_MS: u64 = 120_000;

impl LocalReplica {
    /// Marks the replica as the successor of one that still serves.
    pub(super) fn set_moving(&mut self, from: NodeId, now: u64) {
        self.claim.moved_from = Some(from);
        self.moving = true;
        self.move_until = Some(now.saturating_add(PATIENCE_MS));
        self.say("takes the place of a replica that serves until this one is ready");
    }

    /// Stops the replica because its data is moving to another node, where it will be started.
    pub(crate) fn follow_data(&mut self, to: NodeId, around: &mut Surroundings<'_>) {
        if let Stage::Starting { .. } | Stage::Running { .. } | Stage::Draining { .. } = self.stage
        {
            let why = format!("moves to {} with its data", around.view.name(to));
            self.say(&why);
            let slot = &self.claim.slot;
            around.event(slot, false, format!("stopping {slot}: {why}"));
            self.stop(Then::Restart, around);
        }
    }

    /// Whether the replica that it is to replace serves, and this one does not.
    fn is_moving(&self, view: &ClusterView) -> bool {
        let waits = self.moving && !self.serves() && !self.claim.leaving;
        let Some(from) = self.claim.moved_from.filter(|_| waits) else {
            return false;
        };
        let cluster = &view.cluster;
        let slot = &self.claim.slot;
        let mut others = cluster.claims_of(&slot.service, slot.slot);
        others.any(|(node, claim)| {
            node == from
                && claim.phase == Phase::Running
                && claim.ready
                && !claim.leaving
                && cluster.health(node) == NodeHealth::Alive
                && cluster.is_trusted(node)
        })
    }

    /// Why the replica should abandon its move and leave the slot to the old replica.
    pub(super) fn gives_up_move(&self, view: &ClusterView) -> Option<String> {
        let slot = &self.claim.slot;
        let service = view.desired.services.get(&slot.service)?;
        let why = if !self.is_moving(view) {
            return None;
        } else if self.has_failed_to_move() {
            "it did not come up here"
        } else if !service.allows(slot.slot, &self.claim.revision) {
            "the service is being updated"
        } else {
            return None;
        };
        Some(format!("it stays where it was: {why}"))
    }

    fn has_failed_to_move(&self) -> bool {
        let ended = match self.claim.phase {
            Phase::BackOff | Phase::CrashLoop | Phase::Failed | Phase::Completed => true,
            Phase::Claimed
            | Phase::Preparing
            | Phase::Starting
            | Phase::Running
            | Phase::Stopping => self.failures > 0,
        };
        ended || self.move_until.is_none()
    }

    /// Whether it is moving to this node and is not ready yet.
    pub(crate) fn is_to_move(&self) -> bool {
        self.moving && !self.serves()
    }

    /// Ends a move when its replica serves or has timed out.
    pub(super) fn look_at_move(&mut self, around: &mut Surroundings<'_>) {
        let now = around.now.mono;
        if self.serves() {
            self.moving = false;
            self.move_until = None;
        } else if self.move_until.is_some_and(|until| until <= now) {
            self.move_until = self.allowed_until().filter(|until| *until > now);
            around.revisit(&self.claim.slot, now);
        }
    }

    /// Backs off from the revision on this node after a failed move.
    pub(super) fn note_given_up(&self, why: &str, around: &mut Surroundings<'_>) {
        if self.is_moving(around.view) && self.has_failed_to_move() {
            self.refuse(why, around);
        }
    }
}
