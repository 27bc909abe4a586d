//! Tracks the nodes' free capacity as a plan adds and removes replicas.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::desired::Desired;
use dunlin_state::model::{Claim, DailyUse, NodeId, ServiceKey, ServiceSpec, Slot, SlotId};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::placement::together::ProjectData;
use crate::placement::{Domains, NodeView, Reason, Verdict, judge, matches_constraints};

/// Maximum number of nodes for which refusals are listed.
const MAX_REFUSALS: usize = 64;

/// All nodes that have reported their claims.
pub(crate) struct FreeCapacity<'d> {
    desired: &'d Desired,
    places: BTreeMap<NodeId, Place>,
    expected: BTreeMap<SlotId, Arc<DailyUse>>,
}

/// A slot that needs a node.
pub(crate) struct Seeker<'a> {
    pub(crate) service: &'a ServiceKey,
    pub(crate) spec: &'a ServiceSpec,
    /// The slot's current node, where it may not stay.
    pub(crate) except: Option<NodeId>,
    pub(crate) domains: &'a Domains,
    /// Refusals because the node lacks data that the slot needs.
    pub(crate) lacks: &'a dyn Fn(NodeId) -> Vec<Reason>,
    /// Data of the same project that the slot should be co-located with.
    pub(crate) data: Option<ProjectData<'a>>,
}

impl Seeker<'_> {
    /// Whether the slot's own rules and data allow the node.
    pub(crate) fn may_go(&self, node: NodeId) -> bool {
        Some(node) != self.except
            && self.domains.refusal(node).is_none()
            && (self.lacks)(node).is_empty()
    }
}

struct Place {
    /// The node without its claims.
    bare: NodeView,
    claims: Vec<Claim>,
    /// The node with its claims.
    view: NodeView,
}

impl<'d> FreeCapacity<'d> {
    pub(crate) fn new(cluster: &Cluster, desired: &'d Desired) -> Self {
        let places = cluster.nodes().filter_map(|(node, known)| {
            let report = &known.register.as_ref()?.report;
            let bare = NodeView::conditions(node, report, known.health, desired);
            let claims = report.claims.clone();
            let view = filled(&bare, &claims, desired);
            Some((node, Place { bare, claims, view }))
        });
        let claims = cluster
            .registers()
            .flat_map(|register| &register.report.claims);
        let expected =
            claims.filter_map(|claim| Some((claim.slot.clone(), claim.expected.clone()?)));
        Self {
            desired,
            places: places.collect(),
            expected: expected.collect(),
        }
    }

    /// What a new replica of the slot would inherit.
    pub(crate) fn expected(&self, service: &ServiceKey, slot: Slot) -> Option<&Arc<DailyUse>> {
        let id = |slot| SlotId {
            service: service.clone(),
            slot,
        };
        let mut others = self
            .expected
            .range(id(Slot::Replica(0))..=id(Slot::Replica(u32::MAX)));
        self.expected
            .get(&id(slot))
            .or_else(|| Some(others.next()?.1))
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.places.keys().copied().collect()
    }

    /// Hides all other nodes than those of a site from `work`, so that a fleet is planned in linear time.
    pub(super) fn within(&mut self, site: Option<Vec<NodeId>>, work: impl FnOnce(&mut Self)) {
        let Some(site) = site else { return work(self) };
        let places = site
            .iter()
            .filter_map(|node| self.places.remove_entry(node))
            .collect();
        let others = std::mem::replace(&mut self.places, places);
        work(self);
        let places = std::mem::replace(&mut self.places, others);
        self.places.extend(places);
    }

    pub(crate) fn alive(&self) -> usize {
        let places = self.places.values();
        places
            .filter(|p| p.view.health == NodeHealth::Alive)
            .count()
    }

    pub(crate) fn without(&self, node: NodeId, slot: &SlotId) -> Option<NodeView> {
        let place = self.places.get(&node)?;
        let others: Vec<Claim> = place
            .claims
            .iter()
            .filter(|c| c.slot != *slot)
            .cloned()
            .collect();
        Some(filled(&place.bare, &others, self.desired))
    }

    /// Nodes with replicas of a service.
    pub(crate) fn nodes_of(&self, service: &ServiceKey) -> impl Iterator<Item = NodeId> {
        let places = self.places.iter();
        let holding = places.filter(|(_, place)| place.view.services.contains_key(service));
        holding.map(|(node, _)| *node)
    }

