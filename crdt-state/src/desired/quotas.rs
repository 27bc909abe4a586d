//! Namespace quotas, which are checked when a command requests more resources.
//!
//! Requests on two sides of a partition may together exceed a quota, and a quota may be lowered below current use.
//! Neither stops running replicas: the excess is reported, and further increases are refused until there is room.

use std::collections::BTreeSet;

use super::command::Command;
use super::rejection::Rejection;
use super::snapshot::{Desired, Service};
use super::value::Value;
use crate::model::{Excess, Job, Mode, Overlap, Quota, ServiceKey, Usage};

impl Value for Quota {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))
    }
}

impl Desired {
    /// Sums the replicas of a namespace's services and their reservations.
    pub fn usage(&self, namespace: &str) -> Usage {
        let services = self.services.iter();
        let own = services.filter(|(key, _)| key.namespace() == namespace);
        own.fold(Usage::default(), |sum, (_, service)| {
            let replicas = counted(service);
            let (specified, bounds) = (service.spec.reservation, service.spec.policy.reservations);
            let each = bounds.map_or(specified, |bounds| bounds.apply(bounds.max, specified));
            let times = |amount: u64| amount.saturating_mul(replicas);
            Usage {
                cpu_millis: sum.cpu_millis.saturating_add(times(each.cpu_millis)),
                memory: sum.memory.saturating_add(times(each.memory)),
                replicas: sum.replicas.saturating_add(replicas),
            }
        })
    }

    pub fn over_quota(&self, namespace: &str) -> Vec<Excess> {
        let quota = self.quotas.get(crate::model::template_namespace(namespace));
        quota.map_or_else(Vec::new, |quota| quota.exceeded(&self.usage(namespace)))
    }

    /// Namespaces that have services or a quota, ordered.
    pub fn namespaces(&self) -> BTreeSet<&str> {
        let services = self.services.keys().map(ServiceKey::namespace);
        services
            .chain(self.quotas.keys().map(String::as_str))
            .chain(
                self.trust
                    .settings
                    .namespaces()
                    .filter(|(_, rights)| **rights != Default::default())
                    .map(|(name, _)| name),
            )
            .collect()
    }
}

/// The number of replicas that count against the quota. Nodes autoscale services and start runs of jobs on their own,
/// so these count with their maximum. A run's service is counted with its job. A hook's single replica is not counted,
/// and neither is the extra replica of a start-first update.
fn counted(service: &Service) -> u64 {
    if service.jobs.run.is_some() {
        return 0;
    }
    match (service.spec.mode, service.spec.job.as_deref()) {
        (Mode::Global, _) => u64::from(service.running),
        (Mode::Replicated, None) => u64::from(service.most_replicas()),
        (Mode::Replicated, Some(job)) => runs(service, job).saturating_mul(job.at_once().into()),
    }
}

/// The number of concurrent runs that a job can have without further requests. It depends on the document and not on
/// the clock, so that all nodes count alike.
fn runs(service: &Service, job: &Job) -> u64 {
    if !service.running {
        return 0;
    }
    let by_itself = match &job.schedule {
        Some(schedule) => match schedule.overlap {
            Overlap::Allow => job.concurrency(),
            Overlap::Forbid | Overlap::Replace => 1,
        },
        None => usize::from(service.own_run().is_some()),
    };
    let jobs = &service.jobs;
    // Requests about other runs can only be cancellations.
    let asked = jobs
        .asks
        .keys()
        .filter(|id| id.is_asked() && !jobs.asks.is_cancelled(id) && jobs.result(id).is_none());
    (by_itself + asked.take(job.concurrency()).count()).min(job.concurrency()) as u64
}

/// Refuses commands that increase the use of a resource beyond the namespace's quota. Rollout commands are never
/// refused: a rollback must always be possible, and nodes issue rollbacks automatically.
pub(super) fn check(
    before: &Desired,
    after: &Desired,
    commands: &[Command],
) -> Result<(), Rejection> {
    let touched = commands.iter().filter_map(|command| match command {
        Command::Deploy { service, .. }
        | Command::Scale { service, .. }
        | Command::AskRun { service, .. }
        | Command::SetRunning { service, .. } => Some(service.namespace()),
        _ => None,
    });
    for namespace in touched.collect::<BTreeSet<_>>() {
        let used = before.usage(namespace);
        let over = after.over_quota(namespace).into_iter();
        if let Some(excess) = over.into_iter().find(|e| e.wanted > used.of(e.of)) {
            return Err(Rejection::OverQuota {
                namespace: namespace.to_owned(),
                excess,
                used: used.of(excess.of),
            });
        }
    }
    Ok(())
}
