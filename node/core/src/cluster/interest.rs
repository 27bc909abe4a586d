//! Decides which services this node watches, and builds their index.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Mode, ServiceKey};

use super::filter::Filter;
use super::ranks::Rank;
use super::{Cluster, Watch, health_in};

impl Cluster {
    /// Updates the index for a new, changed or removed service. Returns whether the service concerns this node.
    pub(crate) fn set_service(&mut self, service: &ServiceKey, desired: &Desired) -> bool {
        let before = self.watched.contains_key(service);
        let known = desired.services.get(service);
        let leads = if known.is_some() {
            let rank = self.ranks.entry(service.clone());
            let rank = rank.or_insert_with(|| Rank::count(service, self.my_hash, &self.others));
            rank.top().is_some()
        } else {
            self.ranks.remove(service);
            false
        };
        let acts = self.has_part_in(service, leads, known);
        self.watch_as_needed(service, acts, desired);
        let nodes = &self.nodes;
        let Some(watch) = self.watched.get_mut(service) else {
            return before;
        };
        let (wanted, closed) = wanted_slots(known);
        watch.set_wanted(wanted, closed, &|n| health_in(nodes, n));
        true
    }

    pub(crate) fn set_held(&mut self, service: &ServiceKey, held: bool, desired: &Desired) {
        let changed = if held {
            self.held.insert(service.clone())
        } else {
            self.held.remove(service)
        };
        if changed {
            self.review_watch(service, desired);
        }
    }

    /// Whether this node may have to do something for the service.
    pub(super) fn acts_for(&self, service: &ServiceKey, desired: &Desired) -> bool {
        let leads = self.my_rank(service).is_some();
        self.has_part_in(service, leads, desired.services.get(service))
    }

    fn has_part_in(&self, service: &ServiceKey, leads: bool, known: Option<&Service>) -> bool {
        leads || self.held.contains(service) || known.is_some_and(concerns_all)
    }

    /// Starts or ends watching a service and what it depends on.
    pub(super) fn review_watch(&mut self, service: &ServiceKey, desired: &Desired) {
        let acts = self.acts_for(service, desired);
        self.watch_as_needed(service, acts, desired);
    }

    fn watch_as_needed(&mut self, service: &ServiceKey, acts: bool, desired: &Desired) {
        self.review_needs(service, acts, desired);
        self.watch_or_not(service, acts, desired);
    }

    pub(super) fn watch_or_not(&mut self, service: &ServiceKey, acts: bool, desired: &Desired) {
        if !acts && !self.needs.is_needed(service) {
            if self.watched.remove(service).is_some() {
                self.filter = Filter::of(self.watched.keys());
            }
            return;
        }
        if self.watched.contains_key(service) {
            return;
        }
        let mut watch = Watch::default();
        let nodes = &self.nodes;
        let health = |n| health_in(nodes, n);
        for (node, entry) in nodes {
            let claims = entry.register.iter().flat_map(|r| &r.report.claims);
            for claim in claims.filter(|c| c.slot.service == *service) {
                watch.insert(claim.slot.slot, *node, claim, &health);
            }
        }
        let (wanted, closed) = wanted_slots(desired.services.get(service));
        watch.set_wanted(wanted, closed, &health);
        self.filter.add(service);
        self.watched.insert(service.clone(), watch);
    }
}

/// The number of slots that auctions should fill for a replicated service, and the closed slots among them.
fn wanted_slots(service: Option<&Service>) -> (u32, BTreeSet<u32>) {
    match service {
        Some(service) if service.spec.mode == Mode::Replicated => {
            (service.wanted_replicas(), service.closed_slots())
        }
        Some(_) | None => (0, BTreeSet::new()),
    }
}

/// Whether the end of an update or a run has to be recorded. Only some nodes may write that, so all nodes watch the
/// service.
fn concerns_all(service: &Service) -> bool {
    let rollout = &service.rollout;
    let underway = rollout.previous.is_some() && !rollout.done && !service.is_job();
    // Every node can work out the order of a queue.
    service.jobs.run.is_some() || underway || service.is_queued()
}
