//! Finds the jobs whose mounted files were edited in place, in a checkout on their own node.
//!
//! Contents cannot tell a person's edit there from what the job has written. Times can: a job writes only while it runs.

use std::collections::BTreeMap;

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{ServiceKey, ServiceSpec, overlap};

use crate::Facts;
use crate::reruns::runs_at_deploy;

/// Who may write to a mounted path.
pub(super) enum Writers<'a> {
    Nobody,
    /// Only these jobs, which the deploy includes and which run once for each revision.
    Jobs(Vec<&'a ServiceKey>),
    /// A program that may write at any time, so the path holds data.
    Services,
}

impl<'a> Writers<'a> {
    pub(super) fn of(path: &str, project: &'a Project, snapshot: &Snapshot) -> Self {
        let writes = |spec: &ServiceSpec| {
            let mut mounts = spec.own_binds();
            mounts.any(|mount| !mount.read_only && overlap(&mount.source, path))
        };
        let mut others = snapshot.services.iter().filter(|known| {
            known.service.namespace() == project.namespace
                && project.services.iter().all(|one| one.key != known.service)
        });
        // A `compose run` stays for a while after its end, and must not change how a folder is treated.
        let is_written_outside =
            others.any(|known| !known.service.is_one_off() && writes(&known.spec));
        let own = || project.services.iter().filter(|one| writes(&one.spec));
        if is_written_outside || own().any(|one| !runs_at_deploy(&one.spec)) {
            Self::Services
        } else if own().next().is_none() {
            Self::Nobody
        } else {
            Self::Jobs(own().map(|one| &one.key).collect())
        }
    }
}

/// For each job that has to run again, a path that has changed since its last run.
pub(super) fn edited(
    project: &Project,
    facts: &Facts,
    snapshot: &Snapshot,
) -> BTreeMap<ServiceKey, String> {
    let has_changed = |job: &ServiceKey, path: &str| {
        let changed_at = facts.checkouts.get(path)?.changed_at?;
        let writers = match Writers::of(path, project, snapshot) {
            // Its content is compared.
            Writers::Nobody if facts.delivers(path) => return None,
            Writers::Nobody => Vec::new(),
            Writers::Jobs(jobs) => jobs,
            Writers::Services => return None,
        };
        let mut quiet_since = snapshot.service(job)?.ended_at?;
        for known in writers.into_iter().filter_map(|key| snapshot.service(key)) {
            if known.is_due {
                return None;
            }
            quiet_since = quiet_since.max(known.ended_at.unwrap_or(0));
        }
        Some(changed_at > quiet_since)
    };
    let jobs = project.services.iter();
    jobs.filter(|one| runs_at_deploy(&one.spec))
        .filter_map(|job| {
            let mut paths = job.spec.own_binds().map(|mount| &mount.source);
            let path =
                paths.find(|path| facts.sees(path) && has_changed(&job.key, path) == Some(true))?;
            Some((job.key.clone(), path.clone()))
        })
        .collect()
}
