//! This node's offers in open auctions.

use std::collections::BTreeMap;

use dunlin_state::model::{HostPort, NodeId, Resources, ServiceKey, ServiceSpec};

use crate::placement::devices::reserved_gpus;
use crate::placement::{NodeView, reserves_anything};
use crate::wire::auction::RoundId;

/// Capacity for a number of replicas, reserved until they are awarded or the offer expires.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) service: ServiceKey,
    pub(crate) revision: String,
    pub(crate) replicas: usize,
    /// Whether other replicas would have to be evicted.
    pub(crate) by_force: bool,
    /// The node from which a replica would move here.
    pub(crate) moved_from: Option<NodeId>,
    holds: Resources,
    ports: Vec<HostPort>,
    gpus: u32,
}

impl Offer {
    pub(crate) fn new(
        service: ServiceKey,
        revision: String,
        spec: &ServiceSpec,
        replicas: usize,
        by_force: bool,
        moved_from: Option<NodeId>,
    ) -> Self {
        let mut holds = Resources::ZERO;
        let mut ports = Vec::new();
        let mut gpus: u32 = 0;
        // An offer alone evicts nothing.
        if reserves_anything(spec) && !by_force {
            for _ in 0..replicas {
                holds = holds.plus(spec.reservation);
                gpus = gpus.saturating_add(reserved_gpus(spec));
            }
            ports.extend(spec.host_ports());
        }
        Self {
            service,
            revision,
            replicas,
            by_force,
            moved_from,
            holds,
            ports,
            gpus,
        }
    }
}

/// Offers by auctioneer and round.
#[derive(Debug, Default)]
pub(crate) struct Offers(BTreeMap<(NodeId, RoundId), Offer>);

impl Offers {
    pub(crate) fn contains(&self, round: &(NodeId, RoundId)) -> bool {
        self.0.contains_key(round)
    }

    pub(crate) fn insert(&mut self, round: (NodeId, RoundId), offer: Offer) {
        self.0.insert(round, offer);
    }

    pub(crate) fn remove(&mut self, round: &(NodeId, RoundId)) -> Option<Offer> {
        self.0.remove(round)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn count_of(&self, auctioneer: NodeId) -> usize {
        self.0.range(RoundId::all_of(auctioneer)).count()
    }

    /// Whether any offer is for a replica that would move here.
    pub(crate) fn has_move(&self) -> bool {
        self.0.values().any(|offer| offer.moved_from.is_some())
    }

    pub(super) fn add_to(&self, node: &mut NodeView) {
        for offer in self.0.values() {
            node.offered = node.offered.plus(offer.holds);
            node.host_ports.extend(offer.ports.iter().copied());
            node.gpus_reserved = node.gpus_reserved.saturating_add(offer.gpus);
        }
    }
}
