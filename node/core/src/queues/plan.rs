//! Fills the cluster step by step, each time for the queue with the least share.
//!
//! A demand that does not fit yet keeps the room that it needs, so that small runs cannot take each bit as it becomes
//! free. That room counts for its queue's share, and nothing remembers it: the next plan arrives at the same node.

mod scheduled;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Service;
use dunlin_state::model::{Amounts, NodeId, QueuePolicy, ServiceKey};

use super::order::{Demand, lines};
use super::packing::{MAX_SIZES, Packing};
use super::room::{Awaited, Node, Nodes};
use crate::cluster::{ClusterView, volumes};
use crate::placement::Shares;
use crate::schedulers::{Offer, Schedulers};

/// Slots of one service for one node.
#[derive(Debug, Clone)]
pub(super) struct Award {
    pub(super) service: ServiceKey,
    pub(super) revision: String,
    pub(super) node: NodeId,
    pub(super) slots: Vec<u32>,
    pub(super) by_force: bool,
}

/// What only the dispatcher knows.
#[derive(Default)]
pub(super) struct Circumstances<'a> {
    /// Awards whose claims have not arrived.
    pub(super) awarded: Vec<&'a Award>,
    /// Nodes that have just refused a job, or not answered.
    pub(super) avoided: BTreeSet<(&'a ServiceKey, NodeId)>,
    pub(super) may_evict: bool,
    pub(super) schedulers: Option<&'a Schedulers>,
    pub(super) wall: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    None,
    Evicting,
    Scheduler,
    Maximum(&'static str),
    Behind,
    /// This node keeps the room that becomes free.
    Collecting(NodeId),
    Room,
    /// It would not fit after all runs had ended either.
    Refused,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) awards: Vec<Award>,
    pub(super) offers: BTreeMap<&'a ServiceKey, Offer>,
    /// The services with vacant slots in each queue, in order.
    pub(super) waiting: BTreeMap<&'a str, Vec<(&'a ServiceKey, &'a Service, Obstacle)>>,
}

struct Planner<'a, 'g> {
    view: &'a ClusterView,
    given: &'g Circumstances<'g>,
    nodes: Nodes<'a>,
    shares: Shares<'a>,
    /// The sizes of the replicas that wait.
    sizes: Vec<Amounts>,
    packing: Option<Packing>,
    /// The different sizes that get room or wait for it.
    rivals: Vec<Amounts>,
    /// Whether a demand waits for room.
    is_full: bool,
    may_evict: bool,
    /// Queues that keep room for a demand.
    collecting: BTreeSet<Option<&'a str>>,
    /// Queues in which all other jobs wait for this one.
    halted: BTreeMap<Option<&'a str>, &'a ServiceKey>,
    /// Jobs whose further demands would fare no better.
    stuck: BTreeMap<&'a ServiceKey, Obstacle>,
    plan: Plan<'a>,
}

impl<'a> Plan<'a> {
    pub(super) fn of(view: &'a ClusterView, given: &Circumstances<'_>) -> Self {
        let spread = Planner::run(view, given, None);
        if !spread.is_full || spread.rivals.len() < 2 || spread.plan.awards.is_empty() {
            return spread.plan;
        }
        let packing = Packing::of(&spread.rivals, spread.shares.total);
        Planner::run(view, given, Some(packing)).plan
    }
}

impl<'a, 'g> Planner<'a, 'g> {
    fn run(view: &'a ClusterView, given: &'g Circumstances<'g>, packing: Option<Packing>) -> Self {
        let mut planner = Self {
            packing,
            rivals: Vec::new(),
            is_full: false,
            view,
            given,
            nodes: Nodes::of(view),
            shares: Shares::of(view),
            sizes: Vec::new(),
            may_evict: given.may_evict,
            collecting: BTreeSet::new(),
            halted: BTreeMap::new(),
            stuck: BTreeMap::new(),
            plan: Plan::default(),
        };
        given.awarded.iter().for_each(|award| planner.count(award));
        let mut lines = lines(view, &planner.shares, given);
        for demand in lines.iter().flatten() {
            if !planner.sizes.iter().any(|size| size.fits_in(demand.each)) {
                planner.sizes.push(demand.each);
            }
        }
        let turn = |next: &Demand<'_>, line: usize, shares: &Shares<'_>| {
            (
                next.urgency(),
                next.queue.map(|queue| shares.share(queue)),
                next.submitted,
                line,
            )
        };
        let turns = lines
            .iter()
            .enumerate()
            .filter_map(|(line, all)| Some(turn(all.front()?, line, &planner.shares)));
        let mut turns: BTreeSet<_> = turns.collect();
        let mut listed = BTreeSet::new();
        while let Some((.., line)) = turns.pop_first()
            && let Some(demand) = lines[line].pop_front()
        {
            let obstacle = planner.serve(&demand);
            planner.note_rival(demand.each, obstacle);
            if let Some(queue) = demand.queue.filter(|_| listed.insert(demand.key)) {
                planner.plan.waiting.entry(queue).or_default().push((
                    demand.key,
                    demand.service,
                    obstacle,
                ));
            }
            turns.extend(
                lines[line]
                    .front()
                    .map(|next| turn(next, line, &planner.shares)),
            );
        }
        planner
    }

