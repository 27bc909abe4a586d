//! `dunlin explain`

pub(super) mod call;

use clap::Args;
use dunlin_api::{Exit, Explanation, Level, Verdict};

use super::{http_proxy, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Output, Table, Tone};
use crate::progress::verdicts::details;

/// Arguments of `dunlin explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The service
    pub service: String,
    /// Say for each node whether it could run another replica, even if no replica lacks a node
    #[arg(long)]
    pub nodes: bool,
    /// Say whether the service may make this call, and why not: db:5432, api.example.com:443, 10.0.0.7:53/udp
    #[arg(long, value_name = "TARGET:PORT", value_parser = call::target, conflicts_with = "nodes")]
    pub to: Option<call::Target>,
}

pub async fn run(args: &ExplainArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = context.service(&args.service).await?;
    if let Some(target) = &args.to {
        return call::run(&key, target, context).await;
    }
    let mut explanation = context.client.explain(&key).await?;
    if context.json {
        context.out.json(&explanation)?;
    } else {
        let placed = explanation
            .slots
            .iter()
            .filter(|slot| slot.node.is_some())
            .count();
        let lacks_node =
            placed == 0 || placed < explanation.slots.len().max(explanation.wanted as usize);
        let is_leaving = explanation
            .slots
            .iter()
            .any(|slot| slot.ready && slot.message.is_some());
        if !args.nodes && !lacks_node && !is_leaving {
            explanation.nodes.clear();
        }
        let is_down = explanation
            .verdict
            .as_ref()
            .is_some_and(|verdict| verdict.level == Level::Down);
        // The extra details are optional: failing to get them must not fail the explanation.
        let detail = context.client.inspect(&key).await.ok();
        let beside = Beside {
            files: detail.and_then(|detail| dunlin_deploy::files_of(&detail)),
            http: http_proxy::explain(&key, is_down, context).await,
        };
        let name = context.display(&key);
        print(&explanation, &name, &beside, &mut context.out)?;
    }
    Ok(Exit::Ok)
}

/// Extra details about the service from other API routes.
struct Beside {
    files: Option<String>,
    http: Vec<String>,
}

fn print(
    explanation: &Explanation,
    name: &str,
    beside: &Beside,
    out: &mut Output,
) -> Result<(), Failure> {
    out.line(format!("{name}: {}", explanation.summary))?;
    if let Some(verdict) = &explanation.verdict {
        out.line(format!("verdict: {}", verdict.level.word()))?;
        for finding in verdict.distinct() {
            if !explanation.summary.contains(finding.summary()) {
                out.line(format!("  {}", finding.summary()))?;
            }
            details(finding).try_for_each(|line| out.line(line))?;
        }
    }
    let networks: Vec<&str> = explanation.networks.iter().map(String::as_str).collect();
    out.line(format!("networks: {}", networks.join(", ")))?;
    for line in explanation.rules.iter().flat_map(call::lines) {
        out.line(line)?;
    }
    if let Some(placement) = &explanation.placement {
        out.line(format!("placement: {placement}"))?;
    }
    if let Some(files) = &beside.files {
        out.line(format!("files: {files}"))?;
    }
    for line in &beside.http {
        out.line(format!("http: {line}"))?;
    }
    if let Some(autoscale) = &explanation.autoscale {
        let text = show::autoscale(autoscale);
        let age = autoscale
            .since
            .map(|since| format!(", {} ago", out.age(since)));
        out.line(format!("autoscale: {text}{}", age.unwrap_or_default()))?;
    }
    if !explanation.slots.is_empty() {
        out.line("")?;
        out.table(&slots(explanation))?;
    }
    if !explanation.nodes.is_empty() {
        out.line("")?;
        out.table(&nodes(explanation))?;
    }
    Ok(())
}

fn slots(explanation: &Explanation) -> Table {
    let mut table = Table::new(["SLOT", "NODE", "STATUS", "MESSAGE"]).prose(&["MESSAGE"]);
    for slot in &explanation.slots {
        let status = match (slot.phase, slot.ready) {
            (Some(_), true) => Cell::toned("ready", Tone::Good),
            (Some(phase), false) => Cell::toned(show::phase(phase), show::phase_tone(phase, false)),
            (None, _) => Cell::toned("vacant", Tone::Bad),
        };
        table.row([
            Cell::from(slot.slot.to_string()),
            Cell::from(slot.node_name.as_deref().unwrap_or_default()),
            status,
            Cell::from(slot.message.as_deref().unwrap_or_default()),
        ]);
    }
    table
}

/// Each reason gets its own row, so that none is truncated.
fn nodes(explanation: &Explanation) -> Table {
    let mut table = Table::new([
        "NODE",
        "CAN RUN ANOTHER?",
        "REASON",
        "WHAT WOULD HELP",
        "LOAD",
    ])
    .prose(&["REASON", "WHAT WOULD HELP"]);
    for node in &explanation.nodes {
        let verdict = match (node.verdict, node.score) {
            // The score only ranks nodes for this service and would mean nothing to the user.
            (Verdict::Fits, _) => Cell::toned("yes", Tone::Good),
            (Verdict::Refused, _) => Cell::toned("no", Tone::Bad),
        };
        let mut first = Some((Cell::from(&node.name), verdict));
        let mut load = node.load;
        let mut load = || {
            Cell::from(
                load.take()
                    .map_or(" ".to_owned(), |load| format!("{load}%")),
            )
        };
        for reason in &node.reasons {
            let (name, verdict) = first
                .take()
                .unwrap_or_else(|| (Cell::toned(" ", Tone::Plain), Cell::toned(" ", Tone::Plain)));
            let fix = Cell::from(reason.fix.as_deref().unwrap_or_default());
            table.row([name, verdict, Cell::from(&reason.text), fix, load()]);
        }
        if let Some((name, verdict)) = first {
            table.row([name, verdict, Cell::from(""), Cell::from(""), load()]);
        }
    }
    match explanation.nodes.iter().any(|node| node.load > Some(0)) {
        true => table,
        false => table.without("LOAD"),
    }
}
