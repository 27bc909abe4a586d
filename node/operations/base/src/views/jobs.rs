//! The progress of jobs.

use std::collections::BTreeSet;

use dunlin_api::{JobRun, JobSummary};
use dunlin_core::engine::Engine;
use dunlin_core::services::scheduled_at;
use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, Outputs, Phase, RunId, ServiceKey};
use dunlin_state::timetable::Timetable;

use crate::clock::wall_millis;

const LISTED_REQUESTS: usize = 100;

/// The key under which a service's replicas run: its own, or that of the newest run for a job.
pub fn running(engine: &Engine, key: ServiceKey) -> ServiceKey {
    let services = &engine.desired().services;
    let job = services.get(&key).filter(|service| service.is_job());
    let newest = job.and_then(|job| {
        let runs = summary(engine, &key, job).runs.into_iter().rev();
        runs.filter_map(|listed| listed.run.parse::<RunId>().ok())
            .find(|run| job.jobs.runs.get(run).is_none_or(|run| !run.missed))
    });
    newest.and_then(|run| run.service(&key)).unwrap_or(key)
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

pub fn summary(engine: &Engine, key: &ServiceKey, service: &Service) -> JobSummary {
    let service = &engine.with_unrecorded_runs(key, service);
    let job = service.spec.job.as_deref();
    let schedule = job.and_then(|job| job.schedule.as_ref());
    let next = schedule.filter(|_| service.running).and_then(|schedule| {
        let table = Timetable::of(schedule).ok()?;
        table.next_after(wall_millis())
    });
    let derived = engine.desired().services.values();
    let derived = derived.filter_map(|s| s.jobs.run.as_ref().filter(|run| run.job == *key));
    let known = service
        .jobs
        .runs
        .keys()
        .chain(service.jobs.asks.keys().take(LISTED_REQUESTS));
    let ids: BTreeSet<&RunId> = derived.map(|run| &run.id).chain(known).collect();
    let listed = ids
        .iter()
        .filter(|id| service.jobs.asks.get(id).is_some())
        .count();
    let mut runs: Vec<JobRun> = ids
        .into_iter()
        .map(|id| run(engine, key, service, id))
        .collect();
    runs.sort_by_key(|run| (run.since.unwrap_or(u64::MAX), run.scheduled_at));
    JobSummary {
        service: key.clone(),
        running: service.running,
        schedule: schedule.map(|s| format!("{} {}", s.cron, s.timezone)),
        next,
        runs,
        unlisted: count(service.jobs.asks.len() - listed),
    }
}

pub fn run(engine: &Engine, key: &ServiceKey, service: &Service, id: &RunId) -> JobRun {
    let (state, ask) = (service.jobs.state(id), service.ask(id));
    let result = state.and_then(|state| state.result.as_ref());
    let name = id.service(key);
    let claims = engine
        .observed()
        .filter(|register| engine.health(register.node).holds_claims())
        .flat_map(|register| &register.report.claims)
        .filter(|claim| Some(&claim.slot.service) == name.as_ref());
    let claims: Vec<_> = claims.collect();
    let with = |phase| claims.iter().filter(|c| c.phase == phase).count();
    let wait = name.as_ref().and_then(|name| engine.waits_for(name));
    let message = claims.iter().find_map(|claim| claim.message.clone());
    let everywhere = service.is_job() && service.spec.mode == Mode::Global;
    let (completions, done) = match everywhere {
        true => (count(claims.len()), count(with(Phase::Completed))),
        false => (
            service.job_of(id).map_or(1, |job| job.completions),
            state.map_or(0, |state| count(state.done.len())),
        ),
    };
    JobRun {
        run: id.to_string(),
        scheduled_at: scheduled_at(id, ask.as_deref()).map(|seconds| seconds.saturating_mul(1_000)),
        since: id
            .time()
            .filter(|_| id.is_asked())
            .or(state.map(|state| state.since)),
        started_at: state
            .and_then(|state| state.started)
            .or(claims.iter().map(|claim| claim.since).min()),
        retries: ask
            .as_ref()
            .and_then(|ask| Some(ask.retries.as_ref()?.to_string())),
        parameters: ask.map(|ask| ask.parameters.clone()).unwrap_or_default(),
        outcome: result.map(|result| result.outcome),
        ended_at: result.map(|result| result.at),
        reason: match result {
            Some(result) => result.reason.clone(),
            None if name.is_some_and(|name| !engine.desired().services.contains_key(&name))
                && service.running =>
            {
                Some("it waits for earlier runs of its job".to_owned())
            }
            None => wait.map(|wait| wait.text).or(message),
        },
        active: count(with(Phase::Running)),
        done,
        completions,
        outputs: outputs(service, id),
    }
}

/// The stored outputs of a run.
fn outputs(service: &Service, id: &RunId) -> Outputs {
    let last = service
        .jobs
        .last_outputs
        .as_ref()
        .filter(|last| last.run == *id);
    let so_far = service.jobs.runs.get(id).map(|run| run.outputs.outputs());
    let last = last.map(|last| &last.outputs);
    let fed = service.jobs.asks.past(id).map(|past| &past.outputs);
    last.or(fed).or(so_far).cloned().unwrap_or_default()
}
