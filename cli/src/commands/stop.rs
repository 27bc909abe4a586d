//! `dunlin stop`

use std::time::Duration;

use clap::Args;
use dunlin_api::{Exit, TeardownReport};

use super::end;
use crate::context::Context;
use crate::context::names::Jobs;
use crate::failure::Failure;
use crate::words;

/// Arguments of `dunlin stop`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// The services; a project's name selects all its services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Do not wait until the processes have exited
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this time, with exit code 4; by default a few seconds after the `stop_grace_period`, and 0
    /// waits forever
    #[arg(long, value_parser = words::duration, value_name = "DURATION")]
    pub timeout: Option<Duration>,
}

/// Stops services, waits until their processes have exited, and prints each service's name, as Docker does.
pub async fn run(args: &StopArgs, context: &mut Context) -> Result<Exit, Failure> {
    let names = context
        .with_projects(&args.services, Jobs::Scheduled)
        .await?;
    let keys = context.services(&names).await?;
    context.note_namesakes(&args.services, "stop").await?;
    let (report, left) = match args.detach {
        true => {
            for key in &keys {
                context.client.stop(key).await?;
            }
            (TeardownReport::default(), Vec::new())
        }
        false => end::tear_down(&end::stopping(&keys, args.timeout), &context.client).await?,
    };
    if context.json {
        context.out.json(&serde_json::json!({ "stopped": names }))?;
    } else {
        for name in &names {
            context.out.line(name)?;
        }
    }
    for note in report.notes {
        context.out.note(note)?;
    }
    end::report(&left, context)
}
