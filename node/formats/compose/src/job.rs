//! Jobs: `x-dunlin.job`, `deploy.mode: replicated-job`, and services that others wait for to complete.

use dunlin_state::model::{
    CatchUp, Condition, Hook, Hooks, Job, Overlap, RestartCondition, Schedule, check_parameter_name,
};
use dunlin_state::timetable::Timetable;

use super::deploy::{Once, Restarts};
use super::fault::Position;
use super::read::View;
use super::report::Report;
use super::service::Read;
use super::service::command;
use super::support::{HOOK, HOOKS, JOB, SCHEDULE};
use crate::units::duration_ms;

const OVERLAPS: &[(&str, Overlap)] = &[
    ("forbid", Overlap::Forbid),
    ("allow", Overlap::Allow),
    ("replace", Overlap::Replace),
];

const CATCH_UPS: &[(&str, CatchUp)] = &[
    ("none", CatchUp::None),
    ("last", CatchUp::Last),
    ("all", CatchUp::All),
];

const MAX_COMPLETIONS: u32 = dunlin_state::desired::MAX_COMPLETIONS;

const MAX_RETRIES: u32 = 1_000;

/// The settings that `x-dunlin.job` sets explicitly, which are then not taken from other keys.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Said {
    completions: bool,
    retries: bool,
    backoff: bool,
}

pub(super) fn job(report: &mut Report, view: &View<'_>) -> (Job, Said) {
    let (mut job, mut said) = (Job::default(), Said::default());
    if view.is_null() {
        return (job, said);
    }
    for (key, field) in report.section(view, &JOB) {
        match key {
            "completions" => {
                said.completions = true;
                let number = report.number(&field, 1, MAX_COMPLETIONS);
                set(&mut job.completions, number);
            }
            "parallelism" => set(
                &mut job.parallelism,
                report.number(&field, 0, MAX_COMPLETIONS),
            ),
            "retries" => {
                said.retries = true;
                set(&mut job.retries, report.number(&field, 0, MAX_RETRIES));
            }
            "backoff" => {
                said.backoff = true;
                set(&mut job.backoff_ms, report.parsed(&field, duration_ms));
            }
            "deadline" => job.deadline_ms = report.parsed(&field, duration_ms),
            "ttl" => set(&mut job.ttl_ms, report.parsed(&field, duration_ms)),
            "manual" => set(&mut job.manual, report.flag(&field)),
            "gang" => set(&mut job.gang, report.flag(&field)),
            "concurrency" => job.concurrency = report.number(&field, 1, Job::MAX_CONCURRENCY),
            "parameters" => {
                for item in report.list(&field) {
                    let name = |name: &str| check_parameter_name(name).map(|()| name.to_owned());
                    job.parameters.extend(report.parsed(&item, name));
                }
            }
            _ => report.unhandled(&field),
        }
    }
    (job, said)
}

pub(super) fn schedule(report: &mut Report, view: &View<'_>) -> Schedule {
    let mut schedule = Schedule::default();
    if view.as_text().is_some() {
        schedule.cron = report.line(view).unwrap_or_default().to_owned();
    } else {
        for (key, field) in report.section(view, &SCHEDULE) {
            match key {
                "cron" => schedule.cron = report.line(&field).unwrap_or_default().to_owned(),
                "timezone" => {
                    if let Some(zone) = report.line(&field) {
                        zone.clone_into(&mut schedule.timezone);
                    }
                }
                "overlap" => set(&mut schedule.overlap, report.choice(&field, OVERLAPS)),
                "catch_up" => set(&mut schedule.catch_up, report.choice(&field, CATCH_UPS)),
                _ => report.unhandled(&field),
            }
        }
    }
    match Timetable::of(&schedule) {
        Err(error) => report.fault(view, error.to_string()),
        Ok(_) if begins_each_second(&schedule.cron) => {
            let text = "a run begins every second: the first of six fields is for seconds; write 0 there for one a minute";
            report.warn_key(view, text);
        }
        Ok(_) => {}
    }
    schedule
}

fn begins_each_second(cron: &str) -> bool {
    let fields: Vec<&str> = cron.split_whitespace().collect();
    fields.len() == 6 && matches!(fields[0], "*" | "*/1")
}

pub(super) fn hooks(report: &mut Report, view: &View<'_>) -> Hooks {
    let mut hooks = Hooks::default();
    for (key, field) in report.section(view, &HOOKS) {
        match key {
            "pre_deploy" => hooks.pre_deploy = Some(hook(report, &field)),
            "post_deploy" => hooks.post_deploy = Some(hook(report, &field)),
            _ => report.unhandled(&field),
        }
    }
    hooks
}

