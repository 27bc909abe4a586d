//! The immutable view of desired state that every decision reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::hooks::Tries;
use super::items::Items;
use super::jobs::Jobs;
use super::trust::TrustRecords;
use super::vips::Assigned;
use crate::model::{
    Amounts, Availability, Constraint, Hook, Hooks, ImageRef, Job, Mode, NodeId, Outcome, Quota,
    Rebalancing, RunId, ServiceKey, ServiceSpec, Slot, UpdatePolicy, Window,
};

/// Desired state at one moment. Cheap to clone and never changed in place.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Desired {
    pub services: BTreeMap<ServiceKey, Service>,
    /// User settings for nodes; a node without any is absent.
    pub nodes: BTreeMap<NodeId, NodeIntent>,
    /// The unique virtual address number of each service.
    pub vips: Arc<BTreeMap<ServiceKey, Assigned>>,
    pub items: Arc<Items>,
    /// The quotas of the namespaces that have one.
    pub quotas: Arc<BTreeMap<String, Quota>>,
    pub rebalancing: Rebalancing,
    pub trust: Arc<TrustRecords>,
    /// What differs from their templates in the instances at single sites.
    pub instances: Arc<BTreeMap<ServiceKey, super::InstanceState>>,
    /// Empty unless the cluster has templates or leaves.
    pub fleet: Arc<super::Fleet>,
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
    /// For a job, its known runs; for a run's service, the run that it represents.
    pub jobs: Arc<Jobs>,
}

/// A rollout's state, as set by users or by an update's failure action. Only the claims show its progress.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rollout {
    /// `None` for a service's first specification.
    pub previous: Option<Previous>,
    /// For a template whose update is limited to groups: the last version that was proven within them. The other sites
    /// still run `previous`.
    pub proven: Option<Previous>,
    /// If this rollout is only a restart: the update before it, which has no `previous` if the history lacks it. Not
    /// written.
    pub before_restarts: Option<Arc<Self>>,
    /// Whether a user holds this instance at its version, whatever its template has.
    pub is_held: bool,
    /// For the instance at this node's site: set when `previous` is the last other version that has worked there. Not
    /// written.
    pub fallback: Option<Fallback>,
    pub paused: bool,
    /// Only this many of the lowest slots get the new specification.
    pub canary: Option<u32>,
    /// Widens a canary of no slots to the replicas on nodes that meet one of these constraints.
    pub groups: Vec<Constraint>,
    /// The slots on those nodes, or those that a paused update had reached before their site was restarted.
    /// Each node derives them from the registers; they are not written.
    pub reached: BTreeSet<Slot>,
    /// Slots that this node holds at the previous revision because the update has cut it off. Not written either.
    pub reverted: BTreeSet<Slot>,
    /// Whether the specification allowed calls that a concurrent one drops. Not written either.
    pub has_concurrent_rules: bool,
    pub is_rollback: bool,
    /// Whether the rollout is complete: every slot has proven the new specification. Later failures cause no rollback.
    pub done: bool,
    /// Counts how often the rollout was resumed; failures of earlier rounds are ignored.
    pub round: u32,
    pub hooks: Tries,
    pub reason: Option<String>,
    /// Whether a followed tag or a webhook began this rollout, or the one that it rolls back.
    pub unattended: bool,
    /// Set if a deploy of a project began this rollout, or the one that it rolls back automatically.
    pub release: Option<super::Release>,
    /// Digests of images that earlier rollouts have undone, newest first. Read [`Service::rejected_images`].
    pub rejected: Vec<String>,
}

/// When a site runs its own previous version in the place of the newest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fallback {
    Unused,
    /// The newest version is proven at the site, but so recently that a crash puts it on trial again.
    Probation,
    /// The site's turn has not come. These slots have replicas, and the others start with the previous version.
    BeforeTurn(BTreeSet<Slot>),
    /// The newest version has failed at the site, for this reason.
    AfterFailure(String),
}

impl Rollout {
    /// Whether this node or its site keeps the slot at the previous version.
    pub fn is_reverted(&self, slot: Slot) -> bool {
        match &self.fallback {
            _ if self.reverted.contains(&slot) => true,
            Some(Fallback::BeforeTurn(filled)) => !filled.contains(&slot),
            Some(Fallback::AfterFailure(_)) => true,
            Some(Fallback::Unused | Fallback::Probation) | None => false,
        }
    }

