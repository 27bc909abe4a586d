//! Derives the services that represent a job's runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::{ASKS_PER_CHANGE, Ask, Jobs, Outcome, Run, RunResult, Service};
use dunlin_state::model::{
    CatchUp, Condition, Dependency, Hook, Hooks, Job, Mode, Overlap, RestartCondition,
    RestartPolicy, RunId, Schedule, ServiceKey, ServiceSpec,
};
use dunlin_state::timetable::Timetable;

use super::{BEGIN_WITHIN_MS, MAX_ACTIVE, gangs};

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Runs {
    pub(crate) active: BTreeSet<RunId>,
    pub(crate) replaced: BTreeSet<RunId>,
    /// When the runs may next change, in milliseconds since the Unix epoch.
    pub(crate) again: Option<u64>,
}

/// Ended runs that still keep their replicas, each with its expiry time.
pub(super) fn kept(service: &Service, wall: u64) -> BTreeMap<&RunId, u64> {
    let runs = service.jobs.runs.iter();
    let ended = runs.filter_map(|(id, run)| {
        let ttl = service.job_of(id)?.ttl_ms;
        let until = run.result.as_ref()?.at.saturating_add(ttl);
        (until > wall && service.running).then_some((id, until))
    });
    ended.collect()
}

pub(crate) fn runs(service: &Service, wall: u64, held: impl Fn(&RunId) -> bool) -> Runs {
    let mut found = Runs::default();
    if !service.running {
        return found;
    }
    let jobs = &service.jobs;
    let open = |id: &RunId| jobs.result(id).is_none();
    let concurrency = service
        .spec
        .job
        .as_deref()
        .map_or(MAX_ACTIVE, Job::concurrency);
    // An open request is not among the past ones, which may be thousands.
    let is_wanted =
        |id: &&RunId| id.is_asked() && jobs.runs.get(*id).is_none_or(|run| run.result.is_none());
    let cancelled = jobs
        .asks
        .cancelled()
        .filter(is_wanted)
        .take(ASKS_PER_CHANGE);
    // A few more than may be active, since a late request may be older than runs that have begun.
    let asked = jobs
        .asks
        .keys()
        .filter(is_wanted)
        .take(concurrency + MAX_ACTIVE);

    // A started run continues even if the schedule or the revision has changed.
    found.active.extend(jobs.runs.keys().cloned());
    let own = RunId::Revision(service.revision.clone());
    let (pre, post) = (service.pre_hook(), service.post_hook());
    found.active.retain(|id| match id {
        _ if !open(id) => false,
        // Drop runs of a specification that is no longer wanted.
        RunId::Revision(_) => *id == own,
        RunId::Pre(..) => Some(id) == pre.as_ref(),
        RunId::Post(..) => Some(id) == post.as_ref(),
        RunId::Instant(_) => true,
        // Without its request it would lack its parameters.
        RunId::Asked(_) => jobs.asks.get(id).is_some(),
    });
    found
        .active
        .append(&mut asked.chain(cancelled).cloned().collect());
    let due = service.spec.job.as_deref().map(|job| (job, &job.schedule));
    match due {
        Some((job, None)) if !job.manual && open(&own) => drop(found.active.insert(own)),
        Some((_, None)) => {}
        Some((_, Some(schedule))) => follow(schedule, jobs, wall, &held, &mut found),
        None => found
            .active
            .extend(pre.into_iter().chain(post).filter(open)),
    }
    deadlines(service, wall, &mut found);
    let schedule = due.and_then(|(_, schedule)| schedule.as_ref());
    let most = match schedule.map(|schedule| schedule.overlap) {
        Some(Overlap::Forbid) => 1,
        Some(Overlap::Allow | Overlap::Replace) | None => concurrency,
    };
    hold_back(jobs, most, held, &mut found);
    found
}

