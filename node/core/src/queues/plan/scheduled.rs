//! The demands of services that name a scheduler.
//!
//! While an offer is open, the plan keeps the room that the demand would get, so that it does not lose its turn.

use dunlin_state::model::NodeId;

use super::{Demand, Obstacle, Planner};
use crate::cluster::volumes;
use crate::schedulers::{Choice, Offer, scheduler_of};

impl<'a> Planner<'a, '_> {
    pub(super) fn place_as_chosen(&mut self, demand: &Demand<'a>) -> Option<Obstacle> {
        if scheduler_of(&demand.service.spec, &self.view.desired).is_none() {
            return self.place(demand, &[]);
        }
        // Its auctioneer may be declined for ever, so no room is kept.
        if demand.queue.is_none() {
            return Some(Obstacle::Scheduler);
        }
        let choice = |slot: &u32| {
            self.given
                .schedulers
                .map_or(Choice::Undecided, |known| known.choice(demand.key, *slot))
        };
        let choices = Vec::from_iter(demand.slots.iter().map(choice));
        if choices.contains(&Choice::Declined) {
            return Some(Obstacle::Scheduler);
        }
        if choices.iter().all(|choice| *choice == Choice::AnyNode) {
            return self.place(demand, &[]);
        }
        let chosen: Option<Vec<NodeId>> = choices
            .iter()
            .map(|choice| match choice {
                Choice::Node(node) => Some(*node),
                _ => None,
            })
            .collect();
        chosen
            .and_then(|chosen| self.place(demand, &chosen))
            .or_else(|| self.offer(demand))
    }

    fn offer(&mut self, demand: &Demand<'a>) -> Option<Obstacle> {
        let is_first = !self.plan.offers.contains_key(demand.key);
        let bids = is_first.then(|| {
            self.nodes.bids(demand, |node| {
                !self.given.avoided.contains(&(demand.job, node))
            })
        });
        let before = self.plan.awards.len();
        let obstacle = self.place(demand, &[])?;
        let kept = self.plan.awards.split_off(before);
        if kept.is_empty() {
            return Some(obstacle);
        }
        // Slots with data have different nodes to choose from, so each gets its own offer.
        if is_first || !volumes::may_bind(&self.view.cluster, demand.key, demand.spec) {
            let offer = self.plan.offers.entry(demand.key).or_insert_with(|| Offer {
                service: demand.key.clone(),
                slots: Vec::new(),
                bids: bids.unwrap_or_default(),
            });
            offer.slots.extend(&demand.slots);
            for award in kept.iter().filter(|award| award.by_force) {
                offer.bids.entry(award.node).or_default().push(0);
            }
        }
        Some(Obstacle::Scheduler)
    }
}
