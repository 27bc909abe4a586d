//! `dunlin logs`

mod merged;

use std::collections::BTreeSet;

use clap::Args;
use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, EventQuery, Exit, LogQuery, LogRecord, ServiceQuery, SnapshotQuery};
use dunlin_state::model::ServiceKey;

use self::merged::{Merged, Source};
use super::show;
use crate::context::Context;
use crate::context::kubernetes::Selector;
use crate::context::names::Jobs;
use crate::failure::Failure;
use crate::output::timestamp;
use crate::words::{self, Since};

/// Arguments of `dunlin logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last lines of each replica: a number, or 'all'
    #[arg(long, value_name = "N", value_parser = tail, default_value = "all")]
    pub tail: Tail,
    /// Only lines since this time: an age such as 10m, a timestamp such as 2026-12-22T15:00:00Z or 2026-12-22 (UTC by
    /// default), or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = words::since)]
    pub since: Option<Since>,
    /// Only lines that match this regular expression: `error`, or `(?i)time ?out`
    #[arg(short, long, value_name = "PATTERN")]
    pub grep: Option<String>,
    /// All services, or with -n those of a namespace
    #[arg(long, conflicts_with = "services")]
    pub all: bool,
    /// The services whose replicas have these labels, such as app=web
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with_all = ["services", "all"])]
    pub selector: Option<Selector>,
    /// Include replicas that are gone: replaced by an update, moved to another node, or removed; --grep and --since
    /// include them too
    #[arg(long)]
    pub previous: bool,
    /// Begin each line with its time
    #[arg(short, long)]
    pub timestamps: bool,
    /// Whether lines of standard error go to standard error.
    #[arg(skip)]
    pub keeps_streams: bool,
    /// The sidecar or init container of a pod; by default its main container
    #[arg(short, long, value_name = "NAME")]
    pub container: Option<String>,
    /// The services, with .SLOT for one replica; a project's name selects all its services. By default the project in
    /// this folder
    #[arg(value_name = "SERVICE[.SLOT]")]
    pub services: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tail {
    All,
    /// At most this many lines per replica.
    Last(u32),
}

impl Tail {
    fn lines(self) -> Option<u32> {
        match self {
            Self::All => None,
            Self::Last(lines) => Some(lines),
        }
    }
}

/// Prints lines as they arrive. Unreachable nodes are named on standard error and make the exit code 3, since lines are
/// missing.
pub async fn run(args: &LogsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let tail = args.tail(context).await?.lines();
    let services = match (&args.selector, args.services.is_empty()) {
        (Some(selector), _) => context.selected(selector).await?,
        (None, true) if args.all => all(context).await?,
        (None, true) => context.services_here().await?,
        (None, false) => context.with_projects(&args.services, Jobs::All).await?,
    };
    if args.selector.is_some() && services.is_empty() {
        return Err(Failure::usage("no service has these labels"));
    }
    let wants_past = args.previous || args.grep.is_some() || args.since.is_some();
    let gone = match args.all && wants_past && args.services.is_empty() {
        true => gone(&services, context).await?,
        false => Vec::new(),
    };
    let mut sources = Vec::with_capacity(services.len());
    for text in services.iter().chain(&gone) {
        let (key, slot) = context.replica(text).await?;
        if args.previous && sources.is_empty() {
            explain_previous(&key, context).await?;
        }
        let query = LogQuery {
            container: args.container.clone(),
            slot,
            tail,
            since: args.since.map(|s| s.instant(context.out.now())),
            grep: args.grep.clone(),
            previous: wants_past,
            follow: args.follow,
        };
        let records = match context.client.logs(&key, &query).await {
            // The removed service has left no matching lines.
            Err(ClientError::Answered(body))
                if body.code == ErrorCode::NoSuchService && gone.contains(text) =>
            {
                continue;
            }
            Err(ClientError::Answered(body))
                if body.code == ErrorCode::NoSuchSlot && args.services.is_empty() && args.all =>
            {
                context.out.note(body.message)?;
                continue;
            }
            records => records?,
        };
        sources.push(Source {
            name: context.display(&key),
            prefixed: query.slot.is_none() || services.len() > 1,
            records,
        });
    }
    let (mut exit, mut silent) = (Exit::Ok, BTreeSet::new());
    let mut merged = Merged::new(sources, args.follow);
    while let Some((name, prefixed, record)) = merged.next().await? {
        if let LogRecord::Unreachable { node_name, .. } = &record {
            exit = Exit::Unreachable;
            if !silent.insert(node_name.clone()) && !context.json {
                continue;
            }
        }
        if context.json {
            context.out.json_line(&record)?;
        } else {
            print(&record, &name, prefixed, args, context)?;
        }
    }
    Ok(exit)
}

