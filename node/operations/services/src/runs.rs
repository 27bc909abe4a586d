//! Requests runs of jobs and of workflows. [`dunlin_core::services::workflow`] decides which.

use dunlin_api::{ErrorCode, JobGraph, JobStep, RunResponse, Submitted, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Unanswered;
use dunlin_base::views::jobs::run;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::services::workflow::{Requests, Submission, Workflow};
use dunlin_state::desired::{ASKS_PER_CHANGE, Command, Rejection};
use dunlin_state::model::{RunId, ServiceKey};

use crate::Services;
use crate::jobs::{Reader, run_named};

pub async fn ask(context: &Services, call: Call<op::AskRun>) -> Answer<RunResponse> {
    let mut asked = request(
        context,
        &call.caller,
        call.target,
        Submission::default(),
        None,
    )
    .await?;
    Ok(RunResponse {
        run: asked.runs.pop().unwrap_or_default(),
    })
}

pub async fn submit(context: &Services, call: Call<op::SubmitRuns>) -> Answer<Submitted> {
    let (body, context) = (call.body, context.clone());
    if body.from.is_none() && body.to.is_some() {
        return Err(Failure::new(ErrorCode::BadRequest, "'to' needs 'from'"));
    }
    let last = body.to.unwrap_or(u64::MAX).min(wall_millis());
    let submission = Submission {
        parameters: body.parameters,
        matrix: body.matrix,
        instants: body.from.map(|from| (from, last)),
        dependencies: body.dependencies,
    };
    // A client that goes away must not leave half a matrix.
    let whole = tokio::spawn(async move {
        request(&context, &call.caller, call.target, submission, None).await
    });
    whole
        .await
        .map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))?
}

/// Requests runs. `call` identifies the delivery of a webhook.
pub(crate) async fn request(
    context: &Services,
    caller: &Caller,
    key: ServiceKey,
    submission: Submission,
    call: Option<String>,
) -> Answer<Submitted> {
    let mut unused = context.run_numbers.lock().await;
    let is_confined = caller.confined().is_some()
        || caller.bounds().is_some() && !caller.has(dunlin_api::Verb::Deploy);
    let checked = context.engine.ask(move |engine| {
        let runs = submission.check(engine.desired(), &key).map_err(refused)?;
        if let Some(job) = engine.desired().services.get(&key).filter(|_| is_confined) {
            let any = runs.requests(0, &RunId::Asked(0));
            any.values()
                .try_for_each(|ask| job.check_declared(&key, ask))
                .map_err(refused)?;
        }
        check_gangs(engine, runs.jobs())?;
        Answer::Ok(runs)
    });
    let runs = checked.await??;
    let first = take(&mut unused, first_number(), runs.count);
    let names: Vec<_> = (first..)
        .map(RunId::Asked)
        .take(runs.count)
        .enumerate()
        .collect();
    for some in names.chunks(ASKS_PER_CHANGE / runs.jobs().len()) {
        let mut all = Vec::new();
        for (index, run) in some {
            let mut requests = runs.requests(*index, run);
            for (job, ask) in &mut requests {
                ask.call.clone_from(&call);
                if is_confined {
                    ask.parameters.retain(|name, _| runs.declares(job, name));
                }
            }
            all.extend(commands(requests, run));
        }
        let proposed = context.engine.propose(caller, all).await;
        proposed.map_err(|error| partly(error.into(), some[0].0, runs.count))?;
    }
    Ok(Submitted {
        jobs: runs.jobs().cloned().collect(),
        runs: names.iter().map(|(_, run)| run.to_string()).collect(),
    })
}

fn partly(mut failure: Failure, done: usize, all: usize) -> Failure {
    if done > 0 {
        failure.0.message += &format!("; the first {done} of {all} runs were requested");
    }
    failure
}

pub async fn retry(context: &Services, call: Call<op::RetryRun>) -> Answer<Submitted> {
    let mut unused = context.run_numbers.lock().await;
    let new = RunId::Asked(take(&mut unused, first_number(), 1));
    let (key, query, name) = (call.target, call.query, new.clone());
    let requests = context.engine.ask(move |engine| {
        let workflow = Workflow::of(engine.desired(), &key).map_err(refused)?;
        let run = chosen(&workflow, &key, query.run.as_deref())?;
        let requests = workflow.retry(&run, &name).map_err(refused)?;
        if requests.is_empty() {
            return Err(Failure::new(
                ErrorCode::Refused,
                format!(
                    "nothing of run {run} is left to retry; see `dunlin job graph {key} {run}`"
                ),
            ));
        }
        check_gangs(engine, requests.keys()).map(|()| requests)
    });
    let requests = requests.await??;
    let jobs = requests.keys().cloned().collect();
    context
        .engine
        .propose(&call.caller, commands(requests, &new))
        .await?;
    Ok(Submitted {
        jobs,
        runs: vec![new.to_string()],
    })
}

pub async fn graph(context: &Services, call: Call<op::Graph>) -> Answer<JobGraph> {
    let graph = context.engine.ask(move |engine| {
        let workflow = Workflow::of(engine.desired(), &call.target).map_err(refused)?;
        let steps = match call.query.run.as_deref() {
            None if workflow.runs().is_empty() => workflow.outline(),
            run => workflow
                .steps(&chosen(&workflow, &call.target, run)?)
                .map_err(refused)?,
        };
        let reader = Reader::new(engine, &call.caller);
        let steps = steps.into_iter().map(|step| JobStep {
            service: step.key.clone(),
            needs: step.needs.into_iter().cloned().collect(),
            run: step
                .run
                .map(|id| reader.show(step.key, run(engine, step.key, step.job, &id))),
        });
        Ok(JobGraph {
            steps: steps.collect(),
        })
    });
    graph.await?
}

fn chosen(workflow: &Workflow<'_>, key: &ServiceKey, run: Option<&str>) -> Answer<RunId> {
    let none = || Failure::new(ErrorCode::Refused, format!("{key} has not run yet"));
    run.map_or_else(
        || workflow.runs().pop().cloned().ok_or_else(none),
        run_named,
    )
}

fn check_gangs<'a>(engine: &Engine, mut jobs: impl Iterator<Item = &'a ServiceKey>) -> Answer<()> {
    let impossible = jobs.find_map(|job| Some(format!("{job}: {}", engine.impossible_gang(job)?)));
    impossible.map_or(Ok(()), |why| Err(Failure::new(ErrorCode::Refused, why)))
}

fn commands(requests: Requests, run: &RunId) -> Vec<Command> {
    requests
        .into_iter()
        .map(|(service, ask)| Command::AskRun {
            service,
            run: run.clone(),
            ask: Box::new(ask),
        })
        .collect()
}

fn first_number() -> u64 {
    RunId::first_number(wall_millis(), getrandom::u64().unwrap_or_default())
}

/// Takes `count` numbers above all that this daemon has given out, so that runs start in the order of their requests.
fn take(unused: &mut u64, wanted: u64, count: usize) -> u64 {
    let time = |number| RunId::Asked(number).time();
    let first = if time(*unused) >= time(wanted) {
        wanted.max(*unused)
    } else {
        wanted
    };
    *unused = first + count as u64;
    first
}

pub(crate) fn refused(rejection: Rejection) -> Failure {
    Unanswered::Rejected(rejection).into()
}
