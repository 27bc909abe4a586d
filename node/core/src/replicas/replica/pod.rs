//! What a pod waits for before it starts or stops, and the rules of Kubernetes for its failures.

use dunlin_state::desired::Service;
use dunlin_state::model::{Phase, Slot};

use super::restart::CRASH_LOOP_FAILURES;
use super::{LocalReplica, Stage};
use crate::cluster::ClusterView;
use crate::io::WorkloadId;
use crate::replicas::surroundings::Surroundings;

/// Milliseconds until a slot that waits for the one before it is rechecked.
const ORDER_MS: u64 = 250;

/// Failures in a row of a container that restarts alone, after which its revision has failed. The pauses between them
/// add up to half a minute, in which a slower neighbour can come up.
const LONE_FAILURES: u32 = 7;

impl LocalReplica {
    /// Whether a replica of a service that never runs two revisions waits for those of an earlier one to end.
    pub(super) fn awaits_earlier_revision(&mut self, around: &Surroundings<'_>) -> bool {
        let (key, view) = (&self.claim.slot.service, around.view);
        let service = view.desired.services.get(key);
        let Some(service) =
            service.filter(|one| one.spec.recreates() && one.revision == self.claim.revision)
        else {
            return false;
        };
        let claims = view.cluster.all_claims(key);
        let earlier = claims.iter().find(|(node, claim)| {
            (*node, &claim.slot) != (view.me(), &self.claim.slot)
                && view.cluster.health(*node).holds_claims()
                && !service.allows(claim.slot.slot, &claim.revision)
                && matches!(
                    claim.phase,
                    Phase::Preparing | Phase::Starting | Phase::Running | Phase::Stopping
                )
        });
        let earlier = earlier.map(|(_, claim)| claim.slot.slot);
        if let Some(slot) = earlier {
            let why = format!("waits until the old version in slot {slot} has ended");
            self.wait(&why, around.now.mono.saturating_add(ORDER_MS));
        }
        earlier.is_some()
    }

    /// Whether a member that an ordered service no longer wants keeps running until those above it have ended.
    pub(super) fn awaits_higher_slots(&self, service: &Service, view: &ClusterView) -> bool {
        let own = &self.claim.slot;
        service.running
            && !service.is_template()
            && service.spec.pod.as_ref().is_some_and(|pod| pod.ordered)
            && matches!(
                (own.slot, &self.stage),
                (Slot::Replica(_), Stage::Running { .. })
            )
            && view
                .cluster
                .all_claims(&own.service)
                .iter()
                .any(|(node, claim)| {
                    matches!(claim.slot.slot, Slot::Replica(_))
                        && claim.slot.slot > own.slot
                        && view.cluster.health(*node).holds_claims()
                })
    }

    /// When a lasting pod with `activeDeadlineSeconds` ends for good.
    pub(super) fn deadline(&self) -> Option<u64> {
        let (limit, (seen, ran)) = (self.spec.as_ref()?.policy.pod.deadline_ms?, self.first_run?);
        Some(seen.saturating_add(limit.saturating_sub(ran)))
    }

    pub(super) fn mind_deadline(&mut self, around: &mut Surroundings<'_>) {
        let (Stage::Running { .. }, Some(started)) = (&self.stage, self.claim.started_at) else {
            return;
        };
        let now = around.now;
        self.first_run
            .get_or_insert((now.mono, now.wall.saturating_sub(started)));
        if self.deadline().is_some_and(|at| at <= now.mono) {
            self.condemn("its deadline has passed".to_owned(), around);
        }
    }

    /// Whether the last exit is final, whatever the restart policy says.
    pub(super) fn has_failed_for_good(&self, now: u64) -> bool {
        let exit = self.spec.as_ref().zip(self.claim.last_exit.as_ref());
        exit.is_some_and(|(spec, exit)| spec.policy.pod.fatal_codes.contains(&exit.code))
            || self.deadline().is_some_and(|at| at <= now)
    }

    /// Whether an exit leaves the trial open. Programs that are written for Kubernetes exit until what they need is up.
    pub(super) fn may_crash_early(&self) -> bool {
        self.is_lasting_pod() && self.failures < CRASH_LOOP_FAILURES
    }

    pub(super) fn note_lone_failures(&mut self, failures: u32, around: &mut Surroundings<'_>) {
        if failures >= LONE_FAILURES && self.is_lasting_pod() && !self.claim.ready {
            self.fail_trial("keeps failing", around);
        }
    }

    fn is_lasting_pod(&self) -> bool {
        let spec = self.spec.as_ref();
        spec.is_some_and(|spec| spec.is_of_kubernetes() && spec.job.is_none())
    }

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
