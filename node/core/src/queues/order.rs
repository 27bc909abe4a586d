//! The work that waits, in the order of each queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_state::desired::Service;
use dunlin_state::model::{Amounts, Mode, QueuePolicy, ServiceKey, ServiceSpec, Slot};

use super::plan::Circumstances;
use crate::cluster::{ClusterView, volumes};
use crate::placement::{Shares, job_of};
use crate::services::depend::Gate;
use crate::services::jobs::gangs::MAX_BACKOFF_MS;

/// The most slots of one service that a plan considers. The next plan follows at once.
pub(super) const MAX_SLOTS: usize = 256;

/// What is placed in one step: a replica, or all missing members of a gang.
pub(super) struct Demand<'a> {
    pub(super) key: &'a ServiceKey,
    pub(super) service: &'a Service,
    pub(super) job: &'a ServiceKey,
    /// `None` for a service that its auctioneer places. It goes first, or a long queue would keep it from healing.
    pub(super) queue: Option<&'a str>,
    pub(super) slots: Vec<u32>,
    pub(super) revision: &'a str,
    pub(super) spec: &'a ServiceSpec,
    pub(super) each: Amounts,
    pub(super) submitted: u64,
}

impl<'a> Demand<'a> {
    pub(super) fn new(
        key: &'a ServiceKey,
        service: &'a Service,
        slots: Vec<u32>,
        view: &'a ClusterView,
    ) -> Self {
        let (revision, spec) = service.target(Slot::Replica(slots.first().copied().unwrap_or(0)));
        let run = service.jobs.run.as_ref();
        Self {
            key,
            service,
            job: job_of(key, service),
            queue: service
                .is_queued()
                .then(|| service.queue(key, &view.desired)),
            slots,
            revision,
            spec,
            each: Amounts::of(spec),
            submitted: run
                .and_then(|run| run.id.time())
                .unwrap_or(service.jobs.deployed),
        }
    }

    pub(super) fn need(&self) -> Amounts {
        self.each.times(self.slots.len())
    }

    /// What goes before any share: a gang that holds a part of its room, and then priority.
    pub(super) fn urgency(&self) -> Reverse<(bool, i32)> {
        let has_begun = self.service.is_gang() && self.slots.len() < self.service.replicas as usize;
        Reverse((has_begun, self.service.spec.policy.priority))
    }
}

pub(super) fn lines<'a>(
    view: &'a ClusterView,
    shares: &Shares<'_>,
    given: &Circumstances<'_>,
) -> Vec<VecDeque<Demand<'a>>> {
    let mut lines: BTreeMap<Option<&str>, Vec<(u64, Demand<'a>)>> = BTreeMap::new();
    let mut demands = demands(view, given);
    demands.sort_by_key(|demand| demand.submitted);
    let mut used = BTreeMap::new();
    for demand in demands {
        let used = used
            .entry(demand.job)
            .or_insert_with(|| shares.used_by(demand.job));
        let is_fair = demand
            .queue
            .is_some_and(|queue| shares.settings(queue).policy == QueuePolicy::Fair);
        let share = if is_fair {
            used.share_of(shares.total)
        } else {
            0
        };
        *used = used.plus(demand.need());
        lines.entry(demand.queue).or_default().push((share, demand));
    }
    let ordered = lines.into_values().map(|mut line| {
        line.sort_by_key(|(share, demand)| (demand.urgency(), *share));
        line.into_iter().map(|(_, demand)| demand).collect()
    });
    ordered.collect()
}

fn demands<'a>(view: &'a ClusterView, given: &Circumstances<'_>) -> Vec<Demand<'a>> {
    let cluster = &view.cluster;
    let awarded = given
        .awarded
        .iter()
        .flat_map(|award| award.slots.iter().map(|slot| (&award.service, *slot)));
    let awarded: BTreeSet<_> = awarded.collect();
    let held = std::cell::LazyCell::new(|| {
        let registers = cluster
            .registers()
            .filter(|known| cluster.health(known.node).holds_claims());
        let claims = registers
            .flat_map(|register| &register.report.claims)
            .filter(|claim| !claim.leaving);
        BTreeSet::from_iter(claims.map(|claim| (&claim.slot.service, claim.slot.slot)))
    });
    let mut demands = Vec::new();
    for (key, service) in &view.desired.services {
        if service.spec.mode == Mode::Global
            || (Amounts::of(&service.spec).is_zero() && !service.is_gang())
        {
            continue;
        }
        let mut slots: Vec<u32> = match cluster.watch(key) {
            Some(watch) => watch.vacant().iter().copied().collect(),
            None => (0..service.wanted_replicas())
                .filter(|index| {
                    let slot = Slot::Replica(*index);
                    !service.has_ended(slot) && !held.contains(&(key, slot))
                })
                .collect(),
        };
        // The first replica decides where a shared volume is.
        let is_first = !slots.is_empty() && volumes::begins_shared(cluster, key, &service.spec);
        slots.truncate(if is_first { 1 } else { MAX_SLOTS });
        if !slots.is_empty() && Gate::of(view).wait(key, service).is_some() {
            slots.retain(|slot| service.target(Slot::Replica(*slot)).0 != service.revision);
        }
        slots.retain(|slot| !awarded.contains(&(key, *slot)));
        if !service.is_gang() {
            demands.extend(
                slots
                    .into_iter()
                    .map(|slot| Demand::new(key, service, vec![slot], view)),
            );
        } else if !slots.is_empty() && gathers(key, service, view, given.wall) {
            demands.push(Demand::new(key, service, slots, view));
        }
    }
    demands
}

/// Whether a gang looks for room: it has not started, its previous members have ended, and its backoff is over.
fn gathers(key: &ServiceKey, service: &Service, view: &ClusterView, wall: u64) -> bool {
    service.gang().is_some_and(|gang| {
        let mut claims = view.cluster.all_claims(key).into_iter();
        gang.members.is_none()
            && !(1..=MAX_BACKOFF_MS).contains(&gang.not_before.saturating_sub(wall))
            && claims.all(|(node, claim)| {
                claim.gang == Some(gang.restarts) || !view.cluster.health(node).holds_claims()
            })
    })
}
