//! The room of the live nodes while a plan fills it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    Amounts, Claim, NodeId, NodeReport, Resources, ServiceKey, Slot, SlotId,
};

use super::order::{Demand, MAX_SLOTS};
use super::packing::Packing;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, volumes};
use crate::commitments::preempt;
use crate::placement::{
    Domains, NodeView, Shares, Verdict, amounts_of, capacity_of, judge, marginal_scores,
};

pub(super) struct Nodes<'a> {
    view: &'a ClusterView,
    pub(super) all: Vec<Node<'a>>,
    /// The lowest priority for which some replica might be evicted.
    evicts_from: i32,
}

#[derive(Clone)]
pub(super) struct Node<'a> {
    pub(super) view: NodeView,
    /// Without its claims, but with what the plan has added.
    bare: NodeView,
    report: &'a NodeReport,
    capacity: Amounts,
    taken: Amounts,
    /// The part of `taken` that services have, and that will not become free.
    lasting: Amounts,
    /// The job, the queue and the room of each replica of a run.
    runs: Vec<(&'a ServiceKey, &'a str, Amounts)>,
    evicted: BTreeSet<SlotId>,
}

/// The runs for whose end a demand waits.
#[derive(Clone, Copy)]
pub(super) enum Awaited {
    /// Also those that this plan starts.
    All,
    /// A job's own runs leave room of the right size anyway.
    OtherJobs,
    OtherQueues,
}

impl<'a> Nodes<'a> {
    pub(super) fn of(view: &'a ClusterView) -> Self {
        let desired = &*view.desired;
        let mut evicts_from = i32::MAX;
        let all = view.cluster.alive().filter_map(|id| {
            let report = &view.cluster.register(id)?.report;
            let bare = NodeView::conditions(id, report, NodeHealth::Alive, desired);
            let nothing = Amounts::default();
            let mut node = Node {
                view: bare.clone(),
                bare,
                report,
                capacity: capacity_of(report),
                taken: nothing,
                lasting: nothing,
                runs: Vec::new(),
                evicted: BTreeSet::new(),
            };
            for claim in &report.claims {
                node.view.add_claim(claim, desired);
                let key = &claim.slot.service;
                let Some(service) = desired
                    .services
                    .get(key)
                    .filter(|_| !claim.phase.has_ended())
                else {
                    continue;
                };
                let (amounts, policy) = (amounts_of(claim, service), &service.spec.policy);
                evicts_from =
                    evicts_from.min(policy.priority.saturating_add((!policy.preemptible).into()));
                node.taken = node.taken.plus(amounts);
                match &service.jobs.run {
                    Some(run) => node
                        .runs
                        .push((&run.job, service.queue(key, desired), amounts)),
                    None => node.lasting = node.lasting.plus(amounts),
                }
            }
            Some(node)
        });
        Self {
            view,
            all: all.collect(),
            evicts_from,
        }
    }

    pub(super) fn have_room(&self, need: Amounts) -> bool {
        self.all.iter().any(|node| need.fits_in(node.free()))
    }

    pub(super) fn domains(&self, demand: &Demand<'_>) -> Domains {
        if demand.spec.placement.spread.is_empty() {
            return Domains::default();
        }
        let counted = self.all.iter().map(|node| {
            (
                node.bare.clone(),
                node.view.services.get(demand.key).copied().unwrap_or(0),
            )
        });
        // As in an auction, a suspected node still limits the skew.
        let suspects = self.view.cluster.peers().filter_map(|(id, known)| {
            let register = known
                .register
                .as_ref()
                .filter(|_| known.health == NodeHealth::Suspect)?;
            let node = NodeView::of_report(id, &register.report, known.health, &self.view.desired);
            let replicas = node.services.get(demand.key).copied().unwrap_or(0);
            Some((node, replicas))
        });
        Domains::of(demand.spec, &counted.chain(suspects).collect::<Vec<_>>())
    }

    /// The conditions that [`judge`] leaves out.
    pub(super) fn allows(
        &self,
        node: &Node<'_>,
        demand: &Demand<'_>,
        slot: u32,
        domains: &Domains,
    ) -> bool {
        let (cluster, id, slot) = (&self.view.cluster, node.view.id, Slot::Replica(slot));
        let mut failed = node.report.failed_starts.iter();
        domains.refusal(id).is_none()
            && !failed
                .any(|failed| failed.service == *demand.key && failed.revision == demand.revision)
            && !node
                .report
                .claims
                .iter()
                .any(|claim| claim.slot.slot == slot && claim.slot.service == *demand.key)
            && volumes::lacks(cluster, demand.key, demand.spec, slot, id).is_empty()
    }

