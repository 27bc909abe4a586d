//! Jobs: cancels and lists their runs.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use dunlin_api::{ChangeResponse, JobList, JobQuery, JobRun, JobSummary, op};

use dunlin_base::views::jobs::{run, summary};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;
use dunlin_state::model::{RunId, ServiceKey};

use crate::Services;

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
    let from = query.from.as_deref().map(|from| match from {
        "" => Ok(RunId::Asked(0)),
        run => run_named(run),
    });
    let from = from.transpose()?;
    let jobs = context
        .engine
        .ask(move |engine| {
            query
                .service
                .iter()
                .try_for_each(|key| dunlin_base::views::sites::require_instance(engine, key))?;
            Answer::Ok(jobs(engine, &query, from.as_ref(), &caller))
        })
        .await??;
    match asked {
        Some(service) if jobs.is_empty() => Err(Failure::new(
            dunlin_api::ErrorCode::NoSuchService,
            format!("no job is named '{service}'; see 'dunlin job ls' for those that exist"),
        )),
        Some(_) | None => Ok(JobList { jobs }),
    }
}

fn jobs(
    engine: &Engine,
    query: &JobQuery,
    from: Option<&RunId>,
    caller: &Caller,
) -> Vec<JobSummary> {
    let wanted = |key: &ServiceKey| {
        let namespace = query.namespace.as_deref();
        namespace.is_none_or(|n| n == key.namespace())
            && query.service.as_ref().is_none_or(|s| s == key)
            && caller.sees(key.namespace())
    };
    let reader = Reader::new(engine, caller);
    let services = engine.desired().services.iter();
    services
        .filter(|(key, service)| service.has_runs() && wanted(key))
        .map(|(key, service)| {
            let mut job = summary(engine, key, service);
            if let Some(from) = from {
                let limit = query.limit.unwrap_or(usize::MAX).min(JobQuery::PAGE);
                let page = service.jobs.asks.page(from, limit).into_iter();
                (job.runs, job.unlisted) =
                    (page.map(|id| run(engine, key, service, id)).collect(), 0);
            }
            job.runs = job
                .runs
                .into_iter()
                .map(|run| reader.show(key, run))
                .collect();
            job
        })
        .collect()
}

pub(crate) fn run_named(name: &str) -> Answer<RunId> {
    name.parse::<RunId>()
        .map_err(|error| Failure::new(dunlin_api::ErrorCode::BadRequest, error.to_string()))
}

/// Adds the place in its queue to a run, and hides what the caller may not see.
pub(crate) struct Reader<'a> {
    engine: &'a Engine,
    caller: &'a Caller,
    places: OnceCell<BTreeMap<ServiceKey, String>>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(engine: &'a Engine, caller: &'a Caller) -> Self {
        Self {
            engine,
            caller,
            places: OnceCell::new(),
        }
    }

    pub(crate) fn show(&self, job: &ServiceKey, mut run: JobRun) -> JobRun {
        if self
            .caller
            .to(dunlin_api::Verb::Variables)
            .may_write(job.namespace())
            .is_err()
        {
            run.parameters
                .values_mut()
                .for_each(|value| "(hidden)".clone_into(value));
        }
        if run.outcome.is_none() && run.reason.is_none() && run.active == 0 {
            // A run that reserves nothing has no place.
            let never = || {
                self.engine
                    .never_fits(job)
                    .filter(|_| run.started_at.is_none())
            };
            run.reason = self.place(job, &run.run).or_else(never);
        }
        run
    }

    fn place(&self, job: &ServiceKey, run: &str) -> Option<String> {
        let places = self.places.get_or_init(|| {
            let queues = self.engine.queues();
            queues
                .iter()
                .flat_map(|queue| {
                    queue
                        .places
                        .iter()
                        .map(|place| (place.service.clone(), queue.describe(place)))
                })
                .collect()
        });
        places
            .get(&run.parse::<RunId>().ok()?.service(job)?)
            .cloned()
    }
}
