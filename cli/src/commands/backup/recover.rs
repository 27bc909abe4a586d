//! `dunlin backup recover`

use super::recovery_file::RecoveryFile;
use crate::commands::operation::patient;
use crate::commands::sharing::AcceptArgs;
use crate::commands::status::until_recovered;
use crate::progress::WaitArgs;
use clap::Args;
use dunlin_api::BackupTargetRequest;
use dunlin_api::{Exit, RecoverOrder, Recovered};
use std::collections::BTreeMap;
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
    /// Accepted risks.
    #[command(flatten)]
    pub risks: AcceptArgs,
    /// Options for waiting, with --file.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(super) async fn run(args: &RecoverArgs, context: &mut Context) -> Result<Exit, Failure> {
    let Some(file) = &args.file else {
        return recover(args, context).await;
    };
    let (file, known) = (
        RecoveryFile::read(file)?,
        context.client.backup_targets().await?,
    );
    let (old, new): (BTreeMap<_, _>, _) = file
        .targets
        .into_iter()
        .partition(|(name, _)| known.iter().any(|target| target.name == *name));
    for (name, saved) in old {
        // Without an address and credentials, this only compares the passphrases.
        let same = BackupTargetRequest {
            passphrase: saved.passphrase,
            ..BackupTargetRequest::default()
        };
        patient(&context.client)
            .update_backup_target(&name, &same)
            .await
            .map_err(|error| Failure::Refused {
                message: error.to_string(),
                hint: Some(format!(
                    "`dunlin backup target rm {name}` makes way for the target of this file"
                )),
            })?;
    }
    add_targets(new.clone(), context).await?;
    let recovered = recover(args, context).await;
    for name in new.keys().filter(|_| args.dry_run) {
        context.client.remove_backup_target(name).await?;
    }
    recovered
}

async fn recover(args: &RecoverArgs, context: &mut Context) -> Result<Exit, Failure> {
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
        accept: args.risks.list(),
    };
    let (_input, output) = context.client.recover(&order).await?;
    let recovered: Recovered = answer(output, context).await?;
    match context.json {
        true => context.out.json(&recovered)?,
        false => {
            report(
                &recovered,
                if args.dry_run { "would be" } else { "is" },
                context,
            )
            .await?
        }
    }
    if !recovered.lacking.is_empty() {
        return Ok(Exit::Failed);
    }
    // An earlier run may have deployed them.
    let all = context.client.status(&Default::default()).await?.services;
    let awaited = all
        .into_iter()
        .map(|verdict| verdict.service)
        .filter(|_| args.file.is_some() && !args.dry_run);
    until_recovered(&awaited.collect(), &args.wait, context).await
}

async fn add_targets(
    targets: BTreeMap<String, BackupTargetRequest>,
    context: &Context,
) -> Result<(), Failure> {
    for (name, saved) in targets {
        let add = async |request| {
            let request = BackupTargetRequest {
                existing: true,
                ..request
            };
            patient(&context.client)
                .add_backup_target(&name, &request)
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

async fn report(recovered: &Recovered, is: &str, context: &mut Context) -> Result<(), Failure> {
    if !recovered.settings.is_empty() {
        context.out.line(format!(
            "this {is} restored: {}",
            recovered.settings.join(", ")
        ))?;
    }
    for restored in &recovered.volumes {
        let (volume, at) = (&restored.volume, timestamp(restored.backup.at));
        let text = format!("volume {volume} {is} restored to its state at {at}");
        context.line_of_data(text).await?;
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
        context.note_of_data(format!("warning: {note}")).await?;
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
