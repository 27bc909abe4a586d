//! Decides which hooks of a Helm chart a deploy runs, and in which order.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployService, KnownService, Snapshot};
use dunlin_compose::{ChartHook, HookStage, Project};
use dunlin_state::model::{ChartEvent, Condition, Dependency, ServiceKey, ServiceSpec};

use crate::kept::mark;

type Hooks<'p> = BTreeMap<&'p ServiceKey, ChartHook>;

/// `services` must be final otherwise, since any change of them is an upgrade.
pub(crate) fn schedule(
    services: &mut [DeployService],
    project: &Project,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) {
    let hooks: Hooks<'_> = project
        .services
        .iter()
        .filter_map(|one| Some((&one.key, one.written.hook?)))
        .collect();
    if hooks.is_empty() {
        return;
    }
    let event = event(project, snapshot);
    // The backup must come before the first hook.
    let backs_up = services
        .iter()
        .any(|one| one.spec.policy.backup_before_update);
    let others = services
        .iter()
        .filter(|one| !hooks.contains_key(&one.service))
        .map(|one| &one.spec);
    let left_out = project
        .origin
        .left_out
        .iter()
        .filter_map(|key| snapshot.service(key))
        .map(|known| &known.spec)
        .filter(|spec| spec.policy.hook.is_none());
    let release = String::from_iter(BTreeSet::from_iter(others.chain(left_out).map(mark)));
    for DeployService { service, spec, .. } in services.iter_mut() {
        let Some(hook) = hooks.get(service) else {
            continue;
        };
        spec.policy.hook = Some(event);
        spec.policy.backup_before_update |= backs_up;
        if hook.upgrade.is_some() {
            spec.follow(&release);
        }
        let known = snapshot.service(service);
        if let Some(known) = known.filter(|known| is_settled(known, spec)) {
            spec.policy.hook = known.spec.policy.hook;
            spec.job.clone_from(&known.spec.job);
        } else if stage(hook, event).is_none()
            || (hook.upgrade.is_none() && known.is_some_and(|known| known.has_succeeded))
        {
            spec.skip_hook();
            if known.is_none() && hook.upgrade.is_none() {
                notes.push(format!("the hook {service} is for an install, and this is an upgrade; `dunlin job run {service}` runs it"));
            }
        }
    }
    order(services, &hooks);
}

/// New content of a Secret or ConfigMap does not start a Job again, unless the Job has failed. Hooks have their own rule.
pub(crate) fn keep_finished(
    services: &mut [DeployService],
    project: &Project,
    snapshot: &Snapshot,
) {
    let jobs = project.services.iter().filter(|one| {
        project.origin.is_manifests && one.spec.job.is_some() && one.written.hook.is_none()
    });
    for known in jobs
        .filter_map(|job| snapshot.service(&job.key))
        .filter(|known| !known.has_failed)
    {
        for one in services
            .iter_mut()
            .filter(|one| one.service == known.service)
        {
            one.spec.edition.clone_from(&known.spec.edition);
        }
    }
}

/// A job that came back after its removal runs only when its specification changes, or a service waits for it.
pub(crate) fn keep_restored(services: &mut [DeployService], snapshot: &Snapshot) {
    let awaited: BTreeSet<_> = services
        .iter()
        .flat_map(|one| crate::reruns::awaited(&one.service, &one.spec))
        .cloned()
        .collect();
    for DeployService { service, spec, .. } in services {
        if let Some(known) = snapshot.service(service).map(|known| &known.spec)
            && known.policy.is_restored
            && !awaited.contains(service)
            && known.image == spec.image
            && mark(known) == mark(spec)
        {
            spec.policy.is_restored = true;
            spec.job.clone_from(&known.job);
        }
    }
}

/// Keeps a deploy from starting hooks, as a rollback must.
pub fn skip_hooks(services: &mut [DeployService], snapshot: &Snapshot) {
    for DeployService { service, spec, .. } in services {
        if !snapshot
            .service(service)
            .is_some_and(|known| is_settled(known, spec) && !known.is_due)
        {
            spec.skip_hook();
        }
    }
}

/// Keeps a rollback from running an earlier Job on the newer data. Returns notes for the user.
pub fn hold_jobs(services: &mut [DeployService], snapshot: &Snapshot) -> Vec<String> {
    let mut notes = Vec::new();
    for DeployService { service, spec, .. } in services {
        let is_same = snapshot
            .service(service)
            .is_some_and(|known| known.spec.image == spec.image && mark(&known.spec) == mark(spec));
        if !is_same
            && spec.is_of_kubernetes()
            && let Some(job) = &mut spec.job
            && job.schedule.is_none()
            && (!job.manual || spec.policy.is_restored)
        {
            (job.manual, spec.policy.is_restored) = (true, true);
            notes.push(format!(
                "the job {service} does not run again; `dunlin job run {service}` runs it"
            ));
        }
    }
    notes
}

fn event(project: &Project, snapshot: &Snapshot) -> ChartEvent {
    let keys = project
        .services
        .iter()
        .map(|one| &one.key)
        .chain(&project.origin.left_out);
    let known = Vec::from_iter(keys.filter_map(|key| snapshot.service(key)));
    let is_owed = |one: &&KnownService| {
        one.spec.policy.hook == Some(ChartEvent::Install)
            && !one.spec.is_skipped_hook()
            && !one.has_succeeded
    };
    // So far, only the first hooks of an install have run.
    let has_begun = project
        .services
        .iter()
        .any(|one| snapshot.service(&one.key).is_none())
        && known.iter().all(|one| one.spec.policy.hook.is_some())
        && snapshot.services.iter().all(|one| {
            one.service.namespace() != project.namespace
                || one.project() != Some(&project.name)
                || one.spec.policy.hook == Some(ChartEvent::Install)
        });
    match known.is_empty() || has_begun || known.iter().any(is_owed) {
        true => ChartEvent::Install,
        false => ChartEvent::Upgrade,
    }
}

/// Whether an earlier deploy has decided about the same hook, so that a repeated deploy changes nothing.
pub(super) fn is_settled(known: &KnownService, spec: &ServiceSpec) -> bool {
    known.spec.policy.hook.is_some()
        && !known.has_failed
        && known.spec.image == spec.image
        && mark(&known.spec) == mark(spec)
}

pub(super) fn stage(hook: &ChartHook, event: ChartEvent) -> Option<HookStage> {
    match event {
        ChartEvent::Install => hook.install,
        ChartEvent::Upgrade => hook.upgrade,
    }
}

/// As in Helm without `--wait`, the later hooks do not wait for pods, which may need them in order to start.
///
/// Workloads are written [after the early hooks](super::early) and do not depend on them: the failed hook of a later
/// release would keep them from starting.
fn order(services: &mut [DeployService], hooks: &Hooks<'_>) {
    let place = |one: &DeployService| {
        let hook = hooks
            .get(&one.service)
            .filter(|_| !one.spec.is_skipped_hook())?;
        Some((
            stage(hook, one.spec.policy.hook?)?,
            hook.weight,
            one.service.clone(),
        ))
    };
    let due = BTreeSet::from_iter(services.iter().filter_map(place));
    for one in services {
        let own = place(one);
        let earlier = due.iter().filter(|other| Some(*other) < own.as_ref());
        one.spec.depends_on = Vec::from_iter(earlier.map(|(.., key)| Dependency {
            service: key.clone(),
            condition: Condition::ServiceCompletedSuccessfully,
            required: true,
        }));
    }
}
