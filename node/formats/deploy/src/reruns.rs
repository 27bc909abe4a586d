//! Runs a job again before each update of a service that waits for it, as Docker Compose does.
//!
//! The job's count of restarts rises in the same change as the service. That gives it a new revision, and the gate of
//! dependencies holds the service back until the run of that revision has succeeded.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployRequest, DeployService, KnownService, Snapshot};
use dunlin_state::desired::is_same_version;
use dunlin_state::model::{Condition, ImageRef, ServiceKey, ServiceSpec};

/// Whether it is a job of a Compose file that runs once for each revision. Kubernetes' jobs have rules of their own.
pub fn runs_at_deploy(spec: &ServiceSpec) -> bool {
    let job = spec.job.as_deref();
    job.is_some_and(|job| job.schedule.is_none() && !job.manual)
        && spec.policy.hook.is_none()
        && !spec.is_of_kubernetes()
}

/// The services whose successful end this one waits for. Those of other namespaces belong to other projects.
pub fn awaited<'a>(
    key: &'a ServiceKey,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = &'a ServiceKey> {
    let all = spec.depends_on.iter();
    all.filter(|needs| needs.condition == Condition::ServiceCompletedSuccessfully)
        .map(|needs| &needs.service)
        .filter(|job| job.namespace() == key.namespace())
}

/// Repeats the jobs among `services` that an updated one waits for, and the `edited` ones, whose files have changed.
///
/// A job that the deploy leaves out, as with `--no-deps`, does not run.
pub fn schedule(
    services: &mut [DeployService],
    edited: &BTreeSet<ServiceKey>,
    snapshot: &Snapshot,
) {
    let specs: BTreeMap<&ServiceKey, &ServiceSpec> = services
        .iter()
        .map(|one| (&one.service, &one.spec))
        .collect();
    let updated = services
        .iter()
        .filter(|one| is_update(one, snapshot) || edited.contains(&one.service));
    let mut due = jobs_before(updated, |key| specs.get(key).copied());
    due.extend(edited.iter().cloned());
    for one in services {
        if let Some(known) = snapshot.service(&one.service)
            && due.contains(&one.service)
            && !is_update(one, snapshot)
            && !has_open_run(known)
        {
            one.spec.restarts = known.spec.restarts.saturating_add(1);
            // A job has no replicas that could try it first.
            one.canary = None;
        }
    }
}

/// Adds the jobs that its updated services wait for to a request that comes from no file, and repeats them.
///
/// A job that has the image of such a service gets its new image too, since the migrations are in there.
pub fn include(request: &mut DeployRequest, snapshot: &Snapshot) {
    let requested = &request.services;
    let find = |key: &ServiceKey| requested.iter().find(|one| one.service == *key);
    let updated = requested.iter().filter(|one| is_update(one, snapshot));
    let mut added: BTreeMap<ServiceKey, DeployService> = BTreeMap::new();
    for one in updated {
        let jobs = jobs_before([one], |key| {
            let known = snapshot.service(key).map(|known| &known.spec);
            find(key).map(|one| &one.spec).or(known)
        });
        let before = snapshot.service(&one.service);
        let missing = jobs.iter().filter(|key| find(key).is_none());
        for known in missing.filter_map(|key| snapshot.service(key)) {
            let job = added
                .entry(known.service.clone())
                .or_insert_with(|| unchanged(known));
            if before.is_some_and(|before| before.spec.image == known.spec.image) {
                share_image(&one.spec, &mut job.spec);
            }
        }
    }
    for (key, job) in added {
        let revision = snapshot.service(&key).map(|known| known.revision.clone());
        request.decided_on.insert(key, revision);
        request.services.push(job);
    }
    schedule(&mut request.services, &BTreeSet::new(), snapshot);
}

/// Undoes [`schedule`]. A rollback must not wait for a job, nor repeat a migration on the data that it has restored.
pub fn cancel(services: &mut [DeployService], snapshot: &Snapshot) {
    for one in services.iter_mut().filter(|one| runs_at_deploy(&one.spec)) {
        if let Some(known) = snapshot.service(&one.service) {
            one.spec.restarts = one.spec.restarts.min(known.spec.restarts);
        }
    }
}

/// Whether the service gets replicas of a new version. Scaling and restarts give it none.
fn is_update(one: &DeployService, snapshot: &Snapshot) -> bool {
    let Some(known) = snapshot.service(&one.service) else {
        return !one.service.is_one_off();
    };
    let keeps_replicas = one.runs_on && known.spec.image == one.spec.image;
    !keeps_replicas && !is_same_version(&known.spec, &one.spec)
}

/// An update that comes during a run waits for that run. A template never ends, since only its sites have runs.
fn has_open_run(job: &KnownService) -> bool {
    job.is_due && job.spec.policy.per.is_none()
}

/// The jobs that these services wait for, directly or through other jobs.
fn jobs_before<'a>(
    services: impl IntoIterator<Item = &'a DeployService>,
    spec_of: impl Fn(&ServiceKey) -> Option<&'a ServiceSpec>,
) -> BTreeSet<ServiceKey> {
    let mut open: Vec<&ServiceKey> = services
        .into_iter()
        .flat_map(|one| awaited(&one.service, &one.spec))
        .collect();
    let mut found = BTreeSet::new();
    while let Some(key) = open.pop() {
        if let Some(spec) = spec_of(key).filter(|spec| runs_at_deploy(spec))
            && found.insert(key.clone())
        {
            open.extend(awaited(key, spec));
        }
    }
    found
}

fn unchanged(known: &KnownService) -> DeployService {
    DeployService {
        service: known.service.clone(),
        spec: known.spec.clone(),
        replicas: None,
        canary: None,
        stopped: !known.running,
        runs_on: false,
    }
}

fn share_image(from: &ServiceSpec, job: &mut ServiceSpec) {
    if job.image == from.image {
        return;
    }
    job.image.clone_from(&from.image);
    job.placement
        .for_image
        .clone_from(&from.placement.for_image);
    let travels = ImageRef::travels();
    job.placement.constraints.retain(|rule| *rule != travels);
    if from.placement.constraints.contains(&travels) {
        job.placement.constraints.push(travels);
    }
}
