//! This node's commitments: the single record of how its capacity is used.
//!
//! Resources and host ports are taken by claims (until their replicas have really exited), by offers in open auctions,
//! and by slots for which the node is evicting replicas of lower priority. Every check of whether another replica fits
//! uses a [`Commitments::node_view`], which includes all three, so that nothing is committed twice.
//!
//! As a voter, a node also commits not to give the same vote to two nodes ([`lease`]).

mod evictions;
pub mod lease;
mod offers;
pub(crate) mod preempt;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Amounts, Claim, Resources, ServiceKey, Slot, SlotId};

use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::io::WorkloadId;
use crate::placement::{NodeView, Reason, Shares};
pub use crate::wire::auction::RoundId;
pub(crate) use evictions::{Evicted, Evictions, Pending};
pub(crate) use offers::{Offer, Offers};

/// `C` is the node's state for a slot that it holds, in addition to the claim.
#[derive(Debug)]
pub(crate) struct Commitments<C> {
    pub(crate) claims: BTreeMap<SlotId, C>,
    pub(crate) offers: Offers,
    pub(crate) evictions: Evictions,
    /// Leftovers of the last attempts of slots that this node no longer holds. They use no capacity, but favour placing
    /// the slot here again.
    pub(crate) kept: BTreeMap<SlotId, WorkloadId>,
}

impl<C> Default for Commitments<C> {
    fn default() -> Self {
        Self {
            claims: BTreeMap::new(),
            offers: Offers::default(),
            evictions: Evictions::default(),
            kept: BTreeMap::new(),
        }
    }
}

impl<C: AsRef<Claim>> Commitments<C> {
    pub(crate) fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.claims.values().map(AsRef::as_ref)
    }

    pub(crate) fn holds(&self, service: &ServiceKey, slot: Slot) -> bool {
        let service = service.clone();
        self.claims.contains_key(&SlotId { service, slot })
    }

    pub(crate) fn holds_any(&self, service: &ServiceKey) -> bool {
        self.slots_of(service).next().is_some()
    }

    pub(crate) fn slots_of<'a>(
        &'a self,
        service: &'a ServiceKey,
    ) -> impl Iterator<Item = &'a SlotId> {
        of_service(&self.claims, service)
    }

    /// The service's slots for which leftovers of an attempt are kept.
    pub(crate) fn kept_of<'a>(
        &'a self,
        service: &'a ServiceKey,
    ) -> impl Iterator<Item = &'a SlotId> {
        of_service(&self.kept, service)
    }

    /// The resources that claims reserve.
    pub(crate) fn committed(&self) -> Resources {
        let claims = self.claims();
        claims.fold(Resources::ZERO, |sum, claim| sum.plus(claim.resources))
    }

    /// This node with all its commitments, except the claim to `except`.
    pub(crate) fn node_view(&self, view: &ClusterView, except: Option<&SlotId>) -> NodeView {
        let mut node = conditions(view);
        for (slot, held) in &self.claims {
            if Some(slot) != except {
                node.add_claim(held.as_ref(), &view.desired);
            }
        }
        for slot in self.kept.keys() {
            *node.waiting_files.entry(slot.service.clone()).or_default() += 1;
        }
        let taken = |slot: &SlotId| Some(self.claims.get(slot)?.as_ref().resources);
        self.evictions.add_to(&mut node, taken);
        self.offers.add_to(&mut node);
        node
    }

    /// The evictions needed to fit up to `slots` further replicas of a revision, or the obstacles that preemption
    /// cannot remove.
    pub(crate) fn victims(
        &self,
        service: &ServiceKey,
        revision: &str,
        slots: u32,
        view: &ClusterView,
    ) -> Result<Vec<preempt::Eviction>, Vec<Reason>> {
        let room = self.evictions.room();
        if room == 0 {
            return Err(vec![Reason::MakingRoom]);
        }
        let known = view.desired.services.get(service);
        let Some((known, spec)) = known.and_then(|k| Some((k, k.spec_of(revision)?))) else {
            return Err(vec![Reason::StaleSpec]);
        };
        let mut bare = conditions(view);
        self.evictions.add_to(&mut bare, |_| None);
        self.offers.add_to(&mut bare);
        let claims: Vec<&Claim> = self.claims().collect();
        let going: BTreeSet<SlotId> = self.evictions.going().cloned().collect();
        let borrowed = known.is_queued().then(|| {
            Shares::of(view).borrowed(
                known.queue(service, &view.desired),
                Amounts::of(spec),
                &claims,
                &[],
            )
        });
        let occupied = preempt::Occupied {
            borrowed: &borrowed.unwrap_or_default(),
            desired: &view.desired,
            bare: &bare,
            claims: &claims,
            going: &going,
        };
        let slots = slots.min(u32::try_from(room).unwrap_or(u32::MAX));
        preempt::evictions(service, spec, &known.spec.policy, occupied, slots)
    }
}

/// This node without any commitments.
fn conditions(view: &ClusterView) -> NodeView {
    NodeView::conditions(view.me(), &view.host, NodeHealth::Alive, &view.desired)
}

fn of_service<'a, T>(
    slots: &'a BTreeMap<SlotId, T>,
    service: &'a ServiceKey,
) -> impl Iterator<Item = &'a SlotId> {
    let first = SlotId {
        service: service.clone(),
        slot: Slot::Replica(0),
    };
    let from_first = slots.range(first..).map(|(slot, _)| slot);
    from_first.take_while(move |slot| slot.service == *service)
}
