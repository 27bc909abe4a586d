//! `dunlin compose run`

mod begin;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use dunlin_api::{Exit, JobQuery, JobRun, LogQuery, LogRecord, OneOff, ReplicaQuery};
use dunlin_state::desired::Outcome;
use dunlin_state::model::{RunId, ServiceKey};

use crate::commands::deploy::{self, FileOptions};
use crate::commands::end;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// The interval of polling for the command's end; a user would not notice a shorter one.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Arguments of `dunlin compose run`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command gets no input. For a shell use `dunlin exec -it SERVICE sh`, which runs it beside a replica.")]
pub struct RunArgs {
    /// Return at once and print the name of the job that runs the command
    #[arg(short, long)]
    pub detach: bool,
    /// Has no effect: the replica is always removed when the command ends
    #[arg(long)]
    pub rm: bool,
    /// Has no effect: the command gets no terminal
    #[arg(short = 'T', long = "no-tty", visible_alias = "no-TTY")]
    pub no_tty: bool,
    /// Take the service from the Compose file and build its image, even if it is deployed
    #[arg(long)]
    pub build: bool,
    /// Do not start the service's dependencies first
    #[arg(long)]
    pub no_deps: bool,
    /// Set a variable for the command; without a value, it is taken from the current environment or the project's .env
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// Replace the image's entry point
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Run as this user
    #[arg(short, long)]
    pub user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIRECTORY")]
    pub workdir: Option<String>,
    /// Publish the service's ports too
    #[arg(short = 'P', long)]
    pub service_ports: bool,
    /// The service
    pub service: String,
    /// The program and its arguments, instead of the service's own
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

/// Runs the command to completion and exits with its exit code.
pub async fn run(
    args: &RunArgs,
    options: &FileOptions,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let entrypoint = args.entrypoint.as_ref();
    let once = OneOff {
        command: args.command.clone(),
        entrypoint: entrypoint.map(|text| text.split_whitespace().map(str::to_owned).collect()),
        environment: variables(&args.env, &deploy::project_variables(options)),
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        with_ports: args.service_ports,
    };
    let job = match Box::pin(begin::run(args, once, options, context)).await? {
        Ok(job) => job,
        Err(exit) => return Ok(exit),
    };
    if args.detach {
        context.out.line(job.to_string())?;
        return Ok(Exit::Ok);
    }
    let ended = tokio::select! {
        ended = attend(&job, context) => Some(ended),
        _ = tokio::signal::ctrl_c() => None,
    };
    let grace = dunlin_deploy::stop_limit(&context.client.inspect(&job).await?.spec);
    context.client.remove(&job).await?;
    let left = end::remaining(std::slice::from_ref(&job), grace, &context.client).await?;
    end::report(&left, context)?;
    ended.unwrap_or(Ok(Exit::Interrupted))
}

/// Reads `KEY=VALUE`, or `KEY` for its value among `known`. A key without any value is left out.
pub(super) fn variables(
    given: &[String],
    known: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let read = |text: &String| match text.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((text.clone(), known.get(text)?.clone())),
    };
    given.iter().filter_map(read).collect()
}

/// Prints the command's output until it has ended.
async fn attend(job: &ServiceKey, context: &mut Context) -> Result<Exit, Failure> {
    let began = tokio::time::Instant::now();
    let begun = loop {
        match newest(job, context).await? {
            Some(run) if run.active > 0 || run.outcome.is_some() => break run,
            waiting if began.elapsed() > WaitArgs::default().timeout() => {
                let why = waiting
                    .and_then(|run| run.reason)
                    .unwrap_or_else(|| "no node takes it".to_owned());
                context
                    .out
                    .note(format!("the command has not started: {why}"))?;
                return Ok(Exit::TimedOut);
            }
            Some(_) | None => tokio::time::sleep(LOOK_EVERY).await,
        }
    };
    let run: Option<RunId> = begun.run.parse().ok();
    let replicas = run.and_then(|run| run.service(job));
    let replicas = replicas.ok_or_else(|| Failure::usage("the job's name is too long"))?;
    let mut query = LogQuery {
        follow: true,
        ..LogQuery::default()
    };
    let mut lines = context.client.logs(&replicas, &query).await?;
    let (mut shown, mut open) = (0, true);
    let mut look = tokio::time::interval(LOOK_EVERY);
    let ended = loop {
        tokio::select! {
            record = lines.next(), if open => match record? {
                Some(record) => shown += print(&record, context)?,
                None => open = false,
            },
            _ = look.tick() => {
                if let Some(run) = newest(job, context).await?.filter(|run| run.outcome.is_some()) {
                    break run;
                }
            }
        }
    };
    // The last lines may still have been in transit.
    query.follow = false;
    let mut lines = context.client.logs(&replicas, &query).await?;
    let mut known = shown;
    while let Some(record) = lines.next().await? {
        match known {
            0 => drop(print(&record, context)?),
            _ => known -= usize::from(matches!(record, LogRecord::Line { .. })),
        }
    }
    exit(&replicas, &ended, context).await
}

async fn newest(job: &ServiceKey, context: &Context) -> Result<Option<JobRun>, Failure> {
    let query = JobQuery::of(job);
    let mut jobs = context.client.jobs(&query).await?;
    Ok(jobs.pop().and_then(|mut job| job.runs.pop()))
}

/// Prints a record. Returns how many lines of the command's output it held (0 or 1).
fn print(record: &LogRecord, context: &mut Context) -> Result<usize, Failure> {
    match record {
        LogRecord::Line { text, .. } => {
            context.out.line(text)?;
            Ok(1)
        }
        LogRecord::Unreachable { reason, .. } | LogRecord::Skipped { reason, .. } => {
            context.out.note(format!("lines are missing: {reason}"))?;
            Ok(0)
        }
    }
}

/// The command's exit code, or why there is none.
async fn exit(replicas: &ServiceKey, run: &JobRun, context: &mut Context) -> Result<Exit, Failure> {
    if run.outcome == Some(Outcome::Succeeded) {
        return Ok(Exit::Ok);
    }
    let query = ReplicaQuery {
        service: Some(replicas.clone()),
        ..ReplicaQuery::default()
    };
    let list = context.client.replicas(&query).await?;
    let codes = list.replicas.iter().filter_map(|r| r.last_exit.as_ref());
    let code = codes.filter_map(|exit| u8::try_from(exit.code).ok()).next();
    match code.filter(|code| *code != 0) {
        Some(code) => Ok(Exit::Command(code)),
        None => {
            let reason = run.reason.as_deref().unwrap_or("the command has failed");
            context.out.note(reason)?;
            Ok(Exit::Failed)
        }
    }
}
