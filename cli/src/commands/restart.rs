//! `dunlin restart`: restarts replicas one at a time, as in an update.
//!
//! A tag that was pushed again gets its new image, unless that was rolled back. Unchanged services keep their
//! containers, with their files.

use clap::Args;
use dunlin_api::{Exit, ServiceChange};

use super::deploy;
use crate::context::Context;
use crate::context::names::Jobs;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Arguments of `dunlin restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    /// The services; a project's name selects all its services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Restart with the same images, without checking registries for newer ones
    #[arg(long)]
    pub no_pull: bool,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Restarts services, including stopped ones, and waits until they are up to date.
pub async fn run(args: &RestartArgs, context: &mut Context) -> Result<Exit, Failure> {
    let names = context.with_projects(&args.services, Jobs::None).await?;
    note_paused(args, &names, context).await?;
    let keys = context.services(&names).await?;
    let change = ServiceChange::Restart {
        pull: !args.no_pull,
    };
    deploy::update(keys, change, Default::default(), &args.wait, context).await
}

/// `stop` pauses a project's schedules, and a restart starts only its services.
async fn note_paused(
    args: &RestartArgs,
    names: &[String],
    context: &mut Context,
) -> Result<(), Failure> {
    let all = context
        .with_projects(&args.services, Jobs::Scheduled)
        .await?;
    for job in all.iter().filter(|name| !names.contains(name)) {
        if !context.client.inspect(&context.exact(job)?).await?.running {
            context.out.note(format!(
                "warning: the schedule of {job} stays paused until `dunlin start {job}`"
            ))?;
        }
    }
    Ok(())
}