/// Reads a hook: a command, or a mapping that contains one.
fn hook(report: &mut Report, view: &View<'_>) -> Hook {
    let mut hook = Hook::default();
    if view.is_map() {
        for (key, field) in report.section(view, &HOOK) {
            match key {
                "command" => hook.command = command(report, &field),
                "retries" => set(&mut hook.retries, report.number(&field, 0, MAX_RETRIES)),
                "deadline" => hook.deadline_ms = report.parsed(&field, duration_ms),
                _ => report.unhandled(&field),
            }
        }
    } else {
        hook.command = command(report, view);
    }
    if hook.command.is_empty() {
        report.fault(view, "a hook needs a command");
    }
    hook
}

fn set<T>(slot: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *slot = value;
    }
}

/// Derives the number of retries of a job from its restart settings. Returns `Err` if they ask for endless restarts.
fn retries(restarts: Restarts) -> Result<Option<u32>, Endless> {
    let attempts = restarts.max_attempts.map(|n| n.min(MAX_RETRIES));
    match restarts.condition {
        None => Ok(attempts),
        Some(RestartCondition::Never) => Ok(Some(0)),
        Some(RestartCondition::OnFailure) => Ok(attempts.or(Some(MAX_RETRIES))),
        Some(RestartCondition::Any) => Err(Endless),
    }
}

/// Restart condition `any`, which a job cannot have.
struct Endless;

/// Fills in from the restart settings the values that `x-dunlin.job` does not set. Users set `restart` to keep work
/// from running twice.
pub(super) fn retried(
    report: &mut Report,
    view: &View<'_>,
    job: &mut Job,
    said: Said,
    restarts: Restarts,
) {
    if !said.backoff {
        set(&mut job.backoff_ms, restarts.delay_ms);
    }
    match retries(restarts) {
        _ if said.retries => {}
        Ok(retries) => set(&mut job.retries, retries),
        Err(Endless) => {
            let text = format!(
                "a job ends and is not started again for ever: each replica is retried {} times; \
                 'restart: on-failure:N' says how often",
                job.retries
            );
            report.warn_key(view, text);
        }
    }
}

/// Uses the number of replicas as the number of completions, unless `x-dunlin.job` sets that.
pub(super) fn completed(report: &mut Report, job: &mut Job, said: Said, replicas: &Once<u32>) {
    let (Some(number), Some((at, path))) = (replicas.get(), replicas.place()) else {
        return;
    };
    let number = completions(report, at, path, number);
    if !said.completions {
        set(&mut job.completions, number);
    } else if number.is_some_and(|number| number != job.completions) {
        let text = "the number was ignored: x-dunlin.job.completions overrides it";
        report.warn(at, path, text);
    }
}

/// Checks a job's number of replicas, which becomes its number of completions.
fn completions(report: &mut Report, at: Position, path: &str, replicas: u32) -> Option<u32> {
    if replicas == 0 {
        let hint = "remove the number; 'x-dunlin: {job: {manual: true}}' lets it run only by \
                    `dunlin job run`";
        report.error_hint(at, path, "a job with 0 replicas does nothing", hint);
    } else if replicas > MAX_COMPLETIONS {
        let text = format!("a job has at most {MAX_COMPLETIONS} replicas");
        report.error(at, path, text);
    } else {
        return Some(replicas);
    }
    None
}

/// Turns a service into a job if another service waits for it to complete successfully. This matches Compose, which
/// restarts nothing unless `restart` says so.
pub(super) fn by_dependents(report: &mut Report, read: &mut [Read]) {
    let ends = read.iter().flat_map(|one| &one.service.spec.depends_on);
    let ends = ends.filter(|d| d.condition == Condition::ServiceCompletedSuccessfully);
    let ends: Vec<_> = ends.map(|d| d.service.clone()).collect();
    for one in read
        .iter_mut()
        .filter(|one| ends.contains(&one.service.key))
    {
        if one.service.spec.job.is_some() {
            continue;
        }
        let retries = retries(one.restarts).unwrap_or_else(|Endless| {
            let text = "restart is not honoured for ever: another service waits for this one to end, so \
                        it is started again until it has succeeded, and then no more";
            report.warn(one.at, &one.path, text);
            Some(MAX_RETRIES)
        });
        let mut job = Job {
            retries: retries.unwrap_or(0),
            ..Job::default()
        };
        set(&mut job.backoff_ms, one.restarts.delay_ms);
        if let Some(replicas) = one.service.replicas.take() {
            let number = completions(report, one.at, &one.path, replicas);
            set(&mut job.completions, number);
        }
        one.service.spec.job = Some(Box::new(job));
        one.service.written.is_awaited = true;
    }
}
