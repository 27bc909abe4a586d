//! Start-first updates when no other node can take the new replica: this node is alone, or is the only one that
//! matches.
//!
//! A node holds a slot only once, so the new specification temporarily gets its own slot beyond the wanted ones: the
//! surge. Once the surge replica has proven itself, the others are updated in place one after the other while it serves
//! for them. It is removed when all are updated. If the new specification crashes, only the surge is affected and the
//! serving replicas keep running.
//!
//! The update stops first instead if another replica does not fit, or if two replicas cannot coexist because of data,
//! host directories or host ports.

use dunlin_state::desired::Service;
use dunlin_state::model::{Claim, ServiceKey, Slot, SlotId, Trial};

use super::LocalReplica;
use super::decision::Decision;
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes;
use crate::placement::{NodeView, Reason, Verdict, judge};
use crate::services::depend::Gate;
use crate::services::rollout::Rollout;

/// The surge slot that this node should claim for a local update. `mine` are its replicas.
pub(crate) fn awaited<'r>(
    key: &ServiceKey,
    service: &Service,
    mut mine: impl Iterator<Item = &'r LocalReplica>,
    view: &ClusterView,
) -> Option<Slot> {
    let slot = surge(key, service, view)?;
    let rollout = Rollout::of(key, service, &view.cluster);
    // A replica of this node serves with an earlier specification, and its turn has come.
    let is_awaited = !rollout.is_halted()
        && mine.any(|held| {
            let own = held.claim.slot.slot;
            own < slot
                && held.deferral.hold.is_none()
                && is_outdated(held, service)
                && rollout.may_change(own, &view.desired)
        });
    let may_start = is_awaited
        && Gate::of(view).bars(key, service, slot).is_none()
        && no_other_replica(key, service, view);
    may_start.then_some(slot)
}

/// The slot beyond the wanted ones that the service may have while it is updated.
fn surge(key: &ServiceKey, service: &Service, view: &ClusterView) -> Option<Slot> {
    let slot = Rollout::of(key, service, &view.cluster).surge()?;
    let (cluster, spec) = (&view.cluster, &service.spec);
    let has_data = |index| {
        let slot = Slot::Replica(index);
        volumes::keeps(cluster, key, spec, slot, cluster.me()).is_some()
    };
    let bound = spec.host_ports().next().is_some()
        || spec.shared_data().is_some()
        || (0..=service.wanted_replicas()).any(has_data);
    (!bound).then_some(slot)
}

/// Whether a replica yields to its successor although a further update has made that one leave too. Otherwise quick
/// updates would put an old replica on every node, and no node could take the slot.
pub(super) fn makes_room(mine: &Claim, other: &Claim, service: &Service) -> bool {
    let is_outdated =
        |claim: &Claim| claim.leaving && !service.allows(claim.slot.slot, &claim.revision);
    service.starts_first()
        && is_outdated(mine)
        && is_outdated(other)
        && other.ready
        && other.epoch > mine.epoch
        && other.revision != mine.revision
}

/// Whether a claim is to the surge, and the update still needs it.
pub(super) fn is_needed(held: &LocalReplica, service: &Service, view: &ClusterView) -> bool {
    let SlotId { service: key, slot } = &held.claim.slot;
    if surge(key, service, view) != Some(*slot) || (service.rollout.paused && !held.claim.ready) {
        return false;
    }
    // The surge serves for the slots that are not updated yet.
    let has_changed = |claim: &Claim| {
        claim.ready
            && claim.trial == Trial::Proven
            && service.allows(claim.slot.slot, &claim.revision)
    };
    let mut wanted = (0..service.wanted_replicas()).map(Slot::Replica);
    wanted.any(|slot| {
        !view
            .cluster
            .claims_of(key, slot)
            .any(|(_, c)| has_changed(c))
    })
}

/// The decision for a replica that is due for its update, if a surge is involved: it waits until the surge has proven
/// itself, and is then updated in place.
pub(super) fn step(
    held: &LocalReplica,
    service: &Service,
    view: &ClusterView,
    node: impl FnOnce() -> NodeView,
) -> Option<Decision> {
    let SlotId { service: key, slot } = &held.claim.slot;
    let surge = surge(key, service, view).filter(|surge| slot < surge)?;
    if !is_outdated(held, service) {
        return None;
    }
    // Scaling down leaves an outdated replica in that slot. It is no reason to stop first if other nodes have room.
    let is_surge =
        |c: &Claim| c.revision == service.revision || no_other_replica(key, service, view);
    let claims = view.cluster.claims_of(key, surge);
    let mut claims = claims.filter(|(_, claim)| is_surge(claim)).peekable();
    if claims.peek().is_some() {
        let stands_in = |c: &Claim| c.ready && c.trial == Trial::Proven;
        return Some(match claims.any(|(_, claim)| stands_in(claim)) {
            true => Decision::Replace,
            false => Decision::Keep,
        });
    }
    let fits = || {
        let mut node = node();
        node.add_claim(&held.claim, &view.desired);
        match judge(&service.spec, key, &node) {
            Verdict::Fit { .. } => true,
            Verdict::Refused(reasons) => reasons == [Reason::Busy],
        }
    };
    (no_other_replica(key, service, view) && fits()).then_some(Decision::Keep)
}

/// Whether a replica serves with a specification that is not wanted any more.
fn is_outdated(held: &LocalReplica, service: &Service) -> bool {
    held.serves()
        && !service.allows(held.claim.slot.slot, &held.claim.revision)
        && !held.may_resize(service)
}

/// Whether every other node permanently refuses the service, as far as this node knows. A silent node may be back soon.
fn no_other_replica(key: &ServiceKey, service: &Service, view: &ClusterView) -> bool {
    let others = view.cluster.nodes().filter(|(node, _)| *node != view.me());
    let mut others = others.filter(|(_, known)| known.health != NodeHealth::Left);
    others.all(|(node, known)| {
        let Some(register) = &known.register else {
            return false;
        };
        let node = NodeView::of_report(node, &register.report, known.health, &view.desired);
        let verdict = judge(&service.spec, key, &node);
        let lasting = |reason: &Reason| {
            matches!(
                reason,
                Reason::Constraint { .. }
                    | Reason::Runtime(_)
                    | Reason::Pool
                    | Reason::Leaf
                    | Reason::Unavailable(_)
            )
        };
        known.health == NodeHealth::Alive
            && matches!(verdict, Verdict::Refused(reasons) if reasons.iter().any(lasting))
    })
}
