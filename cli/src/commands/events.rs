//! `dunlin events`

use clap::Args;
use dunlin_api::{EventQuery, EventRecord, Exit};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::to_the_second;
use crate::words::{self, Since};

/// Arguments of `dunlin events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Keep printing new events
    #[arg(short, long)]
    pub follow: bool,
    /// Only events since this time: an age such as 10m, a timestamp such as 2026-12-22T15:00:00Z or 2026-12-22 (UTC by
    /// default), or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = words::since)]
    pub since: Option<Since>,
}

/// Shows the events of all nodes, oldest first. Unreachable nodes are named on standard error and make the exit code 3,
/// since events are missing.
pub async fn run(args: &EventsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let query = EventQuery {
        since: args.since.map(|since| since.instant(context.out.now())),
        follow: args.follow,
    };
    let mut events = context.client.events(&query).await?;
    let mut exit = Exit::Ok;
    while let Some(event) = events.next().await? {
        // Events without a service concern the nodes, and so every namespace.
        let about = event.service.as_ref().zip(context.namespace.as_deref());
        if about.is_some_and(|(service, asked)| service.namespace() != asked) {
            continue;
        }
        if event.missing {
            exit = Exit::Unreachable;
        }
        if context.json {
            context.out.json_line(&event)?;
        } else if event.missing {
            let (node, why) = (&event.seen_by, &event.text);
            let note = format!("dunlin: the events of {node} are missing: {why}");
            context.out.note(note)?;
        } else {
            let text = line(&event, context);
            context.out.line(text)?;
        }
    }
    Ok(exit)
}

fn line(event: &EventRecord, context: &Context) -> String {
    let mark = if event.warning { "!" } else { " " };
    let about = match (&event.service, event.slot) {
        (Some(service), Some(slot)) => format!("{}.{slot}: ", context.display(service)),
        (Some(service), None) => format!("{}: ", context.display(service)),
        (None, _) => String::new(),
    };
    let (age, node) = (context.out.age(event.at), &event.seen_by);
    let time = to_the_second(event.at);
    format!("{time} {age:>4} ago {mark} {node} | {about}{}", event.text)
}