    /// What the nodes would bid for the slots of a demand's service.
    pub(super) fn bids(
        &self,
        demand: &Demand<'_>,
        may: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, Vec<i64>> {
        let domains = self.domains(demand);
        let most = self
            .view
            .cluster
            .watch(demand.key)
            .map_or(1, |watch| watch.vacant().len().min(MAX_SLOTS));
        let able = self.all.iter().filter(|node| {
            demand.each.fits_in(node.free())
                && may(node.view.id)
                && demand
                    .slots
                    .iter()
                    .any(|slot| self.allows(node, demand, *slot, &domains))
        });
        able.filter_map(|node| {
            Some((
                node.view.id,
                marginal_scores(demand.spec, demand.key, &node.view, most as u32).ok()?,
            ))
        })
        .collect()
    }

    /// The node that would win an auction, or else the one that a run fills best.
    pub(super) fn best(
        &self,
        demand: &Demand<'_>,
        domains: &Domains,
        packing: Option<&Packing>,
        may: impl Fn(&Node<'_>) -> bool,
    ) -> Option<usize> {
        // Services and gangs stay spread, and preferences keep their effect.
        let packing = packing.filter(|_| {
            demand.service.jobs.run.is_some()
                && !demand.service.is_gang()
                && demand.spec.placement.preferences.is_empty()
        });
        let roomy = self
            .all
            .iter()
            .enumerate()
            .filter(|(_, node)| demand.each.fits_in(node.free()) && may(node));
        let bids =
            roomy.filter_map(
                |(index, node)| match judge(demand.spec, demand.key, &node.view) {
                    Verdict::Fit { score } => {
                        let waste = packing.map(|packing| packing.cost(node.free(), demand.each));
                        Some((domains.cost(node.view.id), waste, Reverse(score), index))
                    }
                    Verdict::Refused(_) => None,
                },
            );
        bids.min().map(|(.., index)| index)
    }

    /// Returns the node where preemption costs least, and the replicas that it is expected to stop.
    pub(super) fn cheapest(
        &self,
        demand: &Demand<'_>,
        shares: &Shares<'_>,
        spent: &[&'a Claim],
        may: impl Fn(&Node<'_>) -> bool,
    ) -> Option<(usize, Vec<&'a Claim>)> {
        let policy = &demand.service.spec.policy;
        let queue = demand
            .queue
            .filter(|_| policy.priority >= self.evicts_from)?;
        let bids = self
            .all
            .iter()
            .enumerate()
            .filter(|(_, node)| may(node))
            .filter_map(|(index, node)| {
                let mut claims: Vec<&Claim> = node
                    .report
                    .claims
                    .iter()
                    .filter(|claim| !node.evicted.contains(&claim.slot))
                    .collect();
                let borrowed = shares.borrowed(queue, demand.need(), &claims, spent);
                let occupied = preempt::Occupied {
                    desired: &self.view.desired,
                    bare: &node.bare,
                    claims: &claims,
                    going: &node.evicted,
                    borrowed: &borrowed,
                };
                let eviction = preempt::evictions(demand.key, demand.spec, policy, occupied, 1)
                    .ok()?
                    .pop()?;
                claims.retain(|claim| eviction.victims.contains(&claim.slot));
                Some((eviction.score, index, claims))
            });
        bids.max_by_key(|(score, ..)| *score)
            .map(|(_, index, victims)| (index, victims))
    }

    /// The node that lacks least, among those where a replica fits once runs have ended. What it lacks only shrinks
    /// while nothing else starts there, so later plans choose it again.
    pub(super) fn soonest(
        &self,
        demand: &Demand<'_>,
        awaited: Awaited,
        may: impl Fn(&Node<'_>) -> bool,
    ) -> Option<usize> {
        let later = self
            .all
            .iter()
            .enumerate()
            .filter(|(_, node)| demand.each.fits_in(node.free_after(demand, awaited)));
        let later = later.map(|(index, node)| {
            (
                node.taken
                    .plus(demand.each)
                    .minus(node.capacity)
                    .share_of(demand.each),
                index,
            )
        });
        BTreeSet::from_iter(later)
            .into_iter()
            .map(|(_, index)| index)
            .find(|index| {
                let node = &self.all[*index];
                let empty = || NodeView {
                    committed: Resources::ZERO,
                    gpus_reserved: 0,
                    ..node.view.clone()
                };
                may(node)
                    && matches!(
                        judge(demand.spec, demand.key, &empty()),
                        Verdict::Fit { .. }
                    )
            })
    }
}

impl Node<'_> {
    fn free(&self) -> Amounts {
        self.capacity.minus(self.taken)
    }

    fn free_after(&self, demand: &Demand<'_>, awaited: Awaited) -> Amounts {
        let without = |ends: &dyn Fn(&ServiceKey, &str) -> bool| {
            let ending = self.runs.iter().filter(|(job, queue, _)| ends(job, queue));
            ending.fold(self.taken, |taken, (.., amounts)| taken.minus(*amounts))
        };
        self.capacity.minus(match awaited {
            Awaited::All => self.lasting,
            Awaited::OtherJobs => without(&|job, _| job != demand.job),
            Awaited::OtherQueues => without(&|_, queue| Some(queue) != demand.queue),
        })
    }

    pub(super) fn add(&mut self, demand: &Demand<'_>, victims: &[&Claim]) {
        self.view.add_replica(demand.key, demand.spec);
        self.bare.add_replica(demand.key, demand.spec);
        self.taken = self.taken.plus(demand.each);
        self.evicted
            .extend(victims.iter().map(|claim| claim.slot.clone()));
    }

    pub(super) fn vacate(&mut self, victim: &Claim, desired: &Desired) {
        let service = desired.services.get(&victim.slot.service);
        let freed = service
            .map(|service| amounts_of(victim, service))
            .unwrap_or_default();
        self.taken = self.taken.minus(freed);
        self.view.committed = self.view.committed.minus(victim.resources);
        self.view.gpus_reserved = self
            .view
            .gpus_reserved
            .saturating_sub(freed.gpus.try_into().unwrap_or(0));
    }

    /// Adds a replica that stays when all runs have ended.
    pub(super) fn keep(&mut self, demand: &Demand<'_>) {
        self.add(demand, &[]);
        self.lasting = self.lasting.plus(demand.each);
    }
}
