//! `dunlin start`

use clap::Args;
use dunlin_api::Exit;

use crate::context::Context;
use crate::context::names::Jobs;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

/// Arguments of `dunlin start`.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// The services; a project's name selects all its services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Starts stopped services and waits until they are ready.
pub async fn run(args: &StartArgs, context: &mut Context) -> Result<Exit, Failure> {
    let names = context
        .with_projects(&args.services, Jobs::Scheduled)
        .await?;
    let keys = context.services(&names).await?;
    context.note_namesakes(&args.services, "start").await?;
    let mut targets = Vec::with_capacity(keys.len());
    for key in keys {
        context.client.start(&key).await?;
        targets.push(Target::new(key).started());
    }
    progress::wait(&targets, &args.wait, context).await
}
