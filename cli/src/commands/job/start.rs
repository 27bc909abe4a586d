//! `dunlin job run` and `dunlin job retry`

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use dunlin_api::{Exit, GraphQuery, JobQuery, JobRun, RunResponse, SubmitRequest, Submitted};
use dunlin_state::desired::{MAX_ASKS, Outcome};
use dunlin_state::model::{Phrase, ServiceKey};

use super::graph::GraphArgs;
use super::{complete, one, page, parameters, state};
use crate::commands::end::answers;
use crate::context::Context;
use crate::failure::Failure;
use crate::words::{self, Since};

/// The interval of polling for a run's end; a user would not notice a shorter one.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// The largest matrix needs hundreds of writes to the node's disk.
const SUBMISSION: Duration = Duration::from_secs(600);

/// Arguments of `dunlin job run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The job
    service: String,
    /// Do not wait until the run ends
    #[arg(short, long)]
    detach: bool,
    /// Set a variable for this run
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = words::pair)]
    env: Vec<(String, String)>,
    /// Run once for each value, such as DAY=mon,tue or PART=1..100; repeat it for all combinations
    #[arg(long, value_name = "NAME=VALUES", value_parser = axis)]
    matrix: Vec<(String, Vec<String>)>,
    /// Run the scheduled instants again from this time on: an age such as 3d, or a date or time in UTC
    #[arg(long, value_name = "TIME", value_parser = words::since)]
    from: Option<Since>,
    /// The last time of that range; by default now. A date means its first second
    #[arg(long, value_name = "TIME", value_parser = words::since, requires = "from")]
    to: Option<Since>,
    /// First run the jobs that it depends on, with the same variables
    #[arg(long)]
    with_deps: bool,
}

/// Arguments of `dunlin job retry`.
#[derive(Debug, Args)]
pub struct RetryArgs {
    #[command(flatten)]
    of: GraphArgs,
    /// Every run of this job that has failed within a week and has not been made up for
    #[arg(short, long, conflicts_with = "run")]
    all: bool,
    /// Do not wait until the run ends
    #[arg(short, long)]
    detach: bool,
}

fn axis(text: &str) -> Result<(String, Vec<String>), String> {
    let (name, list) = words::pair(text)?;
    let mut values = Vec::new();
    for part in list.split(',') {
        let range = part.split_once("..").and_then(|(first, last)| {
            Some((
                if first.starts_with('0') {
                    first.len()
                } else {
                    0
                },
                first.parse::<i64>().ok()?..=last.parse().ok()?,
            ))
        });
        match range {
            Some((_, range)) if range.is_empty() => {
                return Err(format!("{part} ends before it begins"));
            }
            Some((width, range)) => values.extend(
                range
                    .take(MAX_ASKS + 1)
                    .map(|number| format!("{number:0width$}")),
            ),
            None if part.is_empty() => return Err(format!("{name} has an empty value")),
            None => values.push(part.to_owned()),
        }
        if values.len() > MAX_ASKS {
            return Err(format!("a job takes at most {MAX_ASKS} runs at a time"));
        }
    }
    Ok((name, values))
}

pub(super) async fn run(args: &RunArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (key, now) = (context.service(&args.service).await?, context.out.now());
    let request = SubmitRequest {
        parameters: args.env.iter().cloned().collect(),
        matrix: args.matrix.iter().cloned().collect(),
        from: args.from.map(|from| from.instant(now)),
        to: args.to.map(|to| to.instant(now)),
        dependencies: args.with_deps,
    };
    if request.matrix.len() < args.matrix.len() {
        return Err(Failure::usage(
            "--matrix names a variable twice; list its values with commas",
        ));
    }
    let client = context.client.clone().with_timeout(SUBMISSION);
    let asked = client.submit_runs(&key, &request).await?;
    let is_list = !args.matrix.is_empty() || args.from.is_some() || args.with_deps;
    match args.detach {
        true => announce(&asked, is_list, context),
        false => follow(&[asked], is_list, context).await,
    }
}

pub(super) async fn retry(args: &RetryArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = context.service(&args.of.service).await?;
    let runs = if args.all {
        failed(&key, context).await?
    } else {
        vec![args.of.run.clone()]
    };
    let mut retries = Vec::new();
    for run in runs {
        retries.push(context.client.retry_run(&key, &GraphQuery { run }).await?);
    }
    if retries.is_empty() {
        context.out.note("no run is left to retry")?;
    }
    if !args.detach {
        return follow(&retries, true, context).await;
    }
    match context.json {
        true => context.out.json(&retries)?,
        false => {
            for asked in &retries {
                announce(asked, true, context)?;
            }
        }
    }
    Ok(Exit::Ok)
}

