//! Auctions for services with preferences or a spread.
//!
//! A placement lasts, so it must not depend on which node was busy for a moment. A round awards nothing while a node
//! that would win has not bid, and only one node holds a round at a time. [`PATIENCE_MS`] ends both waits when
//! something is broken.

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, ServiceKey, ServiceSpec, Slot};

use super::ASK_ALL;
use super::bidder::MAX_SCORES;
use super::company::PATIENCE_MS;
use super::round::{AWAITED_WINDOW_MS, Round};
use super::vacancies::PENDING_MS;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, Node, volumes};
use crate::placement::{NodeView, marginal_scores};
use crate::timers::Timers;

/// Maximum services whose calls are remembered. A call may name a service that does not exist.
const MAX_RIVALS: usize = 4_096;

pub(super) fn is_choosy(spec: &ServiceSpec) -> bool {
    !spec.placement.preferences.is_empty() || !spec.placement.spread.is_empty()
}

/// Predicts from their registers the bids of the nodes that were silent, suspected, or not ready to bid.
pub(super) fn missing_bids(
    round: &Round,
    spec: &ServiceSpec,
    view: &ClusterView,
    wall: u64,
) -> BTreeMap<NodeId, Vec<i64>> {
    let (cluster, service) = (&view.cluster, &round.service);
    // A large cluster asks only a sample anyway.
    if !is_choosy(spec) || round.by_force || cluster.alive().len() > ASK_ALL {
        return BTreeMap::new();
    }
    let first = Slot::Replica(round.slots.first().copied().unwrap_or_default());
    let slots = u32::try_from(round.slots.len()).map_or(MAX_SCORES, |n| n.min(MAX_SCORES));
    let missing = cluster.peers().filter(|(id, node)| {
        may_answer(node, wall)
            && !round.bids.contains_key(id)
            && !round.is_refused(*id)
            && volumes::lacks(cluster, service, spec, first, *id).is_empty()
    });
    let bids = missing.filter_map(|(id, node)| {
        let report = &node.register.as_ref()?.report;
        let mut node = NodeView::of_report(id, report, NodeHealth::Alive, &view.desired);
        node.newcomer = cluster.expected_use(service, first);
        Some((id, marginal_scores(spec, service, &node, slots).ok()?))
    });
    bids.collect()
}

/// A node that upgrades stays suspected for long, and must not delay every placement meanwhile.
fn may_answer(node: &Node, wall: u64) -> bool {
    let is_recent = |since: u64| wall.saturating_sub(since) < PATIENCE_MS;
    match node.health {
        NodeHealth::Alive => true,
        NodeHealth::Suspect => node.silent_since.is_some_and(is_recent),
        NodeHealth::Gone | NodeHealth::Left => false,
    }
}

/// The services for which other nodes hold rounds. Two rounds may each be even and still leave uneven claims, because
/// each slot settles its duplicate by itself.
#[derive(Debug, Default)]
pub(super) struct Rivals(Timers<ServiceKey>);

impl Rivals {
    pub(super) fn heard_call(&mut self, service: &ServiceKey, now: u64) {
        self.0.take_due(now);
        if self.0.len() < MAX_RIVALS {
            let over = now.saturating_add(AWAITED_WINDOW_MS + PENDING_MS);
            self.0.set(service, Some(over));
        }
    }

    /// When the claims from the other node's last round will have arrived.
    pub(super) fn over_at(&self, service: &ServiceKey) -> u64 {
        self.0.get(service).unwrap_or(0)
    }
}