/// Limits the active runs to `most`. Started runs stay, and the remaining places go to the earliest waiting runs,
/// scheduled or requested.
fn hold_back(jobs: &Jobs, most: usize, held: impl Fn(&RunId) -> bool, found: &mut Runs) {
    let (begun, mut others): (Vec<RunId>, Vec<RunId>) = std::mem::take(&mut found.active)
        .into_iter()
        .partition(|id| jobs.runs.contains_key(id) || held(id) || jobs.asks.is_cancelled(id));
    let room = most.saturating_sub(begun.len());

    // Past instants must not make the schedule miss its present one.
    let is_past = |id: &RunId| jobs.asks.get(id).is_some_and(|ask| ask.instant.is_some());
    others.sort_by_cached_key(|id| (is_past(id), id.time()));
    others.truncate(room);
    found.active = begun.into_iter().chain(others).collect();
}

/// Adds the runs that the schedule makes due.
fn follow(
    schedule: &Schedule,
    jobs: &Jobs,
    wall: u64,
    held: impl Fn(&RunId) -> bool,
    found: &mut Runs,
) {
    // Specifications in desired state have been validated. An unreadable schedule starts nothing.
    let Ok(table) = Timetable::of(schedule) else {
        return;
    };
    let next = table.next_after(wall);
    found.again = next;
    let settled = jobs.since.max(jobs.until);
    let due = match schedule.catch_up {
        CatchUp::All => table.next_after(settled).filter(|at| *at <= wall),
        CatchUp::None | CatchUp::Last => table.last_until(wall).filter(|at| *at > settled),
    };
    let Some(at) = due else {
        return thin_out(schedule.overlap, found);
    };
    let id = instant(at);
    let missed = schedule.catch_up == CatchUp::None && wall - at >= BEGIN_WITHIN_MS;
    if missed && !held(&id) {
        return thin_out(schedule.overlap, found);
    }
    if schedule.catch_up == CatchUp::None {
        let lapses = Some(at.saturating_add(BEGIN_WITHIN_MS)).filter(|at| *at > wall);
        found.again = found.again.into_iter().chain(lapses).min();
    }
    found.active.insert(id);
    thin_out(schedule.overlap, found);
}

/// With the `Replace` overlap policy, keeps only the newest run.
fn thin_out(overlap: Overlap, found: &mut Runs) {
    if overlap != Overlap::Replace {
        return;
    }
    let newest = found.active.iter().filter_map(RunId::time).max();
    let (replaced, active) = std::mem::take(&mut found.active)
        .into_iter()
        .partition(|id| id.time().is_some_and(|at| Some(at) < newest));
    (found.replaced, found.active) = (replaced, active);
}

/// Schedules a recheck for the earliest deadline of the runs.
fn deadlines(service: &Service, wall: u64, found: &mut Runs) {
    let ends = found.active.iter().filter_map(|id| {
        let Some(begun) = service.jobs.runs.get(id) else {
            // Only its claim says when it began.
            return service
                .spec
                .job
                .as_ref()?
                .deadline_ms
                .map(|_| wall.saturating_add(1_000));
        };
        Some(begun.since.saturating_add(service.job_of(id)?.deadline_ms?))
    });
    let first = ends.filter(|at| *at > wall).min();
    found.again = found.again.into_iter().chain(first).min();
}

fn instant(at: u64) -> RunId {
    RunId::Instant(at / 1_000)
}

/// Derives the service that represents a run.
pub(crate) fn stand_in(key: &ServiceKey, service: &Service, id: &RunId) -> Service {
    renew(None, key, service, id)
}