/// The runs whose latest attempt has failed.
async fn failed(key: &ServiceKey, context: &mut Context) -> Result<Vec<Option<String>>, Failure> {
    let mut job = one(key, context).await?;
    complete(&mut job, context).await?;
    let mut latest = BTreeMap::new();
    for run in job.runs {
        latest.insert(run.retries.unwrap_or(run.run), run.outcome);
    }
    latest.retain(|_, outcome| *outcome == Some(Outcome::Failed));
    Ok(latest.into_keys().map(Some).collect())
}

fn announce(asked: &Submitted, is_list: bool, context: &mut Context) -> Result<Exit, Failure> {
    let names = Vec::from_iter(asked.jobs.iter().map(|job| context.display(job))).join(", ");
    match &asked.runs[..] {
        [run] if context.json && !is_list => context.out.json(&RunResponse { run: run.clone() }),
        _ if context.json => context.out.json(asked),
        [run] => context
            .out
            .line(format!("{names}: run {run} was requested")),
        runs => context
            .out
            .line(format!("{names}: {} runs were requested", runs.len())),
    }?;
    Ok(Exit::Ok)
}

async fn follow(
    asked: &[Submitted],
    is_list: bool,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let mut open = Vec::from_iter(
        asked
            .iter()
            .flat_map(|asked| asked.jobs.iter().map(|job| (job, &asked.runs[..]))),
    );
    if let Some(site) = open.first().and_then(|(job, _)| job.site()) {
        note_absence(site, context).await?;
    }
    let (mut ended, mut warned) = (Vec::new(), BTreeSet::new());
    while !open.is_empty() {
        tokio::time::sleep(LOOK_EVERY).await;
        for (job, runs) in &mut open {
            let (next, reason) = next_ended(job, runs, context).await?;
            if let Some(reason) =
                reason.filter(|reason| Phrase::NeverStarts.is_in(reason) && warned.insert(*job))
            {
                let job = context.display(job);
                context.out.note(format!("{job}: {reason}; it waits for a change of the cluster, or for `dunlin stop {job}`"))?;
            }
            *runs = &runs[next.len()..];
            next.iter().try_for_each(|run| print(job, run, context))?;
            ended.extend(next);
        }
        open.retain(|(_, runs)| !runs.is_empty());
    }
    let failed = ended
        .iter()
        .filter(|run| run.outcome != Some(Outcome::Succeeded))
        .count();
    match &ended[..] {
        [run] if context.json && !is_list => context.out.json(run)?,
        _ if context.json => context.out.json(&ended)?,
        [_, _, ..] if failed > 0 => context.out.note(format!(
            "{failed} of {} runs have not succeeded",
            ended.len()
        ))?,
        _ => {}
    }
    Ok(if failed == 0 { Exit::Ok } else { Exit::Failed })
}

/// The wait for a site that is away may take days. The caller may lack the right to list nodes, which must not end it.
async fn note_absence(site: &str, context: &mut Context) -> Result<(), Failure> {
    let mut nodes = context.client.nodes().await.unwrap_or_default();
    nodes.retain(|node| {
        node.site().eq_ignore_ascii_case(site) || node.name.eq_ignore_ascii_case(site)
    });
    if !nodes.is_empty() && !nodes.iter().any(|node| answers(node.state)) {
        context.out.note(format!(
            "site {site} does not answer, and begins the run when it returns"
        ))?;
    }
    Ok(())
}

/// The runs at the head of the list that have ended; if there are none, why the first one waits.
async fn next_ended(
    job: &ServiceKey,
    runs: &[String],
    context: &Context,
) -> Result<(Vec<JobRun>, Option<String>), Failure> {
    let Some(first) = runs.first() else {
        return Ok((Vec::new(), None));
    };
    let known = page(job, first, runs.len().min(JobQuery::PAGE / 4), context).await?;
    let mut known = BTreeMap::from_iter(known.into_iter().map(|run| (run.run.clone(), run)));
    if !known.contains_key(first) {
        return Err(Failure::Ended(format!(
            "{}: nothing is known of run {first} any more",
            context.display(job)
        )));
    }
    let waiting = known.get(first).filter(|run| run.outcome.is_none());
    let reason = waiting.and_then(|run| run.reason.clone());
    let ended = runs
        .iter()
        .map_while(|name| known.remove(name).filter(|run| run.outcome.is_some()));
    Ok((ended.collect(), reason))
}

fn print(job: &ServiceKey, run: &JobRun, context: &mut Context) -> std::io::Result<()> {
    if context.json {
        return Ok(());
    }
    let (job, (state, _)) = (context.display(job), state(run));
    let name = match parameters(run).as_str() {
        "" => run.run.clone(),
        values => format!("{} ({values})", run.run),
    };
    let reason = run
        .reason
        .as_ref()
        .map(|reason| format!(": {reason}"))
        .unwrap_or_default();
    context
        .out
        .line(format!("{job}: run {name} {state}{reason}"))?;
    context.out.flush()
}
