//! `dunlin backup recover`

use clap::Args;
use dunlin_api::{Exit, RecoverOrder, Recovered};

use super::{answer, moment};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::timestamp;

/// Arguments of `dunlin backup recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Take the desired state only from this backup target; volumes are searched in all
    #[arg(value_name = "TARGET")]
    pub target: Option<String>,
    /// The cluster as it was at this time, or the cluster and time of the backup with this ID [default: the newest]
    #[arg(long, value_name = "TIME|ID")]
    pub at: Option<String>,
    /// Show what would come back and what would lack, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

pub(super) async fn run(args: &RecoverArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (id, at) = moment(args.at.as_deref(), context)?;
    if args.target.is_none() && context.client.backup_targets().await?.is_empty() {
        return Err(Failure::usage(
            "there is no backup target; `dunlin backup target add` adds those of the lost cluster",
        ));
    }
    let order = RecoverOrder {
        target: args.target.clone(),
        id,
        at,
        dry_run: args.dry_run,
    };
    let (_input, output) = context.client.recover(&order).await?;
    let recovered: Recovered = answer(output, context).await?;
    match context.json {
        true => context.out.json(&recovered)?,
        false => report(
            &recovered,
            if args.dry_run { "would be" } else { "is" },
            context,
        )?,
    }
    Ok(if recovered.lacking.is_empty() {
        Exit::Ok
    } else {
        Exit::Failed
    })
}

fn report(recovered: &Recovered, is: &str, context: &mut Context) -> Result<(), Failure> {
    for restored in &recovered.volumes {
        let (volume, at) = (&restored.volume, timestamp(restored.backup.at));
        context.out.line(format!(
            "volume {volume} {is} restored to its state at {at}"
        ))?;
    }
    for service in recovered
        .services
        .iter()
        .filter(|service| !recovered.stopped.contains(service))
    {
        let service = context.display(service);
        context
            .out
            .line(format!("service {service} {is} deployed"))?;
    }
    for service in &recovered.stopped {
        let service = context.display(service);
        context
            .out
            .line(format!("service {service} {is} left stopped"))?;
    }
    for note in &recovered.notes {
        context.out.note(format!("warning: {note}"))?;
    }
    if !recovered.lacking.is_empty() {
        context.out.note(format!("the recovery {is} incomplete:"))?;
    } else if recovered.services.is_empty() && recovered.volumes.is_empty() {
        context
            .out
            .line("everything in the backup is here already")?;
    }
    for lack in &recovered.lacking {
        context.out.note(format!("  {lack}"))?;
    }
    Ok(())
}
