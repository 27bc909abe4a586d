//! Judges a service by its rollout, its registry and its runs.

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Advice, ImageRef, Level, Mode, Outcome, Phrase, ServiceKey, advice};

use super::replicas::Replica;
use super::{Fault, LATER_MS, SOON_MS, rule};
use crate::cluster::ClusterView;
use crate::comparison::{Gap, hooks};
use crate::services::rollout::sites::went_back;
use crate::services::updates::{self, UpdateFaultKind};

/// Milliseconds for which a registry may be unreachable without an alert.
const UNREACHABLE_MS: u64 = 3_600_000;

/// Milliseconds for which a failed run is recent enough for an alert.
const JOB_RECENT_MS: u64 = 24 * 3_600_000;

/// Milliseconds after an automatic update in which an outage names it.
const UPDATE_RECENT_MS: u64 = 3_600_000;

/// Finds a failed update, with the last lines of the version that has failed.
pub(super) fn rollout<'a>(
    key: &ServiceKey,
    service: &Service,
    desired: &Desired,
    replicas: impl Iterator<Item = Replica<'a>>,
) -> Option<Fault> {
    let replicas: Vec<_> = replicas.collect();
    let mut fault = failure(key, service, desired, replicas.iter().copied())?;
    let finding = &mut fault.finding;
    if let Some((reason, lines)) = Phrase::LogEnds.around(&finding.reason) {
        finding.last_lines = vec![lines.to_owned()];
        finding.reason = reason.to_owned();
    } else {
        let mut failed = replicas
            .iter()
            .map(|replica| replica.claim)
            .filter(|claim| {
                claim.revision == service.revision && claim.restarts_since_update() > 0
            });
        let lines = failed.find_map(|claim| Some(claim.last_exit.as_ref()?.last_words.clone()));
        finding.last_lines = lines.unwrap_or_default();
    }
    Some(fault)
}

fn failure<'a>(
    key: &ServiceKey,
    service: &Service,
    desired: &Desired,
    replicas: impl Iterator<Item = Replica<'a>>,
) -> Option<Fault> {
    let failed =
        |reason| Fault::of_service(rule::UPDATE_FAILED, key, Level::Warning, reason).after(SOON_MS);
    let whole = key.template();
    let rollout = &service.rollout;
    let undo = || match rollout.is_restart() {
        true => advice!("fix the cause, then {}", ResumeRollout(whole)),
        false => Advice::around("fix and deploy again, or ", desired.way_back(key), ""),
    };
    if let Some(update) = updates::failed(key, service, desired) {
        return Some(failed(update.text).next(update.hint));
    }
    match rollout.failure() {
        Some(why) if rollout.paused => {
            return Some(failed(format!("its update failed; rollout paused: {why}")).next(undo()));
        }
        Some(why) if rollout.is_rollback => {
            let next = if rollout.release.is_some() {
                let after = " returns the whole project to this version";
                Advice::around("fix and deploy again; ", desired.way_back(key), after)
            } else {
                advice!(
                    "fix and deploy again, or stay with this version: {}",
                    Restart(key)
                )
            };
            return Some(
                failed(format!("its update failed and was rolled back: {why}")).next(next),
            );
        }
        _ => {}
    }
    let mut hooks = hooks(service).into_iter().rev().flatten();
    if let Some(hook) = hooks.find(|hook| matches!(hook, Gap::HookFailed(..))) {
        let read = advice!("read `dunlin job logs {key}`");
        return Some(failed(hook.to_string()).next(read.then(undo())));
    }
    let outdated = replicas.filter(|r| {
        !service.allows(r.claim.slot.slot, &r.claim.revision) && !r.claim.phase.has_ended()
    });
    let outdated = Vec::from_iter(outdated);
    if outdated
        .iter()
        .any(|r| r.claim.failed_update.iter().any(|failed| failed.cut_off))
    {
        return Some(
            failed("a node lost contact while it tried the update, and went back".to_owned()).next(
                advice!(
                    "{} names it; {} tries again",
                    Replicas(key),
                    ResumeRollout(whole)
                ),
            ),
        );
    }
    let retried = outdated.iter().map(|r| {
        r.claim
            .message
            .as_ref()
            .filter(|text| Phrase::RetriedUpdate.is_in(text))
    });
    let why = retried.max().flatten().filter(|_| !rollout.paused)?;
    Some(failed(why.clone()).after(LATER_MS).next(undo()))
}

