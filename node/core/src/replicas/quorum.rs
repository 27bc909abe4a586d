//! Lets updates and drains take one member of a quorum at a time.
//!
//! Each holder decides from the claims alone: its member goes when all others are ready and proven, and none that is
//! due comes before it. Moves that have begun come first, then drains, then updates; then the names decide.

use dunlin_state::desired::Service;
use dunlin_state::model::{
    Availability, Claim, NodeId, Phase, Phrase, ServiceKey, Slot, SlotId, Trial,
};

use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, quorum};
use crate::placement::{NodeView, Verdict, judge};
use crate::services::depend::Gate;

/// Begins the message of a claim that waits.
const WAITS: Phrase<'_> = Phrase::AwaitsQuorum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disruption {
    Drain,
    Update,
}

/// Why the replica of this node must keep running for now.
pub(crate) fn waits(slot: &SlotId, disruption: Disruption, view: &ClusterView) -> Option<String> {
    let mut members = quorum::members(&view.desired, &slot.service).peekable();
    members.peek()?;
    let (_, own) = view
        .cluster
        .claims_of(&slot.service, slot.slot)
        .find(|(node, _)| *node == view.me())?;
    // A host that shuts down takes its replicas with it anyway.
    if own.phase != Phase::Running || view.pausing {
        return None;
    }
    if let Some(stopped) = needed_though_stopped(&slot.service, view).filter(|_| own.ready) {
        return Some(format!(
            "{WAITS}: {stopped} is stopped, and the rest would be no majority"
        ));
    }
    // A rollout orders the slots of its own service.
    for (key, service) in
        members.filter(|(key, _)| disruption == Disruption::Drain || **key != slot.service)
    {
        let mut claims = view.cluster.all_claims(key);
        claims.retain(|(node, _)| {
            view.cluster.health(*node) == NodeHealth::Alive && view.cluster.is_trusted(*node)
        });
        let slots = (0..service.wanted_replicas()).map(|index| SlotId {
            service: key.clone(),
            slot: Slot::Replica(index),
        });
        for other in slots.filter(|other| other != slot && !service.has_ended(other.slot)) {
            let held: Vec<_> = claims
                .iter()
                .filter(|(_, claim)| claim.slot == other)
                .collect();
            let why = match held[..] {
                // The change may be what mends a member that is not ready, so it waits only for one that is under way.
                [(_, claim)] if !own.ready && own.trial == Trial::Proven && is_changing(claim) => {
                    "is restarting"
                }
                _ if !own.ready => continue,
                [] if Gate::of(view).wait(key, service).is_some() => continue,
                [] => "does not run",
                // A new member may need the others to change before it can join.
                [(_, claim)]
                    if disruption == Disruption::Update
                        && service.rollout.previous.is_none()
                        && matches!(claim.trial, Trial::Failed(_)) =>
                {
                    continue;
                }
                [(_, claim)] if !claim.ready || claim.trial != Trial::Proven => "is not ready",
                [(node, claim)] => match due(*node, claim, service, view) {
                    Some(theirs)
                        if (!claim.leaving, theirs, &other) < (!own.leaving, disruption, slot) =>
                    {
                        "goes first"
                    }
                    Some(_) | None => continue,
                },
                [_, _, ..] => "is moving",
            };
            return Some(format!("{WAITS}: {other} {why}"));
        }
    }
    None
}

/// A stopped member, if the quorum has a majority that it would lose with one more.
fn needed_though_stopped<'a>(key: &'a ServiceKey, view: &'a ClusterView) -> Option<&'a ServiceKey> {
    let all = || quorum::all_members(&view.desired, key);
    let (stopped, _) = all().find(|(_, member)| !member.running && member.replicas > 0)?;
    let size: u32 = all().map(|(_, member)| member.replicas).sum();
    let running: u32 = all().map(|(_, member)| member.wanted_replicas()).sum();
    (running == size / 2 + 1).then_some(stopped)
}

fn is_changing(claim: &Claim) -> bool {
    claim.phase == Phase::Stopping || claim.trial == Trial::Pending
}

/// What is about to stop a member. One that cannot go ahead holds up no other.
fn due(node: NodeId, claim: &Claim, service: &Service, view: &ClusterView) -> Option<Disruption> {
    let SlotId { service: key, slot } = &claim.slot;
    let intent = view.desired.nodes.get(&node);
    if let Some(intent) = intent.filter(|intent| intent.availability == Availability::Drained) {
        let keeps_data = intent.maintenance.is_some() && !service.spec.volumes.is_empty();
        // The node that is named for files changes when they move.
        let spec = service.spec.with_files_node(None);
        let fits = |node| {
            view.cluster.register(node).is_some_and(|register| {
                let node =
                    NodeView::of_report(node, &register.report, NodeHealth::Alive, &view.desired);
                matches!(judge(&spec, key, &node), Verdict::Fit { .. })
            })
        };
        return (!keeps_data && view.cluster.alive().any(fits)).then_some(Disruption::Drain);
    }
    let is_due = !service.allows(*slot, &claim.revision)
        && !service.rollout.paused
        && claim.failed_update.is_none()
        && Gate::of(view).bars(key, service, *slot).is_none();
    is_due.then_some(Disruption::Update)
}
