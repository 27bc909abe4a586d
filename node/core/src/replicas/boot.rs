//! Resumes after a restart from the saved claims, the replicas that still run, and the reports that peers remember.

use dunlin_state::Now;
use dunlin_state::model::{Claim, Mode, NodeReport, ServiceSpec, Slot};

use super::Reconciler;
use super::replica::{LocalReplica, stop_stray};
use crate::cluster::ClusterView;
use crate::io::{Adopted, Outbox, RuntimeCommand};

/// Milliseconds until the runtimes are asked again which replicas survived the restart.
const ADOPT_AGAIN_MS: u64 = 5_000;

#[derive(Debug)]
pub(super) struct Boot {
    /// This node's boot count.
    number: u64,
    last_epoch: u64,
    /// Whether the runtimes have reported which replicas survived the restart.
    adopted: bool,
    ask_at: Option<u64>,
}

impl Boot {
    pub(super) fn new(number: u64) -> Self {
        Self {
            number,
            last_epoch: 0,
            adopted: false,
            ask_at: None,
        }
    }

    /// The next epoch for a slot that only this node can hold. The boot count is the high part, so epochs keep rising
    /// across restarts.
    pub(super) fn next_epoch(&mut self) -> u64 {
        let first = self.number.saturating_mul(1 << 16);
        self.last_epoch = self.last_epoch.saturating_add(1).max(first);
        self.last_epoch
    }

    /// Whether the runtimes are to be asked again.
    pub(super) fn is_to_ask(&mut self, now: u64) -> bool {
        let is_due = self.ask_at.is_some_and(|at| at <= now);
        if is_due {
            self.ask_at = Some(now + ADOPT_AGAIN_MS);
        }
        is_due
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.ask_at
    }
}

impl Reconciler {
    /// Restores the claims from before the restart, and asks the runtimes which replicas still run.
    pub(crate) fn recover(
        &mut self,
        claims: Vec<Claim>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        for claim in claims {
            self.recover_claim(claim, view);
        }
        self.shared.changes.report = true;
        self.boot.ask_at = Some(now.mono.saturating_add(ADOPT_AGAIN_MS));
        out.runtime(RuntimeCommand::Adopt);
    }

    fn recover_claim(&mut self, claim: Claim, view: &ClusterView) {
        let slot = claim.slot.clone();
        let service = view.desired.services.get(&slot.service);
        self.shared.changes.held.insert(slot.service.clone());
        let replica = LocalReplica::recovered(claim, service);
        self.commitments.claims.insert(slot, replica);
    }

    /// Whether the runtimes have reported what still runs.
    pub(crate) fn is_adopted(&self) -> bool {
        self.boot.adopted
    }

    /// Starts the claims that are not running, once peers have been heard or are known to be absent.
    pub(crate) fn open_gate(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        self.shared.gate_open = true;
        for slot in self.slots_with(LocalReplica::is_parked) {
            // Release the slots that other nodes have taken over meanwhile.
            self.review_slot(&slot, view, now, out);
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.unpark(&mut around);
            }
        }
    }

    pub(super) fn on_adopted(
        &mut self,
        mut found: Vec<Adopted>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        // Of several attempts for one slot, adopt the newest and clean up the others.
        found.sort_by(|a, b| b.running.id.cmp(&a.running.id));
        for workload in found {
            self.adopt(workload, view, now, out);
        }
        self.boot.adopted = true;
        self.boot.ask_at = None;
        for slot in self.slots_with(|_| true) {
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.park_missing(&mut around);
            }
        }
        if self.shared.gate_open {
            self.open_gate(view, now, out);
        }
        self.shared.changes.report = true;
    }

    fn adopt(&mut self, mut found: Adopted, view: &ClusterView, now: Now, out: &mut Outbox) {
        let id = found.running.id.clone();
        let runs = found.exited.is_none();
        if runs && !self.commitments.claims.contains_key(&id.slot) {
            self.claim_again(&found, view, now);
        }
        if !runs {
            found.outputs = self.take_outputs(found.outputs);
        }
        if let Some((replica, mut around)) = self.find(&id.slot, view, now, out) {
            let next = replica.adopt(found, &mut around);
            self.go_on(&id.slot, next, view, now, out);
        } else if runs {
            out.runtime(stop_stray(id));
        } else if self.commitments.kept.contains_key(&id.slot) {
            self.clear_kept(id, out);
        } else {
            self.keep_residue(id, out);
        }
    }

    /// Reclaims a running replica after its claim was lost with the last disk writes, if desired state wants the slot
    /// or is unknown.
    fn claim_again(&mut self, found: &Adopted, view: &ClusterView, now: Now) {
        let slot = &found.running.id.slot;
        let service = view.desired.services.get(&slot.service);
        let wanted = match service {
            None => !view.desired_known,
            Some(service) => match (slot.slot, service.spec.mode) {
                (Slot::Replica(index), Mode::Replicated) => index < service.wanted_replicas(),
                (Slot::Node(node), Mode::Global) => service.running && node == self.me,
                (Slot::Replica(_), Mode::Global) | (Slot::Node(_), Mode::Replicated) => false,
            },
        };
        let unknown = ServiceSpec::default();
        let spec = service.map_or(&unknown, |s| &*s.spec);
        let committed = self.commitments.committed().plus(spec.reservation);
        if wanted && committed.fits_in(view.host.capacity) {
            let epoch = found.running.id.epoch;
            let claim = Claim::won(slot.clone(), epoch, &found.revision, spec, now.wall);
            self.recover_claim(claim, view);
            self.shared.changes.durable = true;
        }
    }

    /// Restores lost state from the report that peers remember: the volumes, and the ended programs that must not run
    /// again. Running replicas were already found by the runtimes.
    pub(crate) fn recall(&mut self, previous: Option<&NodeReport>, view: &ClusterView, now: Now) {
        let (volumes, claims) = match previous {
            Some(previous) => (&previous.volumes[..], &previous.claims[..]),
            None => (&[][..], &[][..]),
        };
        self.shared.volumes.recall(volumes, now);
        for replica in self.commitments.claims.values_mut() {
            // The replica was found before desired state was known.
            replica.find_spec(view);
        }
        for claim in claims.iter().filter(|claim| claim.phase.has_ended()) {
            if !self.commitments.claims.contains_key(&claim.slot) {
                self.recover_claim(claim.clone(), view);
                self.shared.changes.durable = true;
            }
        }
    }
}