    pub(crate) fn desired(&self) -> &'d Desired {
        self.desired
    }

    /// The node without its claims, and those claims.
    pub(crate) fn parts(&self, node: NodeId) -> Option<(&NodeView, &[Claim])> {
        let place = self.places.get(&node)?;
        Some((&place.bare, &place.claims))
    }

    pub(crate) fn view(&self, node: NodeId) -> Option<&NodeView> {
        Some(&self.places.get(&node)?.view)
    }

    pub(crate) fn judge(
        &self,
        node: NodeId,
        spec: &ServiceSpec,
        service: &ServiceKey,
    ) -> Option<Verdict> {
        Some(judge(spec, service, &self.places.get(&node)?.view))
    }

    pub(crate) fn matches(&self, node: NodeId, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        let place = self.places.get(&node);
        place.is_some_and(|place| matches_constraints(spec, service, &place.bare))
    }

    /// How the replicas on the nodes `held` are spread.
    pub(crate) fn domains(
        &self,
        spec: &ServiceSpec,
        held: impl Iterator<Item = NodeId>,
    ) -> Domains {
        let mut counts: BTreeMap<NodeId, u32> = BTreeMap::new();
        for node in held {
            *counts.entry(node).or_default() += 1;
        }
        let present = self
            .places
            .values()
            .filter(|p| p.bare.health.holds_claims());
        let nodes: Vec<(NodeView, u32)> = present
            .map(|p| (p.bare.clone(), counts.get(&p.bare.id).copied().unwrap_or(0)))
            .collect();
        Domains::of(spec, &nodes)
    }

    /// The node that would win an auction.
    pub(crate) fn best(&self, seeker: &Seeker<'_>) -> Option<NodeId> {
        let bids = self.places.iter().filter_map(|(node, place)| {
            if !seeker.may_go(*node) {
                return None;
            }
            let newcomer = self.expected(seeker.service, Slot::Replica(0)).cloned();
            let view = newcomer.is_some().then(|| NodeView {
                newcomer,
                ..place.view.clone()
            });
            match judge(
                seeker.spec,
                seeker.service,
                view.as_ref().unwrap_or(&place.view),
            ) {
                Verdict::Fit { score } => {
                    let data = seeker.data.as_ref();
                    let bonus = data.map_or(0, |data| data.bonus(&place.view));
                    let score = score.saturating_add(bonus);
                    Some((seeker.domains.cost(*node), Reverse(score), *node))
                }
                Verdict::Refused(_) => None,
            }
        });
        bids.min().map(|(_, _, node)| node)
    }

    pub(crate) fn refusals(&self, seeker: &Seeker<'_>) -> Vec<(NodeId, Vec<Reason>)> {
        let refusals = self.places.iter().filter_map(|(node, place)| {
            let mut reasons = match judge(seeker.spec, seeker.service, &place.view) {
                Verdict::Fit { .. } => Vec::new(),
                Verdict::Refused(reasons) => reasons,
            };
            reasons.extend(seeker.domains.refusal(*node));
            reasons.extend((seeker.lacks)(*node));
            (!reasons.is_empty()).then_some((*node, reasons))
        });
        refusals.take(MAX_REFUSALS).collect()
    }

    pub(crate) fn release(&mut self, node: NodeId, slot: &SlotId) {
        if let Some(place) = self.places.get_mut(&node) {
            place.claims.retain(|claim| claim.slot != *slot);
            place.view = filled(&place.bare, &place.claims, self.desired);
        }
    }

    pub(crate) fn take(&mut self, node: NodeId, slot: SlotId, revision: &str, spec: &ServiceSpec) {
        let expected = self.expected(&slot.service, slot.slot).cloned();
        if let Some(place) = self.places.get_mut(&node) {
            let claim = Claim {
                expected,
                ..Claim::won(slot, 0, revision, spec, 0)
            };
            place.view.add_claim(&claim, self.desired);
            place.claims.push(claim);
        }
    }
}

fn filled(bare: &NodeView, claims: &[Claim], desired: &Desired) -> NodeView {
    let mut view = bare.clone();
    for claim in claims {
        view.add_claim(claim, desired);
    }
    view
}
