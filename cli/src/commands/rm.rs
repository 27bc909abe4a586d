//! `dunlin rm`

use clap::Args;
use dunlin_api::Exit;

use super::end;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Arguments of `dunlin rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// The services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Has no effect: services are removed whether they run or not
    #[arg(short, long, hide = true)]
    pub force: bool,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Removes services, waits until they have ended, and prints each one's name, as Docker does.
pub async fn run(args: &RmArgs, context: &mut Context) -> Result<Exit, Failure> {
    let keys = context.services(&args.services).await?;
    let (report, left) = end::tear_down(&end::removal(&keys, &args.wait), &context.client).await?;
    for name in args.services.iter().filter(|_| !context.json) {
        context.out.line(name)?;
    }
    if context.json {
        context
            .out
            .json(&serde_json::json!({ "removed": args.services }))?;
    }
    for note in report.notes {
        context.out.note(note)?;
    }
    end::report(&left, context)
}
