//! `dunlin queue`

use clap::{Args, Subcommand};
use dunlin_api::{ChangeResponse, Exit};
use dunlin_compose::units::{bytes, cpu_millis};
use dunlin_state::model::{Amounts, QueuePolicy, QueueStatus};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, cores, size};

/// Places of each queue in the list of all queues.
const SHOWN_PLACES: usize = 5;

/// Arguments of `dunlin queue`.
#[derive(Debug, Args)]
pub struct QueueArgs {
    #[command(subcommand)]
    command: QueueCommand,
}

#[derive(Debug, Subcommand)]
enum QueueCommand {
    /// List queues with their shares, and what waits in them and why
    #[command(visible_alias = "list")]
    Ls {
        /// Only this queue, with all its places
        name: Option<String>,
    },
    /// Create a queue or change it. Settings that are not named stay
    Set(SetArgs),
    /// Remove the settings of a queue
    Rm {
        /// The queue
        name: String,
    },
}

#[derive(Debug, Args)]
struct SetArgs {
    /// The queue, or a namespace
    name: String,
    /// Its share relative to other queues, 1 to 1000
    #[arg(long, value_name = "N")]
    weight: Option<u32>,
    /// The order within the queue: fair or fifo
    #[arg(long, value_parser = policy)]
    policy: Option<QueuePolicy>,
    /// Below this it goes before other queues: such as cpus=4,memory=8g,gpus=1, or none
    #[arg(long, value_parser = amounts, value_name = "AMOUNTS")]
    guaranteed: Option<Amounts>,
    /// It starts nothing beyond this; written like --guaranteed
    #[arg(long, value_parser = amounts, value_name = "AMOUNTS")]
    max: Option<Amounts>,
    /// The namespaces that may use it, with commas; '*' for all
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    namespaces: Option<Vec<String>>,
}

fn policy(text: &str) -> Result<QueuePolicy, &'static str> {
    [QueuePolicy::Fair, QueuePolicy::Fifo]
        .into_iter()
        .find(|policy| policy.word() == text)
        .ok_or("write fair or fifo")
}

fn amounts(text: &str) -> Result<Amounts, String> {
    let mut all = Amounts::default();
    for part in text.split(',').filter(|_| text != "none") {
        let (field, amount) = match part.trim().split_once('=') {
            Some(("cpus" | "cpu", value)) => (&mut all.cpu_millis, cpu_millis(value)?),
            Some(("memory", value)) => (&mut all.memory, bytes(value)?),
            Some(("gpus", value)) => (
                &mut all.gpus,
                value.parse().map_err(|error| format!("gpus: {error}"))?,
            ),
            _ => {
                return Err(format!(
                    "'{part}' is none of cpus=N, memory=SIZE and gpus=N"
                ));
            }
        };
        if std::mem::replace(field, amount) != 0 || amount == 0 {
            return Err(format!(
                "'{part}': name each resource once, with an amount above 0"
            ));
        }
    }
    Ok(all)
}

pub async fn run(args: &QueueArgs, context: &mut Context) -> Result<Exit, Failure> {
    let mut queues = context.client.queues().await?.queues;
    if let QueueCommand::Ls { name: Some(name) } | QueueCommand::Rm { name } = &args.command {
        queues.retain(|queue| queue.name == *name);
        if queues.is_empty() {
            return Err(Failure::Ended(format!(
                "no queue is named '{name}'; see `dunlin queue ls`"
            )));
        }
    }
    match &args.command {
        QueueCommand::Ls { .. } if context.json => context.out.json(&queues)?,
        QueueCommand::Ls { name } => list(
            &queues,
            name.as_ref().map_or(SHOWN_PLACES, |_| usize::MAX),
            context,
        )?,
        QueueCommand::Rm { name } => report(
            name,
            "removed",
            &context.client.remove_queue(name).await?,
            context,
        )?,
        QueueCommand::Set(args) => {
            let mut queue = queues
                .into_iter()
                .find(|queue| queue.name == args.name)
                .unwrap_or_default()
                .settings;
            queue.weight = args.weight.unwrap_or(queue.weight);
            queue.policy = args.policy.unwrap_or(queue.policy);
            queue.guaranteed = args.guaranteed.unwrap_or(queue.guaranteed);
            queue.max = args.max.unwrap_or(queue.max);
            if let Some(names) = &args.namespaces {
                queue.namespaces = names.iter().filter(|_| *names != ["*"]).cloned().collect();
            }
            report(
                &args.name,
                "set",
                &context.client.set_queue(&args.name, &queue).await?,
                context,
            )?;
        }
    }
    Ok(Exit::Ok)
}

fn report(
    name: &str,
    done: &str,
    answer: &ChangeResponse,
    context: &mut Context,
) -> std::io::Result<()> {
    let word = if answer.changed { done } else { "unchanged" };
    match context.json {
        true => context.out.json(answer),
        false => context.out.line(format!("queue {name}: {word}")),
    }
}

fn list(queues: &[QueueStatus], shown: usize, context: &mut Context) -> std::io::Result<()> {
    let mut table = Table::new([
        "QUEUE",
        "WEIGHT",
        "POLICY",
        "SHARE",
        "RUNNING",
        "WAITING",
        "RESERVED",
        "GUARANTEED",
        "MAX",
        "NAMESPACES",
    ])
    .optional(&["RESERVED", "NAMESPACES"]);
    let mut places = Table::new(["QUEUE", "PLACE", "NAME", "REASON"]).prose(&["REASON"]);
    for queue in queues {
        let settings = &queue.settings;
        let row = [
            queue.name.clone(),
            settings.weight.to_string(),
            settings.policy.word().to_owned(),
            queue.share().replace(' ', ""),
            queue.running.to_string(),
            queue.waiting.to_string(),
            text(queue.used),
            text(settings.guaranteed),
            text(settings.max),
            Vec::from_iter(settings.namespaces.clone()).join(","),
        ];
        table.row(row.map(Cell::from));
        for next in queue.places.iter().take(shown) {
            places.row(
                [
                    &queue.name,
                    &next.place.to_string(),
                    &context.display(&next.service),
                    &next.reason,
                ]
                .map(Cell::from),
            );
        }
    }
    context.out.table(&table)?;
    if places.is_empty() {
        return Ok(());
    }
    context.out.line("")?;
    context.out.table(&places)
}

fn text(
    Amounts {
        cpu_millis,
        memory,
        gpus,
    }: Amounts,
) -> String {
    let parts = [
        (cpu_millis > 0).then(|| format!("cpus={}", cores(cpu_millis))),
        (memory > 0).then(|| format!("memory={}", size(memory))),
        (gpus > 0).then(|| format!("gpus={gpus}")),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(",")
}