/// kubectl's `--previous` leaves the present log out, so its users would take that log for the one of a crash.
async fn explain_previous(key: &ServiceKey, context: &mut Context) -> Result<(), Failure> {
    // A role that may only read logs still gets them.
    let snapshot = context.client.snapshot(&SnapshotQuery::default()).await;
    let snapshot = snapshot.unwrap_or_default();
    if snapshot
        .service(key)
        .is_some_and(|known| known.spec.is_of_kubernetes())
    {
        context.out.note(
            "dunlin: unlike in kubectl, --previous prints the present log too, after the earlier ones if there are any",
        )?;
    }
    Ok(())
}

/// The most streams to open at once; this leaves some of a node's limit for other clients.
const MOST: usize = 200;

/// Removed services that may have left logs, found through the events that name them.
async fn gone(known: &[String], context: &Context) -> Result<Vec<String>, Failure> {
    let mut events = context.client.events(&EventQuery::default()).await?;
    let mut gone = BTreeSet::new();
    while let Some(event) = events.next().await? {
        let namespace = context.namespace.as_deref();
        let service = event
            .service
            .filter(|service| namespace.is_none_or(|namespace| service.namespace() == namespace));
        gone.extend(service.map(|service| service.to_string()));
    }
    gone.retain(|name| !known.contains(name));
    Ok(gone.into_iter().take(MOST - known.len()).collect())
}

/// The names of all existing services.
async fn all(context: &mut Context) -> Result<Vec<String>, Failure> {
    let query = ServiceQuery::within(context.namespace.clone());
    let services = context.client.services(&query).await?;
    if services.len() > MOST {
        let text = format!(
            "there are {} services: name a namespace with -n",
            services.len()
        );
        return Err(Failure::usage(text));
    }
    Ok(services
        .iter()
        .map(|service| service.service.to_string())
        .collect())
}

impl LogsArgs {
    /// How many lines to show. `-n` names a namespace, as everywhere, but for Docker users a number counts as `--tail`,
    /// unless a namespace has that name.
    async fn tail(&self, context: &mut Context) -> Result<Tail, Failure> {
        let number = context.namespace.as_deref();
        let number = number.and_then(|text| text.parse::<u32>().ok());
        let Some(lines) = number.filter(|_| self.tail == Tail::All) else {
            return Ok(self.tail);
        };
        let namespace = context.namespace.clone();
        let there = context
            .client
            .services(&ServiceQuery::within(namespace))
            .await?;
        if !there.is_empty() {
            return Ok(self.tail);
        }
        context.namespace = None;
        Ok(Tail::Last(lines))
    }
}

fn print(
    record: &LogRecord,
    name: &str,
    prefixed: bool,
    &LogsArgs {
        timestamps,
        keeps_streams,
        ..
    }: &LogsArgs,
    context: &mut Context,
) -> Result<(), Failure> {
    match record {
        LogRecord::Line {
            slot,
            at,
            text,
            stream,
            ..
        } => {
            let mut line = String::new();
            if prefixed {
                line.push_str(&show::slot_name(name, *slot));
                line.push_str(" | ");
            }
            if timestamps {
                line.push_str(&timestamp(*at));
                line.push(' ');
            }
            line.push_str(text);
            match keeps_streams && *stream == dunlin_api::LogStream::Stderr {
                true => context.out.note(line)?,
                false => context.out.line(line)?,
            }
        }
        LogRecord::Unreachable {
            node_name, reason, ..
        } => {
            let note = format!("dunlin: the lines of {node_name} are missing: {reason}");
            context.out.note(note)?;
        }
        LogRecord::Skipped { slot, reason, .. } => {
            let slot = show::slot_name(name, *slot);
            context
                .out
                .note(format!("dunlin: lines of {slot} are missing: {reason}"))?;
        }
    }
    Ok(())
}

fn tail(text: &str) -> Result<Tail, String> {
    if text == "all" {
        return Ok(Tail::All);
    }
    let lines = text.parse();
    lines
        .map(Tail::Last)
        .map_err(|_not_a_number| format!("'{text}' is neither a number nor 'all'"))
}
