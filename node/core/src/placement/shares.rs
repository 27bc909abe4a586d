//! The share of the cluster that each queue has, computed from the claims.
//!
//! Queues are compared by dominant resource fairness (Ghodsi et al., NSDI 2011): the greatest share of any resource,
//! divided by the weight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::devices::GpuVendor;
use dunlin_state::model::{Amounts, Claim, NodeReport, Queue, ServiceKey, SlotId};

use crate::cluster::ClusterView;

pub(crate) struct Shares<'a> {
    desired: &'a Desired,
    pub(crate) total: Amounts,
    /// What each queue reserves, and for how many replicas.
    queues: BTreeMap<&'a str, (Amounts, u32)>,
    jobs: BTreeMap<&'a ServiceKey, Amounts>,
    settings: BTreeMap<&'a str, &'a Queue>,
    default: Queue,
}

/// The queue with the least goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Share {
    /// The millionths of its guarantee that it uses.
    Guaranteed(u64),
    Weighted(u64),
}

impl<'a> Shares<'a> {
    pub(crate) fn of(view: &'a ClusterView) -> Self {
        let desired = &*view.desired;
        let mut shares = Self {
            desired,
            total: Amounts::default(),
            queues: BTreeMap::new(),
            jobs: BTreeMap::new(),
            settings: desired.trust.settings.queues().collect(),
            default: Queue::default(),
        };
        for register in view
            .cluster
            .registers()
            .filter(|known| view.cluster.health(known.node).holds_claims())
        {
            shares.total = shares.total.plus(capacity_of(&register.report));
            for claim in &register.report.claims {
                if let Some(service) = shares.counted(claim) {
                    shares.add(&claim.slot.service, service, amounts_of(claim, service));
                }
            }
        }
        shares
    }

    fn counted(&self, claim: &Claim) -> Option<&'a Service> {
        let key = (!claim.leaving && !claim.phase.has_ended()).then_some(&claim.slot.service)?;
        self.desired
            .services
            .get(key)
            .filter(|service| service.is_queued())
    }

    pub(crate) fn add(&mut self, key: &'a ServiceKey, service: &'a Service, amounts: Amounts) {
        let (used, replicas) = self
            .queues
            .entry(service.queue(key, self.desired))
            .or_default();
        (*used, *replicas) = (used.plus(amounts), *replicas + 1);
        let of_job = self.jobs.entry(job_of(key, service)).or_default();
        *of_job = of_job.plus(amounts);
    }

    pub(crate) fn settings(&self, queue: &str) -> &Queue {
        self.settings.get(queue).copied().unwrap_or(&self.default)
    }

    pub(crate) fn used(&self, queue: &str) -> Amounts {
        self.queues
            .get(queue)
            .map(|(used, _)| *used)
            .unwrap_or_default()
    }

    pub(crate) fn replicas(&self, queue: &str) -> u32 {
        self.queues.get(queue).map_or(0, |(_, replicas)| *replicas)
    }

    pub(crate) fn used_by(&self, job: &ServiceKey) -> Amounts {
        self.jobs.get(job).copied().unwrap_or_default()
    }

    pub(crate) fn share(&self, queue: &str) -> Share {
        self.share_with(queue, self.used(queue))
    }

    /// Whether other queues compete with this one, and none has more than it would with `more`.
    pub(crate) fn is_served(&self, queue: &str, more: Amounts) -> bool {
        let others = self
            .queues
            .iter()
            .filter(|(other, (used, _))| **other != queue && !used.is_zero());
        let most = others.map(|(other, (used, _))| {
            let guaranteed = self.settings(other).guaranteed;
            match used.share_of(guaranteed) {
                1..=Amounts::MILLION => Share::Weighted(0),
                _ => self.share(other),
            }
        });
        most.max()
            .is_some_and(|most| most <= self.share_with(queue, self.used(queue).plus(more)))
    }

    fn share_with(&self, queue: &str, used: Amounts) -> Share {
        let Queue {
            weight, guaranteed, ..
        } = *self.settings(queue);
        match used.share_of(guaranteed) {
            // A guarantee of GPUs is no reason to go first with work that needs none.
            part if !guaranteed.is_zero()
                && part < Amounts::MILLION
                && (part > 0 || used.is_zero()) =>
            {
                Share::Guaranteed(part)
            }
            _ => Share::Weighted(
                used.times(Queue::MAX_WEIGHT as usize).share_of(self.total)
                    / u64::from(weight.max(1)),
            ),
        }
    }

    /// The claims that `queue` may evict for `need`, the youngest first. Their queues keep their guarantees, and unless
    /// `queue` stays within its own, at least the share that it gets. So no room is ever taken back in turn.
    pub(crate) fn borrowed(
        &self,
        queue: &str,
        need: Amounts,
        claims: &[&Claim],
        evicted: &[&Claim],
    ) -> BTreeSet<SlotId> {
        let wanted = self.used(queue).plus(need);
        let guaranteed = self.settings(queue).guaranteed;
        let is_owed = need.share_of(guaranteed) > 0 && wanted.exceeds(guaranteed).is_none();
        let least = if is_owed {
            Share::Weighted(0)
        } else {
            self.share_with(queue, wanted)
        };
        let claims = claims
            .iter()
            .filter_map(|claim| Some((*claim, self.counted(claim)?)));
        let mut claims: Vec<_> = claims
            .filter(|(_, service)| service.spec.policy.preemptible)
            .collect();
        claims.sort_by_key(|(claim, _)| Reverse(claim.since));
        let mut left = BTreeMap::new();
        for (claim, service) in evicted
            .iter()
            .filter_map(|claim| Some((claim, self.counted(claim)?)))
        {
            let other = service.queue(&claim.slot.service, self.desired);
            let used = left.entry(other).or_insert_with(|| self.used(other));
            *used = used.minus(amounts_of(claim, service));
        }
        claims.retain(|(claim, service)| {
            let other = service.queue(&claim.slot.service, self.desired);
            let used = left.entry(other).or_insert_with(|| self.used(other));
            let after = used.minus(amounts_of(claim, service));
            let yields = self.share(queue) < self.share(other)
                && self.share_with(other, after) >= least.max(Share::Weighted(0));
            if yields {
                *used = after;
            }
            yields
        });
        claims
            .into_iter()
            .map(|(claim, _)| claim.slot.clone())
            .collect()
    }
}

/// The job of a run, or else the service itself.
pub(crate) fn job_of<'a>(key: &'a ServiceKey, service: &'a Service) -> &'a ServiceKey {
    service.jobs.run.as_ref().map_or(key, |run| &run.job)
}

pub(crate) fn amounts_of(claim: &Claim, service: &Service) -> Amounts {
    let spec = service.spec_of(&claim.revision).unwrap_or(&service.spec);
    let gpus = if claim.phase.has_ended() {
        0
    } else {
        Amounts::of(spec).gpus
    };
    Amounts {
        cpu_millis: claim.resources.cpu_millis,
        memory: claim.resources.memory,
        gpus,
    }
}

pub(crate) fn capacity_of(report: &NodeReport) -> Amounts {
    Amounts {
        cpu_millis: report.capacity.cpu_millis,
        memory: report.capacity.memory,
        gpus: GpuVendor::Any.count(&report.facts.devices).into(),
    }
}
