//! Decides whether a claim yields to another node's claim to the same slot.

use dunlin_state::desired::Service;
use dunlin_state::model::{Claim, NodeId, Phase, Trial, prevails};

use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::quorum::is_member;
use crate::replicas::replica::{LocalReplica, Stage, surge};
use crate::services::rollout::Rollout;

/// The node that already runs this strict singleton, which makes waiting for votes pointless.
pub(super) fn runs_elsewhere(held: &LocalReplica, view: &ClusterView) -> Option<NodeId> {
    if held.may_run() {
        return None;
    }
    let me = view.me();
    let slot = &held.claim.slot;
    let mut others = view.cluster.claims_of(&slot.service, slot.slot);
    let runs = others.find(|(node, other)| {
        *node != me
            && view.cluster.health(*node) == NodeHealth::Alive
            && view.cluster.is_trusted(*node)
            && !other.leaving
            && other.phase == Phase::Running
    });
    runs.map(|(node, _)| node)
}

/// Another node that holds the slot with a better claim. A replica that may be running yields only when the other is
/// running and ready, so there is no gap. A claim without a replica yields at once.
pub(super) fn beaten_by(
    held: &LocalReplica,
    service: &Service,
    view: &ClusterView,
) -> Option<NodeId> {
    let me = view.me();
    let slot = &held.claim.slot;
    view.cluster
        .claims_of(&slot.service, slot.slot)
        .filter(|(node, _)| *node != me && view.cluster.health(*node) == NodeHealth::Alive)
        .filter(|(node, _)| view.cluster.is_trusted(*node))
        .filter(|(node, _)| !service.spec.placement.excludes(*node))
        // No other node may continue a scheduled run that has begun here.
        .filter(|(_, other)| {
            !(service.begins_once() && held.claim.may_have_run()) || other.may_have_run()
        })
        .find(|(node, other)| {
            let is_begun_there =
                service.begins_once() && other.may_have_run() && !held.claim.may_have_run();
            if is_begun_there {
                return true;
            }
            let better = match elder_stays(service, [other, &held.claim]) {
                true => (other.started_at, *node) < (held.claim.started_at, me),
                false => prevails((node, other), (&me, &held.claim)),
            };
            // A quorum may refuse the successor a moment after it has opened its port.
            let is_unproven = is_member(service)
                && held.claim.leaving
                && held.serves()
                && other.trial != Trial::Proven
                && !view.pausing;
            if other.leaving {
                surge::makes_room(&held.claim, other, service) && !is_unproven
            } else if is_unproven {
                false
            } else if is_settled(other) && !is_about_to_change(other, &held.claim, service, view) {
                better || held.claim.leaving || is_pointless(&held.claim, service)
            } else {
                better && !held.may_run() && held.stage != Stage::Ended
            }
        })
        .map(|(node, _)| node)
}

/// Whether a partition has left two copies of a quorum's member, of which the younger has started empty.
fn elder_stays(service: &Service, claims: [&Claim; 2]) -> bool {
    let is_copy = |claim: &&Claim| {
        claim.ready && claim.moved_from.is_none() && claim.revision == service.revision
    };
    is_member(service)
        && service
            .spec
            .volumes
            .iter()
            .all(|mount| mount.pinning(&claims[0].slot).is_none())
        && claims.iter().all(is_copy)
}

/// Whether the other replica may stop at any moment for an update that this one already has. Yielding to it now could
/// leave the slot empty. While a rollout is halted, no running replica changes.
fn is_about_to_change(other: &Claim, mine: &Claim, service: &Service, view: &ClusterView) -> bool {
    let slot = mine.slot.slot;
    mine.ready
        && !service.allows(slot, &other.revision)
        && service.allows(slot, &mine.revision)
        && !Rollout::of(&mine.slot.service, service, &view.cluster).is_halted()
}

/// Whether a replica neither serves nor runs a wanted revision, so that it yields to any serving replica. After a
/// partition, the better claim may have a specification that never works.
fn is_pointless(mine: &Claim, service: &Service) -> bool {
    !mine.ready && !service.allows(mine.slot.slot, &mine.revision)
}

/// Whether the claim's replica serves or has completed.
fn is_settled(claim: &Claim) -> bool {
    match claim.phase {
        Phase::Running => claim.ready,
        Phase::Completed => true,
        Phase::Claimed
        | Phase::Preparing
        | Phase::Starting
        | Phase::BackOff
        | Phase::CrashLoop
        | Phase::Failed
        | Phase::Stopping => false,
    }
}
