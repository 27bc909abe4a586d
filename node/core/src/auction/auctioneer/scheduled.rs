//! The rounds of services that name a scheduler: one round gathers the offers, and the next awards what was accepted.

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, Slot};

use super::{Auctioneer, Now, Round, domains, lot};
use crate::cluster::ClusterView;
use crate::io::Outbox;
use crate::schedulers::{Answer, Choice, Offer, scheduler_of};

impl Auctioneer {
    pub(crate) fn scheduled(
        &mut self,
        answer: &Answer,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        if self.schedulers.answer(answer, now.mono, out)
            && let Some(auction) = self.auctions.get_mut(&answer.service)
        {
            auction.not_before = now.mono;
            self.review(&answer.service, view, now, out);
        }
    }

    /// Takes the slots out of the round that wait for the scheduler. Returns the nodes that it has chosen for the others.
    pub(super) fn consult(
        &mut self,
        round: &mut Round,
        view: &ClusterView,
        now: u64,
        out: &mut Outbox,
    ) -> BTreeMap<u32, NodeId> {
        let (service, mut chosen) = (round.service.clone(), BTreeMap::new());
        let scheduled = lot(&service, view)
            .filter(|(known, ..)| scheduler_of(&known.spec, &view.desired).is_some());
        let Some(((known, watch, _), auction)) = scheduled.zip(self.auctions.get_mut(&service))
        else {
            return chosen;
        };
        let given = auction
            .pending
            .iter()
            .map(|(slot, pending)| (*slot, pending.node));
        let domains = domains(&view.cluster, &view.desired, &known.spec, watch, given);
        let leaves = |node: NodeId| {
            round.slots.iter().all(|slot| {
                watch
                    .holders(Slot::Replica(*slot))
                    .any(|(holder, _)| holder == node)
            })
        };
        let mut bids = round.bids.clone();
        bids.retain(|node, scores| {
            !scores.is_empty() && domains.refusal(*node).is_none() && !leaves(*node)
        });
        if bids.is_empty() {
            return chosen;
        }
        self.schedulers.expire(now, out);
        let mut slots = Vec::new();
        for slot in std::mem::take(&mut round.slots) {
            match self.schedulers.choice(&service, slot) {
                Choice::AnyNode => round.slots.push(slot),
                Choice::Node(node) if bids.contains_key(&node) => {
                    chosen.insert(slot, node);
                    round.slots.push(slot);
                }
                Choice::Node(_) | Choice::Undecided => slots.push(slot),
                Choice::Declined => {}
            }
        }
        self.schedulers.spend(&service, &round.slots);
        // Awards outdate the bids, so the other slots are offered after the next round.
        if round.slots.is_empty() {
            if !slots.is_empty() {
                auction.by_force = round.by_force;
                self.schedulers.offer(
                    Offer {
                        service: service.clone(),
                        slots,
                        bids,
                    },
                    &view.desired,
                    now,
                    out,
                );
            }
            // Rounds go on meanwhile, which shows the later ranks that they need not take over.
            auction.not_before = self.schedulers.next_look(&service, now);
        }
        chosen
    }
}