    fn note_rival(&mut self, size: Amounts, obstacle: Obstacle) {
        let waits = matches!(obstacle, Obstacle::Collecting(_) | Obstacle::Room);
        self.is_full |= waits;
        if (waits || obstacle == Obstacle::None)
            && self.rivals.len() < MAX_SIZES
            && !self.rivals.contains(&size)
        {
            self.rivals.push(size);
        }
    }

    fn count(&mut self, award: &Award) {
        let Some((key, service)) = self.view.desired.services.get_key_value(&award.service) else {
            return;
        };
        let demand = Demand::new(key, service, award.slots.clone(), self.view);
        self.shares.add(key, service, demand.need());
        if let Some(node) = self
            .nodes
            .all
            .iter_mut()
            .find(|node| node.view.id == award.node)
        {
            award.slots.iter().for_each(|_| node.add(&demand, &[]));
        }
    }

    fn serve(&mut self, demand: &Demand<'a>) -> Obstacle {
        if let Some(obstacle) = self.stuck.get(demand.job) {
            return *obstacle;
        }
        if self
            .halted
            .get(&demand.queue)
            .is_some_and(|job| *job != demand.job)
        {
            return Obstacle::Behind;
        }
        let obstacle = self
            .beyond_maximum(demand)
            .or_else(|| self.place_as_chosen(demand))
            .unwrap_or_else(|| self.unplaced(demand));
        let is_fifo = demand
            .queue
            .is_some_and(|queue| self.shares.settings(queue).policy == QueuePolicy::Fifo);
        match obstacle {
            // Smaller runs would keep the queue near its maximum for ever.
            Obstacle::Maximum(_)
                if is_fifo
                    || (demand.service.jobs.run.is_some()
                        && self.shares.used_by(demand.job).is_zero()
                        && self.fits_beside_services(demand)) =>
            {
                self.halted.insert(demand.queue, demand.job);
            }
            Obstacle::Collecting(_) | Obstacle::Room if is_fifo => {
                self.halted.insert(demand.queue, demand.job);
            }
            _ => {}
        }
        if matches!(
            obstacle,
            Obstacle::Maximum(_) | Obstacle::Room | Obstacle::Refused
        ) && self.are_alike(demand)
        {
            self.stuck.insert(demand.job, obstacle);
        }
        obstacle
    }

    /// Whether all demands of its job fit on the same nodes.
    fn are_alike(&self, demand: &Demand<'_>) -> bool {
        let placement = &demand.spec.placement;
        placement.max_per_node.is_none()
            && placement.spread.is_empty()
            && !volumes::may_bind(&self.view.cluster, demand.key, demand.spec)
    }

    fn beyond_maximum(&self, demand: &Demand<'_>) -> Option<Obstacle> {
        let queue = demand.queue?;
        let max = self.shares.settings(queue).max;
        let resource = self.shares.used(queue).plus(demand.need()).exceeds(max)?;
        Some(
            demand
                .need()
                .exceeds(max)
                .map_or(Obstacle::Maximum(resource), |_| Obstacle::Refused),
        )
    }

    /// Whether the maximum of its queue will allow it once the other runs have ended.
    fn fits_beside_services(&self, demand: &Demand<'_>) -> bool {
        let (desired, queue) = (&self.view.desired, demand.queue.unwrap_or_default());
        let services = desired.services.iter().filter(|(key, service)| {
            service.spec.job.is_none() && service.queue(key, desired) == queue
        });
        let used = services.fold(demand.need(), |sum, (key, _)| {
            sum.plus(self.shares.used_by(key))
        });
        used.exceeds(self.shares.settings(queue).max).is_none()
    }