    pub fn is_restart(&self) -> bool {
        self.before_restarts.is_some()
    }

    /// The rollout that a user's rollback undoes. A restart is none.
    pub fn last_update(&self) -> &Self {
        self.before_restarts.as_deref().unwrap_or(self)
    }

    /// The version that an automatic rollback returns to.
    pub fn last_good(&self) -> Option<&Previous> {
        self.proven.as_ref().or(self.previous.as_ref())
    }

    /// A tag rarely returns to an image from before so many rollbacks.
    pub(super) const MAX_REJECTED: usize = 8;

    /// Whether the slot must not have the new specification yet.
    fn excludes(&self, slot: Slot) -> bool {
        match (self.canary, slot) {
            _ if self.is_reverted(slot) => true,
            _ if !self.groups.is_empty() => !self.reached.contains(&slot),
            (Some(canary), Slot::Replica(index)) => index >= canary,
            _ => false,
        }
    }

    /// The failure that paused this rollout or caused this rollback.
    pub fn failure(&self) -> Option<&str> {
        let reason = self.reason.as_deref();
        reason.filter(|reason| !crate::model::Phrase::Asked.is_in(reason))
    }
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
        if let Some(zone) = self
            .trust
            .settings
            .binding(node)
            .and_then(|bound| bound.zone.clone())
        {
            labels.insert(crate::model::route::ZONE_LABEL.to_owned(), zone);
        }
        if let Some(intent) = self.nodes.get(&node) {
            labels.extend(intent.labels.clone());
        }
        labels
    }
}

impl Service {
    /// The specification of `revision`, if that is the current or the previous revision.
    pub fn spec_of(&self, revision: &str) -> Option<&Arc<ServiceSpec>> {
        if self.revision == revision {
            return Some(&self.spec);
        }
        let previous = self.rollout.previous.as_ref()?;
        (previous.revision == revision).then_some(&previous.spec)
    }

    /// The specification that a slot should get if it is filled now. While a rollout is paused or a canary, slots that
    /// it has not reached keep the previous one. A specification that a rollback undoes is never chosen.
    pub fn target(&self, slot: Slot) -> (&str, &Arc<ServiceSpec>) {
        let held = match (self.rollout.canary, slot) {
            _ if !self.rollout.groups.is_empty() => {
                self.rollout.paused || self.rollout.excludes(slot)
            }
            (Some(canary), Slot::Replica(index)) => index >= canary,
            // The failed version may have migrated the only replica's data, so only a user may bring the old one back.
            (None, Slot::Replica(_))
                if self.replicas == 1
                    && self.rollout.unattended
                    && self.rollout.failure().is_some() =>
            {
                false
            }
            (Some(_) | None, Slot::Replica(_) | Slot::Node(_)) => {
                self.rollout.paused && !self.rollout.reached.contains(&slot)
            }
        };
        match &self.rollout.previous {
            Some(previous)
                if held && !self.rollout.is_rollback && !self.rollout.done
                    || self.rollout.is_reverted(slot) =>
            {
                (&previous.revision, &previous.spec)
            }
            Some(_) | None => (&self.revision, &self.spec),
        }
    }

    /// Whether a slot may keep this revision: its target's, or the newest unless the slot is outside a canary.
    ///
    /// A run always keeps the revision that it started with.
    pub fn allows(&self, slot: Slot, revision: &str) -> bool {
        if self.jobs.run.is_some() {
            return true;
        }
        let (target, _) = self.target(slot);
        target == revision || (!self.rollout.excludes(slot) && self.revision == revision)
    }

    /// Whether the newest revision is on its way to all slots, and has not been proven.
    pub fn is_updating(&self) -> bool {
        let rollout = &self.rollout;
        rollout.previous.is_some() && !(rollout.done || rollout.paused || rollout.canary.is_some())
    }

    pub fn update(&self) -> &UpdatePolicy {
        let rollback = self.spec.rollback.as_ref();
        rollback
            .filter(|_| self.rollout.is_rollback)
            .unwrap_or(&self.spec.update)
    }

