//! The immutable view of desired state that every decision reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::hooks::Tries;
use super::items::Items;
use super::jobs::Jobs;
use super::trust::TrustRecords;
use super::vips::Assigned;
use crate::model::{
    Availability, Hook, Hooks, Job, NodeId, Outcome, Quota, Rebalancing, RunId, ServiceKey,
    ServiceSpec, Slot, UpdatePolicy, Window,
};

/// Desired state at one moment. Cheap to clone and never changed in place.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Desired {
    pub services: BTreeMap<ServiceKey, Service>,
    /// What people said about nodes; a node nobody spoke of is absent.
    pub nodes: BTreeMap<NodeId, NodeIntent>,
    /// The number of each service among the virtual addresses; no two have the same.
    pub vips: Arc<BTreeMap<ServiceKey, Assigned>>,
    pub items: Arc<Items>,
    /// What the services of a namespace may reserve together, where somebody said so.
    pub quotas: Arc<BTreeMap<String, Quota>>,
    pub rebalancing: Rebalancing,
    pub trust: Arc<TrustRecords>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Contains the image from the separate image register.
    pub spec: Arc<ServiceSpec>,
    /// Hash of `spec`: replicas of another revision are replaced.
    pub revision: String,
    pub replicas: u32,
    pub running: bool,
    pub rollout: Arc<Rollout>,
    /// Of a job, what is known of its runs; of a service that stands for a run, which one it is.
    pub jobs: Arc<Jobs>,
}

/// What people, or the failure action of an update, say of a rollout. Only the claims show how far
/// it is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rollout {
    /// `None` for a service's first specification.
    pub previous: Option<Previous>,
    pub paused: bool,
    /// Only this many of the lowest slots get the new specification.
    pub canary: Option<u32>,
    pub is_rollback: bool,
    /// Whether it is over: every slot has proven the new specification. What fails from then on is
    /// no reason to go back.
    pub done: bool,
    /// Counts how often it was resumed: failures of earlier rounds are forgiven.
    pub round: u32,
    pub hooks: Tries,
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Previous {
    pub spec: Arc<ServiceSpec>,
    pub revision: String,
}

impl Desired {
    /// The labels of a node: its `own` from its command line, overridden by those that the cluster gives it.
    pub fn labels_of(
        &self,
        node: NodeId,
        own: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let mut labels = own.clone();
        if let Some(intent) = self.nodes.get(&node) {
            labels.extend(intent.labels.clone());
        }
        labels
    }
}

impl Service {
    /// The specification of a revision, if it is this one's or the one before.
    pub fn spec_of(&self, revision: &str) -> Option<&Arc<ServiceSpec>> {
        if self.revision == revision {
            return Some(&self.spec);
        }
        let previous = self.rollout.previous.as_ref()?;
        (previous.revision == revision).then_some(&previous.spec)
    }

    /// The specification that a slot should have if it is filled now: while a rollout is paused or
    /// a canary, slots that it has not reached stay with the one before. What a rollback undoes is
    /// nothing to go back to.
    pub fn target(&self, slot: Slot) -> (&str, &Arc<ServiceSpec>) {
        let held = match (self.rollout.canary, slot) {
            (Some(canary), Slot::Replica(index)) => index >= canary,
            (Some(_) | None, Slot::Replica(_) | Slot::Node(_)) => self.rollout.paused,
        };
        match &self.rollout.previous {
            Some(previous) if held && !self.rollout.is_rollback && !self.rollout.done => {
                (&previous.revision, &previous.spec)
            }
            Some(_) | None => (&self.revision, &self.spec),
        }
    }

    /// Whether a slot may keep this revision: that of its target, or, unless it is outside a canary,
    /// the newest.
    ///
    /// A run goes on with what it has begun with.
    pub fn allows(&self, slot: Slot, revision: &str) -> bool {
        if self.jobs.run.is_some() {
            return true;
        }
        let (target, _) = self.target(slot);
        let outside = match (self.rollout.canary, slot) {
            (Some(canary), Slot::Replica(index)) => index >= canary,
            (Some(_) | None, Slot::Replica(_) | Slot::Node(_)) => false,
        };
        target == revision || (!outside && self.revision == revision)
    }