    /// Finds room for all slots or for none: free, freed by force, or to be waited for. Slots for which a node
    /// is `chosen` go there at once or not at all.
    fn place(&mut self, demand: &Demand<'a>, chosen: &[NodeId]) -> Option<Obstacle> {
        let awaited = if self.collecting.contains(&demand.queue) {
            Awaited::OtherQueues
        } else {
            Awaited::OtherJobs
        };
        let is_contested =
            chosen.is_empty() && self.sizes.iter().any(|size| self.nodes.have_room(*size));
        let mut domains = self.nodes.domains(demand);
        let (mut before, mut found, mut evicted, mut waits) =
            (BTreeMap::new(), Vec::new(), Vec::new(), None);
        for (at, slot) in demand.slots.iter().enumerate() {
            let nodes = &self.nodes;
            let allowed = |node: &Node<'_>| {
                chosen.get(at).is_none_or(|id| *id == node.view.id)
                    && nodes.allows(node, demand, *slot, &domains)
            };
            let willing = |node: &Node<'_>| {
                allowed(node) && !self.given.avoided.contains(&(demand.job, node.view.id))
            };
            let now = nodes
                .best(demand, &domains, self.packing.as_ref(), willing)
                .map(|index| (index, Vec::new()));
            let now = now.or_else(|| {
                self.may_evict
                    .then(|| nodes.cheapest(demand, &self.shares, &evicted, willing))?
            });
            let choice = now.or_else(|| {
                let index = is_contested.then(|| nodes.soonest(demand, awaited, allowed))??;
                waits = Some(nodes.all[index].view.id);
                Some((index, Vec::new()))
            });
            let Some((index, victims)) = choice else {
                self.restore(before);
                return None;
            };
            let node = &mut self.nodes.all[index];
            if demand.slots.len() > 1 {
                before.entry(index).or_insert_with(|| node.clone());
            }
            node.add(demand, &victims);
            // Further members of a gang may fit into the rest of a victim's room.
            for victim in victims.iter().filter(|_| demand.slots.len() > 1) {
                node.vacate(victim, &self.view.desired);
            }
            domains.place(node.view.id);
            found.push((*slot, node.view.id, !victims.is_empty()));
            evicted.extend(victims);
        }
        if demand.queue.is_some() {
            self.shares.add(demand.key, demand.service, demand.need());
        }
        if let Some(node) = waits {
            self.collecting.insert(demand.queue);
            return Some(Obstacle::Collecting(node));
        }
        // The next eviction must know the shares that result from this one.
        self.may_evict &= evicted.is_empty();
        self.award(demand, found);
        Some(if evicted.is_empty() {
            Obstacle::None
        } else {
            Obstacle::Evicting
        })
    }

    fn award(&mut self, demand: &Demand<'a>, found: Vec<(u32, NodeId, bool)>) {
        let awards =
            found
                .into_iter()
                .filter(|_| demand.queue.is_some())
                .map(|(slot, node, by_force)| Award {
                    service: demand.key.clone(),
                    revision: demand.revision.to_owned(),
                    node,
                    slots: vec![slot],
                    by_force,
                });
        self.plan.awards.extend(awards);
    }

    fn unplaced(&mut self, demand: &Demand<'a>) -> Obstacle {
        let domains = self.nodes.domains(demand);
        let mut before = BTreeMap::new();
        let will_fit = demand.slots.iter().all(|slot| {
            let found = self.nodes.soonest(demand, Awaited::All, |node| {
                self.nodes.allows(node, demand, *slot, &domains)
            });
            if let Some(index) = found {
                before
                    .entry(index)
                    .or_insert_with(|| self.nodes.all[index].clone());
                self.nodes.all[index].keep(demand);
            }
            found.is_some()
        });
        self.restore(before);
        if will_fit {
            Obstacle::Room
        } else {
            Obstacle::Refused
        }
    }

    fn restore(&mut self, before: BTreeMap<usize, Node<'a>>) {
        for (index, node) in before {
            self.nodes.all[index] = node;
        }
    }
}
