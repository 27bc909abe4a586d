//! `dunlin job`

mod graph;
mod start;

use clap::{Args, Subcommand};
use dunlin_api::{Exit, JobQuery, JobRun, JobSummary};
use dunlin_state::desired::Outcome;
use dunlin_state::model::{RunId, ServiceKey};

use super::{end, logs};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, timestamp, to_the_second};

/// Arguments of `dunlin job`.
#[derive(Debug, Args)]
pub struct JobArgs {
    /// The subcommand
    #[command(subcommand)]
    pub step: Step,
}

/// Subcommands for jobs.
#[derive(Debug, Subcommand)]
pub enum Step {
    /// Run a job now and wait until it ends
    Run(start::RunArgs),
    /// Continue a run from what has failed
    Retry(start::RetryArgs),
    /// Show one run of a workflow, with the times of its jobs
    Graph(graph::GraphArgs),
    /// List jobs and their runs
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Show the logs of a run
    Logs(LogsArgs),
    /// Stop a run, or keep it from starting
    Cancel(CancelArgs),
}

/// Arguments of `dunlin job ls`.
#[derive(Debug, Args)]
pub struct LsArgs {
    /// Only the runs of this job
    #[arg(value_name = "SERVICE")]
    pub service: Option<String>,
    /// Every requested run that waits or has ended within a week
    #[arg(short, long)]
    pub all: bool,
}

/// Arguments of `dunlin job logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The job
    #[arg(value_name = "SERVICE")]
    pub service: String,
    /// The run; by default the newest
    pub run: Option<String>,
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Begin each line with its time
    #[arg(short, long)]
    pub timestamps: bool,
}

/// Arguments of `dunlin job cancel`.
#[derive(Debug, Args)]
pub struct CancelArgs {
    /// The job
    #[arg(value_name = "SERVICE")]
    pub service: String,
    /// The run
    pub run: String,
    /// Do not wait until the run's processes have exited
    #[arg(short, long)]
    pub detach: bool,
}

pub async fn run(args: &JobArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.step {
        Step::Run(args) => start::run(args, context).await,
        Step::Retry(args) => start::retry(args, context).await,
        Step::Graph(args) => graph::run(args, context).await,
        Step::Ls(args) => list(args, context).await,
        Step::Logs(args) => show_logs(args, context).await,
        Step::Cancel(args) => cancel(args, context).await,
    }
}

/// Up to `limit` requested runs, beginning with `from`.
async fn page(
    key: &ServiceKey,
    from: &str,
    limit: usize,
    context: &Context,
) -> Result<Vec<JobRun>, Failure> {
    let query = JobQuery {
        from: Some(from.to_owned()),
        limit: Some(limit),
        ..JobQuery::of(key)
    };
    Ok(context
        .client
        .jobs(&query)
        .await?
        .pop()
        .map(|job| job.runs)
        .unwrap_or_default())
}

async fn complete(job: &mut JobSummary, context: &Context) -> Result<(), Failure> {
    let mut from = Some(String::new());
    while let Some(first) = from {
        let runs = page(&job.service, &first, JobQuery::PAGE, context).await?;
        from = runs.get(JobQuery::PAGE - 1).map(|last| last.run.clone());
        job.runs.extend(runs);
    }
    job.runs
        .sort_by_cached_key(|run| (run.since, run.run.clone()));
    job.runs.dedup_by(|a, b| a.run == b.run);
    job.unlisted = 0;
    Ok(())
}

/// What distinguishes a requested run from the others.
fn parameters(run: &JobRun) -> String {
    let is_asked = run.run.parse().is_ok_and(|id: RunId| id.is_asked());
    let instant = run.scheduled_at.filter(|_| is_asked).map(to_the_second);
    let pairs = run
        .parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", value.escape_debug()));
    Vec::from_iter(instant.into_iter().chain(pairs)).join(" ")
}

async fn one(key: &ServiceKey, context: &mut Context) -> Result<JobSummary, Failure> {
    let query = JobQuery::of(key);
    let mut jobs = context.client.jobs(&query).await?;
    jobs.pop()
        .ok_or_else(|| Failure::usage(format!("{key} is not a job")))
}

