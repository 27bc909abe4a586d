//! `dunlin backup verify`

use clap::Args;
use dunlin_api::{BackupVerified, Exit, VerifyOrder};
use dunlin_state::model::DataOperation;

use super::{answer, moment, saved};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{counted, size, timestamp};

/// Arguments of `dunlin backup verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The volume, or a project for all of its volumes
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The backup with this ID, or the newest one as of this time [default: the newest backup]
    #[arg(long, value_name = "TIME|ID")]
    pub at: Option<String>,
    /// The backup target; all are searched by default
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
    /// The service in whose image the command runs, if several mount the volume
    #[arg(long, value_name = "SERVICE")]
    pub service: Option<String>,
    /// The command, which must end with code 0; by default the one in the volume's Compose file
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

pub(super) async fn run(args: &VerifyArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (id, at) = moment(args.at.as_deref(), context)?;
    let volumes = saved(&args.volume, DataOperation::Verify, id.as_deref(), context).await?;
    let command = Some(serde_json::json!(args.command).to_string());
    let service = args
        .service
        .as_ref()
        .and_then(|name| name.rsplit('/').next())
        .map(str::to_owned);
    let order = VerifyOrder {
        target: args.from.clone(),
        id,
        at,
        command,
        service,
    };
    let mut all = Vec::<BackupVerified>::new();
    for (volume, id) in &volumes {
        let order = VerifyOrder {
            id: id.clone(),
            ..order.clone()
        };
        if all
            .iter()
            .flat_map(|done| &done.backups)
            .any(|backup| backup.volume == *volume)
        {
            continue;
        }
        let (_input, output) = context.client.verify_backup(volume, &order).await?;
        let done = answer(output, context).await?;
        if !context.json {
            report(&done, context)?;
        }
        all.push(done);
    }
    if context.json {
        context.out.json(&all)?;
    }
    Ok(if all.iter().any(|done| done.fault.is_some()) {
        Exit::Failed
    } else {
        Exit::Ok
    })
}

fn report(done: &BackupVerified, context: &mut Context) -> Result<(), Failure> {
    for backup in &done.backups {
        let result = match done.fault {
            Some(_) => "has failed its verification".to_owned(),
            None => format!(
                "restores: {}, {}",
                counted(backup.files, "file"),
                size(backup.bytes)
            ),
        };
        context.out.line(format!(
            "backup {} of {} at {} {result}",
            backup.id,
            backup.volume,
            timestamp(backup.at)
        ))?;
    }
    match &done.fault {
        Some(fault) => context.out.line(fault)?,
        None => {
            for service in &done.services {
                context
                    .out
                    .line(format!("the command has succeeded for {service}"))?;
            }
        }
    }
    Ok(())
}