    pub fn update(&self) -> &UpdatePolicy {
        let rollback = self.spec.rollback.as_ref();
        rollback
            .filter(|_| self.rollout.is_rollback)
            .unwrap_or(&self.spec.update)
    }

    /// Whether it is a job, which has no replicas itself: its runs have.
    pub fn is_job(&self) -> bool {
        self.spec.job.is_some() && self.jobs.run.is_none()
    }

    /// Whether it is a run of a job whose parts must never be begun twice.
    pub fn is_once(&self) -> bool {
        let run = self.jobs.run.as_ref().map(|run| &run.id);
        let of_job = match run {
            Some(RunId::Revision(_) | RunId::Instant(_) | RunId::Asked(_)) => true,
            Some(RunId::Pre(..) | RunId::Post(..)) | None => false,
        };
        of_job && self.spec.policy.is_strict()
    }

    /// Whether there must never be two replicas of a slot at a time, though one after the other.
    pub fn is_single(&self) -> bool {
        self.spec.policy.is_strict() && !self.is_once()
    }

    /// Whether it has runs: it is a job, or has hooks.
    pub fn has_runs(&self) -> bool {
        self.jobs.run.is_none() && (self.spec.job.is_some() || self.spec.hooks.is_some())
    }

    /// The run that a deploy of this revision begins, until it has ended: that of a job without a
    /// schedule, unless people have to ask for each run.
    pub fn own_run(&self) -> Option<RunId> {
        let job = self.spec.job.as_deref().filter(|_| self.is_job())?;
        let run = RunId::Revision(self.revision.clone());
        let known = self.jobs.runs.get(&run);
        let ended = known.is_some_and(|known| known.result.is_some());
        (job.schedule.is_none() && !job.manual && !ended).then_some(run)
    }

    /// Whether it is a job whose run for this revision has ended badly.
    pub(super) fn has_failed(&self) -> bool {
        let run = RunId::Revision(self.revision.clone());
        let run = self.jobs.runs.get(&run).filter(|_| self.is_job());
        let result = run.and_then(|run| run.result.as_ref());
        result.is_some_and(|result| result.outcome != Outcome::Succeeded)
    }

    pub fn job_of(&self, run: &RunId) -> Option<Job> {
        let hook = |hook: fn(&Hooks) -> &Option<Hook>| {
            let hooks = self.spec.hooks.as_deref()?;
            hook(hooks).as_ref().map(Hook::job)
        };
        match run {
            RunId::Pre(..) => hook(|hooks| &hooks.pre_deploy),
            RunId::Post(..) => hook(|hooks| &hooks.post_deploy),
            RunId::Revision(_) | RunId::Instant(_) | RunId::Asked(_) => {
                self.spec.job.as_deref().cloned()
            }
        }
    }

    /// Whether it has no replica when nobody connects, and one again when somebody does.
    pub fn wakes(&self) -> bool {
        let autoscale = self.spec.autoscale.as_deref();
        self.running && autoscale.is_some_and(|autoscale| autoscale.min == 0)
    }

    /// Replicas that there may be without anybody asking: of a service that follows its load, its
    /// maximum.
    pub fn most_replicas(&self) -> u32 {
        let autoscale = self.spec.autoscale.as_deref();
        let most = autoscale.map_or(0, |autoscale| autoscale.max);
        match self.wanted_replicas() {
            0 if !self.running => 0,
            wanted => wanted.max(most),
        }
    }

    /// Replicas that should exist now: none while stopped. Daemon services do not use it.
    pub fn wanted_replicas(&self) -> u32 {
        if self.running && !self.is_job() {
            self.replicas
        } else {
            0
        }
    }
}

/// Settings that users made for a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeIntent {
    pub availability: Availability,
    /// Labels that add to, and win over, those of its command line.
    pub labels: BTreeMap<String, String>,
    /// Maintenance windows.
    pub windows: Vec<Window>,
    /// While a window is open, until when: nobody says that, it follows from the clock. See
    /// [`crate::windows`].
    pub maintenance: Option<u64>,
    /// When the next window opens; changes with the clock, without a write.
    pub next_maintenance: Option<u64>,
}
