//! Chooses the replicas to evict for one of a higher priority.
//!
//! This is a pure function of one node. Among the replicas with a strictly lower priority, it picks a set that frees
//! enough capacity for the new one. The highest priority in the set is as low as possible. Among sets that tie on that,
//! it prefers a single replica to several, and a smaller replica to a larger one. The set contains no replica that
//! could stay. Because the new replica's priority is strictly higher than its victims', two services never evict each
//! other in turn.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    Claim, Mode, Phase, Policy, Resources, ServiceKey, ServiceSpec, Slot, SlotId, Strategy,
};

use crate::placement::{NodeView, Reason, Verdict, amounts_of, judge};

/// Maximum number of candidates, lowest priorities first. Each costs an evaluation of the whole node.
const MAX_CANDIDATES: usize = 64;

/// One step of priority outweighs everything else in a score.
const PRIORITY_WEIGHT: i64 = 1_000_000_000_000_000;

/// For services that should spread, a replica of the same service on the node outweighs any size.
const COMPANY_WEIGHT: i64 = 10_000_000_000;

/// The largest count of same-service replicas that a score can distinguish.
const MAX_COMPANY: u32 = 99_999;

/// The largest size that a score distinguishes from smaller ones, in thousandths of a core plus MiB.
const MAX_SIZE: u64 = 999_999_999;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    priority: i32,
    size: u64,
    slot: SlotId,
}

/// The replicas to evict for one more replica, and the cost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Eviction {
    pub(crate) victims: BTreeSet<SlotId>,
    /// Higher is better. In order: a lower priority of the victims, fewer replicas of the same service if it should
    /// spread, a smaller size.
    pub(crate) score: i64,
}

/// A node and its replicas.
#[derive(Clone, Copy)]
pub(crate) struct Occupied<'a> {
    pub(crate) desired: &'a Desired,
    /// The node without its claims, but with all other commitments.
    pub(crate) bare: &'a NodeView,
    pub(crate) claims: &'a [&'a Claim],
    /// Slots that are already being evicted, and so do not count as using capacity.
    pub(crate) going: &'a BTreeSet<SlotId>,
    /// Slots on room that their queue has borrowed, which may be evicted at equal priority.
    pub(crate) borrowed: &'a BTreeSet<SlotId>,
}

impl Occupied<'_> {
    fn without(&self, gone: &BTreeSet<SlotId>) -> NodeView {
        let mut view = self.bare.clone();
        for claim in self.claims {
            if !gone.contains(&claim.slot) && !self.going.contains(&claim.slot) {
                view.add_claim(claim, self.desired);
            }
        }
        view
    }

    /// Replicas of a service on the node, including promised ones.
    fn company(&self, service: &ServiceKey) -> u32 {
        let there = self.claims.iter().filter(|c| c.slot.service == *service);
        let there = u32::try_from(there.count()).unwrap_or(u32::MAX);
        let promised = self.bare.services.get(service).copied().unwrap_or(0);
        there.saturating_add(promised)
    }

    /// Replicas below a priority, in the order of eviction.
    fn candidates(&self, below: i32) -> Vec<Candidate> {
        let candidates = self.claims.iter().filter_map(|claim| {
            let service = self.desired.services.get(&claim.slot.service)?;
            let priority = service.spec.policy.priority;
            let moves = match claim.slot.slot {
                // A part of a job that must never start twice could not be restarted elsewhere.
                Slot::Replica(_) => {
                    service.spec.mode == Mode::Replicated
                        && !service.is_once()
                        && !service.begins_once()
                }
                // It would be claimed again at once.
                Slot::Node(_) => false,
            };
            let goes_anyway = claim.leaving || claim.phase == Phase::Stopping;
            let takes = claim.resources != Resources::ZERO
                || !claim.host_ports.is_empty()
                || amounts_of(claim, service).gpus > 0;
            let yields =
                priority < below || (priority == below && self.borrowed.contains(&claim.slot));
            let may = yields && moves && !goes_anyway && takes;
            (may && !self.going.contains(&claim.slot)).then(|| Candidate {
                priority,
                size: size(claim.resources),
                slot: claim.slot.clone(),
            })
        });
        let mut candidates: Vec<Candidate> = candidates.collect();
        candidates
            .sort_by(|a, b| (a.priority, a.size, &a.slot).cmp(&(b.priority, b.size, &b.slot)));
        candidates.truncate(MAX_CANDIDATES);
        candidates
    }
}