/// Finds the failed update that a site has undone by itself. The template knows nothing of it.
pub(super) fn undone_at_site<'a>(
    key: &ServiceKey,
    service: &Service,
    mut replicas: impl Iterator<Item = Replica<'a>>,
) -> Option<Fault> {
    let why = replicas.find_map(|replica| went_back(service, replica.claim))?;
    let (why, lines) = Phrase::LogEnds
        .around(why)
        .map_or((&why[..], None), |(why, lines)| (why, Some(lines)));
    let reason = format!(
        "its update failed, and its site went back to the version that worked there: {why}"
    );
    let mut fault = Fault::of_service(rule::UPDATE_FAILED, key, Level::Warning, reason);
    fault.finding.last_lines.extend(lines.map(str::to_owned));
    Some(fault.after(SOON_MS).next(advice!(
        "fix and deploy again; {} tries again, and `dunlin rollout pause {key}` keeps this version",
        ResumeRollout(key)
    )))
}

/// Finds a secret, config or label that keeps the next replica or run from starting. That does not pass by itself.
pub(super) fn missing(key: &ServiceKey, service: &Service, view: &ClusterView) -> Option<Fault> {
    let starts = match service.spec.job.as_deref() {
        // A leaf gets only the items of the services that it may run.
        _ if service.is_template() || view.is_leaf() && !key.is_instance() => false,
        Some(job) => {
            job.schedule.is_some()
                || service.own_run().is_some()
                || service.jobs.runs.values().any(|run| run.result.is_none())
        }
        None => {
            service.spec.mode == Mode::Global
                || service.most_replicas() as usize > service.closed_slots().len()
        }
    };
    let missing = starts.then(|| view.desired.missing_input(key, &service.spec))??;
    let reason = format!("it waits for {}", missing.what);
    let fault = Fault::of_service(rule::INPUT_MISSING, key, Level::Warning, reason);
    Some(fault.after(LATER_MS).next(missing.fix))
}

/// Names the way back from an unfinished update whose replicas crash. A repeated deploy resumes a paused rollout, so
/// [`blame`] is silent until the next failure.
pub(super) fn offer_rollback(
    key: &ServiceKey,
    service: &Service,
    desired: &Desired,
    outage: &mut Fault,
) {
    let (rollout, finding) = (&service.rollout, &mut outage.finding);
    let is_open = !(rollout.done || rollout.paused || rollout.is_rollback || rollout.is_restart());
    if is_open
        && rollout.previous.is_some()
        && [rule::CRASH_LOOP, rule::UNREADY].contains(&finding.rule())
        && finding.cause.is_none()
        && let Some(next) = finding.next_step()
    {
        let back = Advice::around("", desired.way_back(key), " undoes its update");
        finding.set_next_step(Some(next.then(back)));
    }
}

/// Names the failed update in the outage that it causes.
pub(super) fn blame(service: &Service, outage: &mut Fault, update: &Fault) {
    let (rollout, finding) = (&service.rollout, &mut outage.finding);
    if finding.next.is_none() {
        finding.set_next_step(update.finding.next_step());
    }
    if rollout.paused && finding.level <= Level::Degraded && finding.cause.is_none() {
        let which = if rollout.unattended {
            "an automatic"
        } else {
            "its"
        };
        finding.reason = format!("{which} update failed, rollout paused; {}", finding.reason);
        finding.set_next_step(update.finding.next_step());
    }
}

