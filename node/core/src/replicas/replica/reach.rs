//! An update must leave its host reachable. The new replica is proven only by an echo after its monitoring time, and a
//! node that gets no echo goes back by itself, since no other node can tell it to.

use dunlin_state::desired::{Previous, Service};
use dunlin_state::model::{FailedUpdate, FailureAction, Mode, Trial};

use super::{LocalReplica, Surroundings};
use crate::cluster::ClusterView;

/// Milliseconds without an answer after which the node goes back. An updated VPN client connects again in less.
const LOST_MS: u64 = 60_000;

/// Milliseconds between two echoes, and the same while only the answer is missing for the proof.
const ECHO_MS: u64 = 10_000;
const PROOF_MS: u64 = 1_000;

/// Milliseconds from its start for which a failed replica is still suspected.
const FAILED_MS: u64 = 600_000;

pub(super) const WENT_BACK: &str = "its node lost contact while it tried the update, and went back";

/// In milliseconds of the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reach {
    since: u64,
    asked: u64,
}

/// Whether the service's update needs contact on this node.
pub(super) fn is_guarded(service: &Service, view: &ClusterView) -> bool {
    let Service { spec, rollout, .. } = service;
    rollout.previous.is_some()
        && !rollout.is_rollback
        && service.update().failure_action != FailureAction::Continue
        && (spec.mode == Mode::Global || spec.touches_network() || view.is_roaming(view.me()))
        && view.witnesses().next().is_some()
}

/// The old version could damage data that the new one has migrated, and an ordinary container is rarely why a link fails.
fn may_go_back(service: &Service, has_unnamed_data: bool) -> bool {
    service.spec.touches_network()
        || service.update().failure_action == FailureAction::Rollback
        || !(service.spec.may_migrate_data() || has_unnamed_data)
}

impl LocalReplica {
    fn on_trial<'a>(&self, view: &'a ClusterView) -> Option<&'a Service> {
        let service = view.desired.services.get(&self.claim.slot.service)?;
        (self.claim.trial != Trial::Proven
            && self.claim.revision == service.revision
            && is_guarded(service, view))
        .then_some(service)
    }

    /// A user who deploys on a node that is alone already expects no contact.
    pub(super) fn watch_reach(&mut self, view: &ClusterView, now: u64) {
        let is_update = self.claim.updated_at_restart.is_some();
        let is_needed = self
            .on_trial(view)
            .is_some_and(|service| is_update || !service.rollout.done)
            && (view.witnesses().any(|node| view.is_alive(node))
                || is_update && view.lacks_manager() && !view.is_leaf());
        self.reach = is_needed.then_some(Reach {
            since: now,
            asked: now,
        });
    }

    pub(crate) fn awaits_contact(&self) -> bool {
        self.reach.is_some()
    }

    /// When the replica has been ready for long enough, if it stays so.
    fn proof_at(&self) -> Option<u64> {
        self.ready_since.and(self.trial_due())
    }

    pub(super) fn lacks_contact(&self, view: &ClusterView) -> bool {
        self.is_reverting() || self.reach.is_some() && view.contact < self.proof_at()
    }

    /// The next step of the trial.
    pub(super) fn reach_due(&self) -> Option<u64> {
        let Some(Reach { asked, since }) = self.reach else {
            return self.trial_due().filter(|_| !self.is_reverting());
        };
        Some(match self.proof_at() {
            Some(at) if asked >= at && asked > since => {
                asked
                    + if asked < at + LOST_MS {
                        PROOF_MS
                    } else {
                        ECHO_MS
                    }
            }
            _ => self
                .trial_due()
                .unwrap_or(u64::MAX)
                .clamp(asked + 1, asked + ECHO_MS),
        })
    }

    pub(super) fn mind_reach(&mut self, around: &mut Surroundings<'_>) {
        let (view, now) = (around.view, around.now.mono);
        let Some(Reach { since, .. }) = self.reach else {
            return;
        };
        let heard = view.contact.unwrap_or(0).max(since);
        let is_cleared = self.claim.trial != Trial::Pending && heard > since + FAILED_MS;
        let Some(service) = self.on_trial(view).filter(|_| !is_cleared) else {
            self.reach = None;
            return;
        };
        if now >= heard + LOST_MS && may_go_back(service, !self.own_volumes.is_empty()) {
            self.reach = None;
            self.claim.failed_update = Some(FailedUpdate {
                revision: service.revision.clone(),
                round: service.rollout.round,
                cut_off: true,
                went_back: None,
            });
            self.say(WENT_BACK);
            around.save();
            around.event(
                &self.claim.slot,
                true,
                format!("{}: {WENT_BACK}", self.claim.slot),
            );
        } else if self.reach_due().is_some_and(|at| at <= now) {
            self.reach = Some(Reach { since, asked: now });
            around.out.echo(view.next_witnesses(now), now);
        }
    }

    pub(super) fn has_reverted(&self) -> bool {
        self.claim
            .failed_update
            .as_ref()
            .is_some_and(|failed| failed.cut_off)
    }

    /// Whether it still has the revision that it is giving up.
    pub(super) fn is_reverting(&self) -> bool {
        self.claim
            .failed_update
            .as_ref()
            .is_some_and(|failed| failed.cut_off && failed.revision == self.claim.revision)
    }

    /// If this node has given up the service's present update: what the replica ran before, if that is known.
    pub(crate) fn reverts_to(&self, service: &Service) -> Option<&Option<Previous>> {
        let failed = self.claim.failed_update.as_ref()?;
        (failed.cut_off
            && failed.revision == service.revision
            && failed.round == service.rollout.round)
            .then_some(&self.earlier)
    }
}