    pub fn starts_first(&self) -> bool {
        self.spec.policy.starts_first
            || self.update().order == crate::model::UpdateOrder::StartFirst
    }

    /// Milliseconds for which a new replica has to be ready to be proven. The default is short because a user waits
    /// for it; an unattended update has the time to catch a program that crashes after its start.
    pub fn monitor_ms(&self) -> u64 {
        const UNATTENDED_MS: u64 = 15_000;
        let (set, rollout) = (self.update().monitor_ms, &self.rollout);
        let is_on_trial = rollout.unattended && !rollout.is_rollback && !rollout.done;
        let monitor = match is_on_trial && set == UpdatePolicy::default().monitor_ms {
            true => UNATTENDED_MS,
            false => set,
        };
        // The next slot waits for this one, so a crash during the delay between them fails the update too.
        match rollout.previous.is_some() && !rollout.done {
            true => monitor.saturating_add(self.update().delay_ms),
            false => monitor,
        }
    }

    /// The digests of images that were rolled back, newest first. Only a deploy that names one brings it back.
    pub fn rejected_images(&self) -> impl Iterator<Item = &str> {
        let undone = self
            .rollout
            .previous
            .iter()
            .filter(|_| self.rollout.is_rollback && self.rollout.groups.is_empty());
        let undone = undone.filter_map(|undone| ImageRef::new(&undone.spec.image).digest);
        let runs = ImageRef::new(&self.spec.image).digest;
        let all = undone.chain(self.rollout.rejected.iter().map(String::as_str));
        all.filter(move |digest| Some(*digest) != runs)
            .take(Rollout::MAX_REJECTED)
    }

    /// The name of its queue. A queue that is gone, or closed to its namespace, gives way to that of the namespace.
    pub fn queue<'a>(&'a self, key: &'a ServiceKey, desired: &Desired) -> &'a str {
        let is_open = |name: &&str| {
            desired
                .trust
                .settings
                .queue(name)
                .is_some_and(|queue| queue.admits(key.namespace()))
        };
        self.spec
            .policy
            .queue
            .as_deref()
            .filter(is_open)
            .unwrap_or(key.namespace())
    }

    /// Whether its replicas, or those of its runs, wait in a queue. Work that reserves nothing needs no room.
    pub fn is_queued(&self) -> bool {
        let spec = &self.spec;
        let is_hook = self
            .jobs
            .run
            .as_ref()
            .is_some_and(|run| matches!(run.id, RunId::Pre(..) | RunId::Post(..)));
        (spec.job.is_some() || spec.policy.queue.is_some())
            && spec.mode == Mode::Replicated
            && !is_hook
            && !self.is_template()
            && (self.is_gang() || !Amounts::of(spec).is_zero())
    }

    pub fn is_gang(&self) -> bool {
        self.spec.job.as_ref().is_some_and(|job| job.gang)
    }

    /// The present attempt, if this is the run of a gang.
    pub fn gang(&self) -> Option<&super::Gang> {
        self.jobs.run.as_ref()?.gang.as_ref()
    }

    /// Whether the service is a job. A job has no replicas itself; its runs have.
    pub fn is_job(&self) -> bool {
        self.spec.job.is_some() && self.jobs.run.is_none()
    }

    /// The instant of a scheduled run, in milliseconds since the Unix epoch.
    pub fn instant(&self) -> Option<u64> {
        let id = &self.jobs.run.as_ref()?.id;
        id.time().filter(|_| matches!(id, RunId::Instant(_)))
    }

    /// Whether it is a scheduled run whose slots each begin on one node at most, which may retry them. Voters remember
    /// each slot, and the members of a gang and preempted replicas are meant to begin again elsewhere.
    pub fn begins_once(&self) -> bool {
        self.instant().is_some()
            && !self.spec.policy.is_strict()
            && !self.spec.policy.preemptible
            && !self.is_gang()
            && self.replicas <= super::validate::job::MAX_ONCE
    }

    /// Whether it is the one replica that writes to shared storage, and gets its votes from the cluster's electorate.
    pub fn is_sole_writer(&self) -> bool {
        let spec = &self.spec;
        self.replicas == 1
            && spec.policy.protects.is_some()
            && !spec.policy.is_strict()
            && spec.mode == Mode::Replicated
            && spec.job.is_none()
            && spec.autoscale.is_none()
            && spec.writes_shared_storage()
    }