/// Like [`stand_in`]. It shares the specification of `known`, which was derived from the same one.
pub(super) fn renew(
    known: Option<&Service>,
    key: &ServiceKey,
    service: &Service,
    id: &RunId,
) -> Service {
    let ask = service.ask(id);
    let known = known.filter(|known| known.jobs.run.as_ref().is_some_and(|run| run.ask == ask));
    // Runs are not derived for a job or hook that is gone.
    let job = service.job_of(id).unwrap_or_default();
    let mut state = service.jobs.state(id).cloned().unwrap_or_default();
    state.done.extend(ask.iter().flat_map(|ask| &ask.done));
    // The cancellation may not be recorded yet, and the run must not start in the meantime.
    let cancelled = service.jobs.asks.is_cancelled(id).then_some(RunResult {
        outcome: Outcome::Cancelled,
        at: 0,
        reason: None,
    });
    let parallelism = match job.parallelism {
        0 => job.completions,
        some => some,
    };
    Service {
        spec: known.map_or_else(
            || Arc::new(spec_of_run(&service.spec, &job, key, id, ask.as_deref())),
            |known| Arc::clone(&known.spec),
        ),
        revision: service.revision.clone(),
        replicas: job.completions,
        running: service.running,
        rollout: Arc::default(),
        jobs: Arc::new(Jobs {
            deployed: match id {
                RunId::Revision(_) => service.jobs.deployed,
                RunId::Instant(_) | RunId::Asked(_) | RunId::Pre(..) | RunId::Post(..) => 0,
            },
            run: Some(Run {
                job: key.clone(),
                id: id.clone(),
                done: state.done,
                parallelism,
                result: state.result.or(cancelled),
                gang: job.gang.then(|| *state.gang.unwrap_or_default()),
                ask,
            }),
            ..Jobs::default()
        }),
    }
}

fn spec_of_run(
    spec: &ServiceSpec,
    job: &Job,
    key: &ServiceKey,
    id: &RunId,
    ask: Option<&Ask>,
) -> ServiceSpec {
    let mut spec = spec.clone();
    match id {
        RunId::Pre(..) => turn_into_hook(&mut spec, |hooks| hooks.pre_deploy),
        RunId::Post(..) => {
            turn_into_hook(&mut spec, |hooks| hooks.post_deploy);
            spec.depends_on = vec![Dependency {
                service: key.clone(),
                condition: Condition::ServiceRolledOut,
                required: true,
            }];
        }
        RunId::Revision(_) | RunId::Instant(_) | RunId::Asked(_) => {}
    }
    // A member of a gang never restarts alone.
    let retries = if job.gang { 0 } else { job.retries };
    spec.job = Some(Box::new(Job {
        retries,
        ..job.clone()
    }));
    if job.gang && !spec.attachments(key).is_empty() {
        spec.hostname = Some(gangs::host_name(key, id, "{{.Task.Rank}}"));
    }
    // Replicas get parameters beside the environment, whose values are templates.
    for name in ask.iter().flat_map(|ask| ask.parameters.keys()) {
        spec.environment.remove(name);
    }
    spec.restart = RestartPolicy {
        condition: RestartCondition::OnFailure,
        delay_ms: job.backoff_ms,
        max_attempts: Some(retries),
        // However long it ran, a failure counts.
        window_ms: u64::MAX,
    };
    let mut set = |name: &str, value: String| spec.environment.insert(name.to_owned(), value);
    set("DUNLIN_JOB", key.name().to_owned());
    set("DUNLIN_RUN", id.to_string());
    if let Some(seconds) = scheduled_at(id, ask) {
        set("DUNLIN_SCHEDULED_AT", seconds.to_string());
    }
    if spec.mode == Mode::Replicated {
        set("DUNLIN_COMPLETIONS", job.completions.to_string());
    }
    spec
}

/// Turns the specification into its hook: the same container or process with the hook's command, and without ports,
/// health checks or hooks of its own.
fn turn_into_hook(spec: &mut ServiceSpec, which: impl FnOnce(Hooks) -> Option<Hook>) {
    let hook = spec.hooks.take().and_then(|hooks| which(*hooks));
    spec.mode = Mode::Replicated;
    spec.entrypoint.clear();
    spec.command = hook.map(|hook| hook.command).unwrap_or_default();
    spec.ports.clear();
    spec.placement.max_per_node = None;
    (spec.health, spec.readiness, spec.liveness) = (None, None, None);
    if let Some(options) = &mut spec.container {
        options.post_start.clear();
        options.pre_stop.clear();
    }
}

/// The instant that a run stands for, in seconds since the Unix epoch.
pub fn scheduled_at(id: &RunId, ask: Option<&Ask>) -> Option<u64> {
    match id {
        RunId::Instant(seconds) => Some(*seconds),
        _ => ask?.instant,
    }
}
