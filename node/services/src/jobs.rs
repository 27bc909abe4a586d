//! Jobs: starts, cancels and lists their runs.

use dunlin_api::{ChangeResponse, JobList, JobQuery, JobSummary, RunResponse, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::views::jobs::summary;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;
use dunlin_state::model::{RunId, ServiceKey};

use crate::Services;

/// Maximum number of runs requested in the same millisecond. Each needs its own name.
const MAX_TWINS: u64 = 32;

pub async fn ask(context: &Services, call: Call<op::AskRun>) -> Answer<RunResponse> {
    let (caller, service) = (call.caller, call.target);
    let now = wall_millis();
    for twin in 0..MAX_TWINS {
        let run = RunId::Asked(now.saturating_add(twin));
        let command = Command::AskRun {
            service: service.clone(),
            run: run.clone(),
        };
        // There is no change if another client has just requested a run with the same name.
        if context.change(&caller, command).await?.changed {
            let run = run.to_string();
            return Ok(RunResponse { run });
        }
    }
    Err(Failure::new(
        dunlin_api::ErrorCode::Busy,
        format!("{service} was asked to run too often at once; try again"),
    ))
}

pub async fn cancel(context: &Services, call: Call<op::CancelRun>) -> Answer<ChangeResponse> {
    let (caller, (service, run)) = (call.caller, call.target);
    context
        .change(&caller, Command::CancelRun { service, run })
        .await
}

pub async fn list(context: &Services, call: Call<op::Jobs>) -> Answer<JobList> {
    let (caller, query) = (call.caller, call.query);
    let named = query.service.as_ref().map(ServiceKey::namespace);
    for namespace in query.namespace.as_deref().into_iter().chain(named) {
        caller.may_read(namespace)?;
    }
    let asked = query.service.clone();
    let jobs = context
        .engine
        .ask(move |engine| jobs(engine, &query, |namespace| caller.sees(namespace)))
        .await?;
    match asked {
        Some(service) if jobs.is_empty() => Err(Failure::new(
            dunlin_api::ErrorCode::NoSuchService,
            format!("no job is named '{service}'; see 'dunlin job ls' for those that exist"),
        )),
        Some(_) | None => Ok(JobList { jobs }),
    }
}

fn jobs(engine: &Engine, query: &JobQuery, sees: impl Fn(&str) -> bool) -> Vec<JobSummary> {
    let wanted = |key: &ServiceKey| {
        let namespace = query.namespace.as_deref();
        namespace.is_none_or(|n| n == key.namespace())
            && query.service.as_ref().is_none_or(|s| s == key)
            && sees(key.namespace())
    };
    let services = engine.desired().services.iter();
    services
        .filter(|(key, service)| service.has_runs() && wanted(key))
        .map(|(key, service)| summary(engine, key, service))
        .collect()
}
