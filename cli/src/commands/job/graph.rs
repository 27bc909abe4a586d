//! `dunlin job graph`

use clap::Args;
use dunlin_api::{Exit, GraphQuery, JobStep};

use super::state;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, age, to_the_second};

/// Characters of the timeline.
const WIDTH: u64 = 20;

/// Arguments of `dunlin job graph`.
#[derive(Debug, Args)]
pub struct GraphArgs {
    /// Any job of the workflow
    pub(super) service: String,
    /// The run; by default the newest
    pub(super) run: Option<String>,
}

pub(super) async fn run(args: &GraphArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = context.service(&args.service).await?;
    let graph = context
        .client
        .job_graph(
            &key,
            &GraphQuery {
                run: args.run.clone(),
            },
        )
        .await?;
    if context.json {
        context.out.json(&graph)?;
        return Ok(Exit::Ok);
    }
    let now = context.out.now();
    let span = |step: &JobStep| {
        let run = step.run.as_ref()?;
        // The two times may come from different clocks.
        Some((
            run.started_at?,
            run.ended_at.unwrap_or(now).max(run.started_at?),
        ))
    };
    let whole = graph
        .steps
        .iter()
        .filter_map(span)
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
        .unwrap_or_default();
    let mut table = Table::new([
        "JOB", "AFTER", "RUN", "STATUS", "STARTED", "TOOK", "TIMELINE", "MESSAGE",
    ])
    .prose(&["MESSAGE"])
    .optional(&["STARTED", "TIMELINE"]);
    for step in &graph.steps {
        let (run, span) = (step.run.as_ref(), span(step));
        let (status, tone) = run.map_or(("not run", Tone::Dim), state);
        let known = |text: Option<String>| Cell::from(text.unwrap_or_default());
        table.row([
            Cell::from(context.display(&step.service)),
            Cell::from(Vec::from_iter(step.needs.iter().map(|job| job.name())).join(",")),
            known(run.map(|run| run.run.clone())),
            Cell::toned(status, tone),
            known(span.map(|(start, _)| to_the_second(start))),
            known(span.map(|(start, end)| age(end - start))),
            known(span.map(|span| bar(span, whole))),
            known(run.and_then(|run| run.reason.clone())),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

fn bar((start, end): (u64, u64), (first, last): (u64, u64)) -> String {
    let column = |at: u64| (at - first) / ((last - first) / WIDTH + 1);
    let filled = column(start)..=column(end);
    (0..WIDTH)
        .map(|at| if filled.contains(&at) { '█' } else { '·' })
        .collect()
}
