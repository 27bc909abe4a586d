//! `dunlin stats`

use std::cmp::Reverse;

use clap::Args;
use dunlin_api::{Exit, StatsQuery, StatsRecord};

mod advice;
mod past;

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, size};
use crate::words::{self, Since};

/// Clears a terminal and goes to its first line (ECMA-48: CUP, ED).
const CLEAR: &str = "\x1b[H\x1b[J";

/// Arguments of `dunlin stats`.
#[derive(Debug, Args)]
pub struct StatsArgs {
    /// Print once instead of refreshing
    #[arg(long)]
    pub no_stream: bool,
    /// Show past usage, heaviest users first, and disks that will fill up: since an age such as 1d, or a timestamp
    #[arg(long, value_name = "TIME", value_parser = words::since)]
    pub since: Option<Since>,
    /// Propose reservations from the use of the last week, or since --since
    #[arg(long)]
    pub advise: bool,
    /// Only this service or project
    #[arg(value_name = "SERVICE")]
    pub service: Option<String>,
}

/// Shows the resource usage of replicas on all nodes. Unreachable nodes are named on standard error and make the exit
/// code 3, since replicas are missing.
pub async fn run(args: &StatsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (service, namespace) = context.scope(args.service.as_deref()).await?;
    let query = StatsQuery {
        namespace,
        service,
        since: args.since.map(|since| since.instant(context.out.now())),
        follow: !args.no_stream && args.since.is_none(),
    };
    if args.advise {
        return advice::run(query, context).await;
    }
    let mut records = context.client.stats(&query).await?;
    let mut exit = Exit::Ok;
    let mut round = Vec::new();
    while let Some(record) = records.next().await? {
        if matches!(record, StatsRecord::Unreachable { .. }) {
            exit = Exit::Unreachable;
        }
        if context.json {
            context.out.json_line(&record)?;
        } else if matches!(record, StatsRecord::End) && args.since.is_some() {
            past::print(&std::mem::take(&mut round), context)?;
        } else if matches!(record, StatsRecord::End) {
            sort(&mut round);
            print(&std::mem::take(&mut round), args.no_stream, context)?;
        } else {
            round.push(record);
        }
    }
    Ok(exit)
}

/// Sorts by memory, then by CPU, highest first.
fn sort(round: &mut [StatsRecord]) {
    round.sort_by_key(|record| match record {
        StatsRecord::Replica {
            slot,
            cpu_millis,
            memory,
            ..
        } => (Reverse((*memory, *cpu_millis)), Some(slot.clone())),
        StatsRecord::Past { .. }
        | StatsRecord::Host { .. }
        | StatsRecord::Requests { .. }
        | StatsRecord::Unknown { .. }
        | StatsRecord::Unreachable { .. }
        | StatsRecord::End => (Reverse((None, None)), None),
    });
}

fn print(round: &[StatsRecord], once: bool, context: &mut Context) -> Result<(), Failure> {
    let mut table = Table::new([
        "NAME",
        "NODE",
        "CPU",
        "MEMORY",
        "LIMIT",
        "PROCS",
        "NET IN/OUT",
        "NET LIMIT",
    ])
    .optional(&["LIMIT", "PROCS", "NET LIMIT"]);
    let (mut notes, mut has_net_limits) = (Vec::new(), false);
    for record in round {
        match record {
            StatsRecord::Replica {
                slot,
                node_name,
                cpu_millis,
                memory,
                memory_limit,
                processes,
                received,
                sent,
                bandwidth,
                ..
            } => {
                let name = context.display(&slot.service);
                has_net_limits |= bandwidth.is_some();
                let network = received.zip(*sent);
                let network = network.map(|(i, o)| format!("{} / {}", size(i), size(o)));
                table.row([
                    Cell::from(show::slot_name(&name, slot.slot)),
                    Cell::from(node_name.as_str()),
                    known(cpu_millis.map(percent)),
                    known(memory.map(size)),
                    known(memory_limit.map(size)),
                    known(processes.map(|count| count.to_string())),
                    known(network),
                    known(bandwidth.map(super::explain::call::limits)),
                ]);
            }
            StatsRecord::Unknown { slot, reason, .. } => {
                let name = show::slot_name(&context.display(&slot.service), slot.slot);
                notes.push(format!("dunlin: nothing is known of {name}: {reason}"));
            }
            StatsRecord::Unreachable {
                node_name, reason, ..
            } => notes.push(format!(
                "dunlin: the replicas of {node_name} are missing: {reason}"
            )),
            StatsRecord::Past { .. }
            | StatsRecord::Host { .. }
            | StatsRecord::Requests { .. }
            | StatsRecord::End => {}
        }
    }
    if !has_net_limits {
        table = table.without("NET LIMIT");
    }
    if !once && context.out.look().width.is_some() {
        context.out.control(CLEAR)?;
    }
    context.out.table(&table)?;
    context.out.flush()?;
    for note in notes {
        context.out.note(note)?;
    }
    Ok(())
}

fn known(text: Option<String>) -> Cell {
    Cell::from(text.unwrap_or_else(|| "-".to_owned()))
}

/// Thousandths of a core as a percentage of one: two busy cores are 200%.
fn percent(millis: u64) -> String {
    format!("{}.{}%", millis / 10, millis % 10)
}