/// The victims for the first, second, … further replica of a service, for up to `slots` replicas. Each set assumes that
/// the previous evictions and placements have happened. An error lists the obstacles that preemption cannot remove, or
/// reports that the replica fits already ([`Reason::Busy`]).
pub(crate) fn evictions(
    service: &ServiceKey,
    spec: &ServiceSpec,
    policy: &Policy,
    occupied: Occupied<'_>,
    slots: u32,
) -> Result<Vec<Eviction>, Vec<Reason>> {
    let mut bare = occupied.bare.clone();
    let mut going = occupied.going.clone();
    let mut found = Vec::new();
    for _ in 0..slots {
        let occupied = Occupied {
            bare: &bare,
            going: &going,
            ..occupied
        };
        match cheapest(service, spec, policy, occupied) {
            Ok(eviction) => {
                going.extend(eviction.victims.iter().cloned());
                found.push(eviction);
            }
            Err(reasons) if found.is_empty() => return Err(reasons),
            Err(_) => break,
        }
        bare.add_replica(service, spec);
    }
    Ok(found)
}

fn cheapest(
    service: &ServiceKey,
    spec: &ServiceSpec,
    policy: &Policy,
    occupied: Occupied<'_>,
) -> Result<Eviction, Vec<Reason>> {
    let refusal = |gone: &BTreeSet<SlotId>| match judge(spec, service, &occupied.without(gone)) {
        Verdict::Fit { .. } => None,
        Verdict::Refused(reasons) => Some(reasons),
    };
    if refusal(&BTreeSet::new()).is_none() {
        return Err(vec![Reason::Busy]);
    }
    let candidates = occupied.candidates(policy.priority);
    let mut by_priority: BTreeMap<i32, Vec<&Candidate>> = BTreeMap::new();
    for candidate in &candidates {
        by_priority
            .entry(candidate.priority)
            .or_default()
            .push(candidate);
    }
    let mut all = BTreeSet::new();
    let mut last = refusal(&all).unwrap_or_default();
    for (priority, group) in &by_priority {
        all.extend(group.iter().map(|c| c.slot.clone()));
        match refusal(&all) {
            Some(reasons) => last = reasons,
            None => {
                let fits = |gone: &BTreeSet<SlotId>| refusal(gone).is_none();
                let among = candidates.iter().filter(|c| c.priority <= *priority);
                let among: Vec<&Candidate> = among.collect();
                let company = match spec.placement.strategy {
                    Strategy::Spread => occupied.company(service),
                    Strategy::Pack | Strategy::Random => 0,
                };
                let victims = smallest(&among, all, fits);
                return Ok(score(victims, company, &candidates));
            }
        }
    }
    Err(last)
}

/// The first single candidate that frees enough. Failing that, all candidates except those that can be spared, sparing
/// the highest priority first and, within a priority, the largest.
fn smallest(
    among: &[&Candidate],
    all: BTreeSet<SlotId>,
    fits: impl Fn(&BTreeSet<SlotId>) -> bool,
) -> BTreeSet<SlotId> {
    let mut singles = among.iter().map(|c| BTreeSet::from([c.slot.clone()]));
    if let Some(single) = singles.find(|single| fits(single)) {
        return single;
    }
    let mut gone = all;
    for candidate in among.iter().rev() {
        gone.remove(&candidate.slot);
        if !fits(&gone) {
            gone.insert(candidate.slot.clone());
        }
    }
    gone
}

fn score(victims: BTreeSet<SlotId>, company: u32, candidates: &[Candidate]) -> Eviction {
    let gone = candidates.iter().filter(|c| victims.contains(&c.slot));
    let (mut priority, mut size) = (-Policy::MAX_PRIORITY, 0_u64);
    for candidate in gone {
        priority = priority.max(candidate.priority);
        size = size.saturating_add(candidate.size);
    }
    let priority = i64::from(priority) + i64::from(Policy::MAX_PRIORITY);
    let company = i64::from(company.min(MAX_COMPANY));
    let size = i64::try_from(size.min(MAX_SIZE)).unwrap_or(i64::MAX);
    Eviction {
        victims,
        score: -(priority * PRIORITY_WEIGHT) - company * COMPANY_WEIGHT - size,
    }
}

/// Thousandths of a core plus MiB: a core weighs about as much as a GiB.
fn size(resources: Resources) -> u64 {
    resources
        .cpu_millis
        .saturating_add(resources.memory >> 20)
        .saturating_add(resources.disk >> 30)
}
