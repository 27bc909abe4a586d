//! `dunlin backup recover`

use super::recovery_file::RecoveryFile;
use crate::commands::operation::perform;
use crate::commands::status::until_up;
use crate::progress::WaitArgs;
use clap::Args;
use dunlin_api::BackupTargetRequest;
use dunlin_api::{Exit, RecoverOrder, Recovered};
use std::path::PathBuf;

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
    /// The recovery file of `dunlin setup`. The command adds its targets, and ends when the services are up
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Options for waiting, with --file.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(super) async fn run(args: &RecoverArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (id, at) = moment(args.at.as_deref(), context)?;
    if let Some(file) = &args.file {
        add_targets(RecoveryFile::read(file)?, context).await?;
    }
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
    if !recovered.lacking.is_empty() {
        return Ok(Exit::Failed);
    }
    let awaited = recovered
        .services
        .into_iter()
        .filter(|_| args.file.is_some() && !args.dry_run);
    until_up(&awaited.collect(), &[], &args.wait, context).await
}

async fn add_targets(file: RecoveryFile, context: &Context) -> Result<(), Failure> {
    let known = context.client.backup_targets().await?;
    for (name, saved) in file
        .targets
        .into_iter()
        .filter(|(name, _)| known.iter().all(|target| target.name != *name))
    {
        let add = async |request| {
            let request = BackupTargetRequest {
                existing: true,
                ..request
            };
            perform(&context.client, async |client| {
                client.add_backup_target(&name, &request).await
            })
            .await
        };
        // The keys of a bucket may have changed since the file was written.
        let newer = super::target::request(&saved.address, saved.passphrase.clone());
        match add(saved).await {
            Err(_) if !newer.password.is_empty() => add(newer).await?,
            added => added?,
        };
    }
    Ok(())
}

fn report(recovered: &Recovered, is: &str, context: &mut Context) -> Result<(), Failure> {
    if !recovered.settings.is_empty() {
        context.out.line(format!(
            "this {is} restored: {}",
            recovered.settings.join(", ")
        ))?;
    }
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
    } else if recovered.services.is_empty()
        && recovered.volumes.is_empty()
        && recovered.settings.is_empty()
    {
        context
            .out
            .line("everything in the backup is here already")?;
    }
    for lack in &recovered.lacking {
        context.out.note(format!("  {lack}"))?;
    }
    Ok(())
}