    /// Whether a slot's replica must have ended before another node starts the next one.
    pub fn is_exclusive(&self) -> bool {
        self.spec.policy.is_strict() || self.is_sole_writer() || self.begins_once()
    }

    /// Whether the service is a job's run in which no slot may ever start twice.
    pub fn is_once(&self) -> bool {
        let run = self.jobs.run.as_ref().map(|run| &run.id);
        let of_job = match run {
            Some(RunId::Revision(_) | RunId::Instant(_) | RunId::Asked(_)) => true,
            Some(RunId::Pre(..) | RunId::Post(..)) | None => false,
        };
        of_job && self.spec.policy.is_strict()
    }

    /// Whether a slot must never have two replicas at once, although it may have one after another.
    pub fn is_single(&self) -> bool {
        self.spec.policy.is_strict() && !self.is_once()
    }

    /// Whether the service has runs: it is a job, or has hooks.
    pub fn has_runs(&self) -> bool {
        !self.is_template()
            && self.jobs.run.is_none()
            && (self.spec.job.is_some() || self.spec.hooks.is_some())
    }

    /// The unfinished run that deploying this revision starts. Only a job that has no schedule and is not manual has
    /// one.
    pub fn own_run(&self) -> Option<RunId> {
        let job = self.spec.job.as_deref().filter(|_| self.is_job())?;
        let run = RunId::Revision(self.revision.clone());
        let known = self.jobs.runs.get(&run);
        let ended = known.is_some_and(|known| known.result.is_some());
        (job.schedule.is_none() && !job.manual && !ended).then_some(run)
    }

    /// Whether the service stands for a run of a job or hook that has its result. It starts no replica any more.
    pub fn is_ended_run(&self) -> bool {
        self.jobs
            .run
            .as_ref()
            .is_some_and(|run| run.result.is_some())
    }

    /// Whether the service is a job and its run for this revision ended without success.
    pub fn has_failed(&self) -> bool {
        let run = RunId::Revision(self.revision.clone());
        let run = self.jobs.runs.get(&run).filter(|_| self.is_job());
        let result = run.and_then(|run| run.result.as_ref());
        result.is_some_and(|result| result.outcome != Outcome::Succeeded) && !self.is_made_up_for()
    }

    /// Whether a requested run of this revision has succeeded. It stands in for the run of the deploy.
    pub fn is_made_up_for(&self) -> bool {
        self.jobs.runs.iter().any(|(id, run)| {
            id.is_asked()
                && run
                    .revision
                    .as_ref()
                    .is_some_and(|of| self.revision.starts_with(of))
                && run
                    .result
                    .as_ref()
                    .is_some_and(|end| end.outcome == Outcome::Succeeded)
        })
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

    /// Whether the service scales to zero when idle and starts a replica when a client connects.
    pub fn wakes(&self) -> bool {
        let autoscale = self.spec.autoscale.as_deref();
        self.running && autoscale.is_some_and(|autoscale| autoscale.min == 0)
    }

    /// The highest number of replicas possible without a user's request: the maximum for an autoscaled service.
    pub fn most_replicas(&self) -> u32 {
        let autoscale = self.spec.autoscale.as_deref();
        let most = autoscale.map_or(0, |autoscale| autoscale.max);
        match self.wanted_replicas() {
            0 if !self.running => 0,
            // A quota holds for each site.
            0 if self.is_template() && !self.is_job() => self.replicas.max(most),
            wanted => wanted.max(most),
        }
    }

    /// Replicas that should exist now: none while stopped. Daemon services do not use it.
    pub fn wanted_replicas(&self) -> u32 {
        if self.running && !self.is_job() && !self.is_template() {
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
    /// Labels that add to, and override, those of the node's command line.
    pub labels: BTreeMap<String, String>,
    /// Maintenance windows.
    pub windows: Vec<Window>,
    /// The end of the open maintenance window, if any. It is derived from the clock, not written. See
    /// [`crate::windows`].
    pub maintenance: Option<u64>,
    /// When the next window opens; changes with the clock, without a write.
    pub next_maintenance: Option<u64>,
}