/// Names the automatic update that an outage follows, although the rollout has not failed: the new version may never
/// listen, or answer only with errors.
pub(super) fn suspect<'a>(
    key: &ServiceKey,
    service: &Service,
    desired: &Desired,
    outage: &mut Fault,
    mut replicas: impl Iterator<Item = Replica<'a>>,
    wall: u64,
) {
    let (rollout, finding) = (&service.rollout, &mut outage.finding);
    let is_recent = |Replica { claim, .. }| {
        claim.restarts > 0
            && claim.restarts_since_update() == 0
            && claim
                .started_at
                .is_some_and(|at| at.abs_diff(wall) < UPDATE_RECENT_MS)
    };
    if rollout.unattended
        && !rollout.is_rollback
        && !rollout.paused
        && finding.level <= Level::Degraded
        && finding.cause.is_none()
        && (!rollout.done && rollout.previous.is_some() || replicas.any(is_recent))
    {
        let image = ImageRef::shown(&service.spec.image);
        finding.reason = format!("after the automatic update to {image}, {}", finding.reason);
        let next = advice!("read {}", Logs(key)).then(updates::push_or_go_back(key, desired));
        finding.set_next_step(Some(next));
    }
}

pub(super) fn registry(key: &ServiceKey, service: &Service, view: &ClusterView) -> Option<Fault> {
    let living = view
        .cluster
        .registers()
        .filter(|r| view.cluster.health(r.node).holds_claims());
    let found = updates::unchecked(key, service, living.map(|register| &register.report))?;
    let (level, after) = match found.kind {
        UpdateFaultKind::Failed | UpdateFaultKind::RolledBack => return None,
        UpdateFaultKind::Refused => (Level::Warning, SOON_MS),
        UpdateFaultKind::Unchecked => (Level::Unknown, UNREACHABLE_MS),
    };
    Some(
        Fault::of_service(rule::REGISTRY, key, level, found.text)
            .after(after)
            .next(found.hint),
    )
}

/// Finds a missed run that no other run has followed.
fn missed(key: &ServiceKey, job: &Service) -> Option<Fault> {
    let newest = job.jobs.runs.values().max_by_key(|run| run.since);
    let end = newest.filter(|run| run.missed && job.running)?;
    let reason = end.result.as_ref()?.reason.clone()?;
    let mut fault = Fault::of_service(rule::JOB_FAILED, key, Level::Warning, reason);
    fault.finding.title = format!("job {key} has missed a run");
    Some(fault.after(LATER_MS).next(advice!(
        "{} shows it, and {} makes up for it; 'catch_up: last' does that by itself",
        ListRuns(key),
        RunJob(key)
    )))
}

pub(super) fn job(key: &ServiceKey, job: &Service, wall: u64) -> Option<Fault> {
    failed_run(key, job, wall).or_else(|| missed(key, job))
}

fn failed_run(key: &ServiceKey, job: &Service, wall: u64) -> Option<Fault> {
    let ends = job.jobs.runs.values().filter_map(|run| run.result.as_ref());
    let last = ends
        .filter(|end| end.outcome != Outcome::Cancelled)
        .max_by_key(|end| end.at)?;
    (job.is_job() && last.outcome == Outcome::Failed).then(|| {
        let mut fault = Fault::of_service(
            rule::JOB_FAILED,
            key,
            Level::Warning,
            last.reason.clone().unwrap_or_default(),
        );
        fault.finding.title = format!("job {key} has failed");
        fault.after = (wall <= last.at.saturating_add(JOB_RECENT_MS)).then_some(0);
        let reason = last.reason.as_deref().unwrap_or_default();
        let mut names = job
            .spec
            .companions()
            .iter()
            .map(|one| one.spec.container_name());
        let failed = names.find(|name| Phrase::Container(name).is_in(reason));
        fault.next(match failed {
            Some(name) => advice!("read `dunlin logs {key} -c {name}`, then {}", RunJob(key)),
            None => advice!("read {}, then {}", Logs(key), RunJob(key)),
        })
    })
}