async fn list(args: &LsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let service = args.service.as_deref();
    let query = JobQuery {
        service: context.service_if(service).await?,
        namespace: match service {
            Some(_) => None,
            None => context.namespace.clone(),
        },
        ..JobQuery::default()
    };
    let mut jobs = context.client.jobs(&query).await?;
    for job in jobs.iter_mut().filter(|_| args.all) {
        complete(job, context).await?;
    }
    if context.json {
        context.out.json(&jobs)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new([
        "JOB",
        "RUN",
        "STATUS",
        "DONE",
        "AGE",
        "NEXT",
        "MESSAGE",
        "PARAMETERS",
    ])
    .prose(&["MESSAGE", "PARAMETERS"])
    .optional(&["AGE"]);
    for job in &jobs {
        let name = context.display(&job.service);
        let next = job.next.map(|at| timestamp(at)[..19].replace('T', " "));
        let next = next.map(|at| format!("{at} UTC")).unwrap_or_default();
        if job.runs.is_empty() {
            let status = match job.running {
                true => Cell::toned("idle", Tone::Dim),
                false => Cell::toned("stopped", Tone::Dim),
            };
            let schedule = job.schedule.clone().unwrap_or_default();
            let none = || Cell::from("");
            let [name, next, schedule] = [name, next, schedule].map(Cell::from);
            table.row([name, none(), status, none(), none(), next, schedule, none()]);
            continue;
        }
        for run in &job.runs {
            table.row(row(&name, &next, run, context));
        }
    }
    if jobs
        .iter()
        .flat_map(|job| &job.runs)
        .all(|run| parameters(run).is_empty())
    {
        table = table.without("PARAMETERS");
    }
    context.out.table(&table)?;
    let unlisted: u32 = jobs.iter().map(|job| job.unlisted).sum();
    if unlisted > 0 {
        context
            .out
            .note(format!("{unlisted} more wait; --all lists them"))?;
    }
    if args.service.is_some() {
        show_outputs(&jobs, context)?;
    }
    Ok(Exit::Ok)
}

/// Prints the outputs of runs below the table, because values can be of any length.
fn show_outputs(jobs: &[JobSummary], context: &mut Context) -> Result<(), Failure> {
    let runs = jobs.iter().flat_map(|job| &job.runs);
    for run in runs.filter(|run| !run.outputs.is_empty()) {
        context.out.line(format!("\nOutputs of {}:", run.run))?;
        for (name, value) in run.outputs.iter() {
            context.out.line(format!("  {name}={value}"))?;
        }
    }
    Ok(())
}

fn row(name: &str, next: &str, run: &JobRun, context: &Context) -> [Cell; 8] {
    let (text, tone) = state(run);
    let age = run.since.map(|at| context.out.age(at));
    [
        Cell::from(name),
        Cell::from(&run.run),
        Cell::toned(text, tone),
        Cell::from(format!("{}/{}", run.done, run.completions)),
        Cell::from(age.unwrap_or_default()),
        Cell::from(next),
        Cell::from(run.reason.clone().unwrap_or_default()),
        Cell::from(parameters(run)),
    ]
}

fn state(run: &JobRun) -> (&'static str, Tone) {
    match run.outcome {
        Some(Outcome::Succeeded) => ("succeeded", Tone::Good),
        Some(Outcome::Failed) => ("failed", Tone::Bad),
        Some(Outcome::Cancelled) => ("cancelled", Tone::Dim),
        None if run.active > 0 => ("running", Tone::Warn),
        None => ("waiting", Tone::Warn),
    }
}

async fn show_logs(args: &LogsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = context.service(&args.service).await?;
    let run = match &args.run {
        Some(run) => run.clone(),
        None => {
            // A hook that waits for a failed one has no log.
            let runs = one(&key, context).await?.runs.into_iter();
            let newest =
                runs.max_by_key(|run| !run.run.starts_with("post-") || run.started_at.is_some());
            let none = || Failure::usage(format!("{} has not run yet", args.service));
            newest.ok_or_else(none)?.run
        }
    };
    let run: RunId = run.parse().map_err(|e| Failure::usage(format!("{e}")))?;
    let long = || Failure::usage(format!("{run} is not a run of {}", args.service));
    let service = run.service(&key).ok_or_else(long)?;
    let words = logs::LogsArgs {
        container: None,
        follow: args.follow,
        tail: logs::Tail::All,
        since: None,
        grep: None,
        all: false,
        selector: None,
        previous: false,
        timestamps: args.timestamps,
        keeps_streams: false,
        services: vec![service.to_string()],
    };
    logs::run(&words, context).await
}

async fn cancel(args: &CancelArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = context.service(&args.service).await?;
    let run: RunId = args
        .run
        .parse()
        .map_err(|e| Failure::usage(format!("{e}")))?;
    let grace = dunlin_deploy::stop_limit(&context.client.inspect(&key).await?.spec);
    let changed = context.client.cancel_run(&key, &run).await?;
    let replicas = run.service(&key).filter(|_| !args.detach);
    let left = end::remaining(replicas.as_slice(), grace, &context.client).await?;
    if context.json {
        context.out.json(&changed)?;
    } else {
        let name = context.display(&key);
        let text = match changed.changed {
            true => format!("{name}: run {run} is cancelled"),
            false => format!("{name}: run {run} has ended already"),
        };
        context.out.line(text)?;
    }
    end::report(&left, context)
}
