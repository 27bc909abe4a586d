//! Auctions for services that should keep their data on the same node as the rest of their project, or away from the
//! rest of their quorum.
//!
//! If several such services were auctioned at once, each would be placed without regard to the others. So they follow
//! the first of them ([`together::leaders`]). They wait on a state that every node can see, not for a fixed time: the
//! leader has no node yet and may still find one, or the node with the data has not answered yet. On a busy machine
//! that takes longer, but the outcome is the same. [`PATIENCE_MS`] ends the wait only when something is broken.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Service;
use dunlin_state::model::{NodeId, ServiceKey, Slot};

use super::round::Round;
use super::vacancies::Auction;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, volumes};
use crate::placement::together::{self, ProjectData};
use crate::placement::{NodeView, Verdict, judge};
use crate::services::depend::Gate;

/// Milliseconds per vacancy for which a service waits for the location of its project's data. Other nodes need less
/// time to agree that a node is lost and to take over its auctions.
pub(super) const PATIENCE_MS: u64 = 10_000;

type Auctions = BTreeMap<ServiceKey, Auction>;

/// Whether the service should not be auctioned yet.
pub(super) fn is_early(auctions: &Auctions, service: &ServiceKey, view: &ClusterView) -> bool {
    if view.cluster.alive().len() < 2 {
        return false;
    }
    let Some(data) = data(auctions, service, view) else {
        return false;
    };
    if data.is_begun() && !data.is_quorum() {
        let nodes = data.nodes().into_iter();
        let healthiest = nodes.map(|node| view.cluster.health(node)).min();
        return healthiest == Some(NodeHealth::Suspect);
    }
    let gate = Gate::of(view);
    let mut leaders = together::leaders(&view.desired, service).into_iter();
    leaders.any(|(key, known)| {
        !data.is_placed(key)
            && gate.bars(key, known, Slot::Replica(0)).is_none()
            && has_place(key, known, view)
    })
}

/// Whether some node would take the service, according to the registers.
fn has_place(key: &ServiceKey, service: &Service, view: &ClusterView) -> bool {
    let mut nodes = view.cluster.alive();
    nodes.any(|node| {
        let known = node_view(node, view);
        known.is_some_and(|node| matches!(judge(&service.spec, key, &node), Verdict::Fit { .. }))
    })
}

/// The live nodes that have data of the project. A round should invite them and wait for them.
pub(super) fn nodes(
    auctions: &Auctions,
    service: &ServiceKey,
    view: &ClusterView,
) -> BTreeSet<NodeId> {
    let nodes = data(auctions, service, view).map(|data| data.favoured(&view.cluster));
    let mut nodes = nodes.unwrap_or_default();
    nodes.retain(|node| view.cluster.health(*node) == NodeHealth::Alive);
    nodes
}

/// Adds a bonus to the bids of nodes that have the project's data or capacity for it. Returns whether too few of the
/// favoured nodes have bid and one still might.
pub(super) fn favour(round: &mut Round, auctions: &Auctions, view: &ClusterView) -> bool {
    let service = round.service.clone();
    // Co-location alone never justifies preemption.
    let Some(data) = data(auctions, &service, view).filter(|_| !round.by_force) else {
        return false;
    };
    round.favour(|node| node_view(node, view).map_or(0, |node| data.bonus(&node)));
    let nodes = data.favoured(&view.cluster);
    let holds_claims = |node: &NodeId| view.cluster.health(*node).holds_claims();
    let bidders: BTreeSet<_> = round.bidders().collect();
    nodes.intersection(&bidders).count() < round.slots.len()
        && nodes
            .difference(&bidders)
            .any(|n| holds_claims(n) && !round.is_refused(*n))
}

fn node_view(node: NodeId, view: &ClusterView) -> Option<NodeView> {
    let register = view.cluster.register(node)?;
    let health = view.cluster.health(node);
    let report = &register.report;
    Some(NodeView::of_report(node, report, health, &view.desired))
}

/// `None` if the service's node is already fixed, because it has data of its own or names its node.
fn data<'a>(
    auctions: &Auctions,
    service: &'a ServiceKey,
    view: &'a ClusterView,
) -> Option<ProjectData<'a>> {
    let spec = &view.desired.services.get(service)?.spec;
    let homes = volumes::homes(&view.cluster, service, spec, Slot::Replica(0));
    if !homes.is_empty() || together::named_node(spec).is_some() {
        return None;
    }
    ProjectData::of(&view.desired, service, |key, spec| {
        let mut nodes = together::nodes_of(&view.cluster, key, spec);
        // Include winners that have not published their claims yet.
        let pending = auctions
            .get(key)
            .into_iter()
            .flat_map(|a| a.pending.values());
        nodes.extend(pending.map(|pending| pending.node));
        nodes
    })
}
