//! Decides whether a slot is still wanted, and whether its claim has to stay as the only record of its end.

use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, NodeId, Phase, RunId, Slot, SlotId};

use crate::cluster::ClusterView;
use crate::replicas::replica::{LocalReplica, Stage};
use crate::services::jobs::offline;

/// Why this slot is not wanted on this node; `None` if it is.
pub(crate) fn unwanted(slot: Slot, service: &Service, me: NodeId) -> Option<&'static str> {
    if !service.running {
        return Some("the service is stopped");
    }
    if service.is_template() {
        return Some("each site has its own instance now");
    }
    if service.is_job() {
        return Some("the service is a job now, and its runs do the work");
    }
    match (slot, service.spec.mode) {
        (Slot::Replica(index), Mode::Replicated) => {
            (index >= service.wanted_replicas()).then_some("the service was scaled down")
        }
        (Slot::Node(node), Mode::Global) => (node != me).then_some("it is another node's slot"),
        (Slot::Replica(_), Mode::Global) | (Slot::Node(_), Mode::Replicated) => {
            Some("the service has another mode now")
        }
    }
}

/// Why a replica of a run, or of a service that runs once, need not run any more.
pub(crate) fn done(slot: Slot, service: &Service) -> Option<&'static str> {
    if service.has_ended(slot) {
        return Some("it has done its work");
    }
    let run = service.jobs.run.as_ref()?;
    match slot {
        _ if run.result.is_some() => Some("the run has ended"),
        Slot::Replica(index) => run
            .done
            .contains(&index)
            .then_some("this part of the run is done"),
        Slot::Node(_) => None,
    }
}

/// Whether a scheduled run has ended here while no node could record it.
pub(super) fn awaits_record(held: &LocalReplica, view: &ClusterView) -> bool {
    let Some((key, RunId::Instant(at))) = RunId::of_service(&held.claim.slot.service) else {
        return false;
    };
    held.stage == Stage::Ended
        && view.desired.services.get(&key).is_some_and(|job| {
            let recorded = job.jobs.until.max(job.jobs.since);
            job.running
                && recorded < at.saturating_mul(1_000)
                && offline::is_worth_keeping(&key, job, at, view)
        })
}

/// Whether a part of a run, or a program that runs once, has ended here and only this claim shows that. Ends of global
/// services are never recorded.
pub(super) fn is_unrecorded(held: &LocalReplica, view: &ClusterView) -> bool {
    let SlotId { service, slot } = &held.claim.slot;
    let known = view.desired.services.get(service).filter(|service| {
        let is_wanted = || unwanted(*slot, service, view.me()).is_none();
        let has_completed = held.claim.phase == Phase::Completed;
        service.jobs.run.is_some() || (has_completed && is_wanted())
    });
    held.stage == Stage::Ended
        && matches!(slot, Slot::Replica(_))
        && known.is_some_and(|service| done(*slot, service).is_none())
}
