//! `dunlin backup rm`

use std::collections::BTreeSet;

use clap::Args;
use dunlin_api::{Backup, BackupQuery, BackupRemoval, Exit};
use dunlin_state::model::template_namespace;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::size;
use crate::prompt::confirm;

/// Arguments of `dunlin backup rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// The backups, as `dunlin backup ls` shows them
    #[arg(value_name = "ID", required_unless_present = "removed")]
    pub ids: Vec<String>,
    /// All backups of volumes that were removed; with --namespace, only those of one project
    #[arg(long, conflicts_with = "ids")]
    pub removed: bool,
    /// The backup target; all are searched by default
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
}

fn summary(backups: &[Backup]) -> String {
    let volumes = BTreeSet::from_iter(backups.iter().map(|backup| backup.volume.to_string()));
    let bytes = size(backups.iter().map(|backup| backup.added).sum());
    match Vec::from_iter(volumes).join(", ") {
        none if none.is_empty() => "no removed volume has a backup".to_owned(),
        volumes => format!("the backups of removed volumes take about {bytes}: {volumes}"),
    }
}

/// Names the backups that stay until a person deletes them.
pub(super) fn advise(listed: &[Backup], context: &mut Context) -> Result<(), Failure> {
    let removed = Vec::from_iter(listed.iter().filter(|backup| backup.removed).cloned());
    if !removed.is_empty() {
        let advice = "`dunlin backup rm --removed` deletes those of all removed volumes";
        context
            .out
            .note(format!("{}; {advice}", summary(&removed)))?;
    }
    Ok(())
}

async fn of_removed_volumes(args: &RmArgs, context: &mut Context) -> Result<Vec<Backup>, Failure> {
    let query = BackupQuery {
        volume: None,
        target: args.from.clone(),
    };
    let mut list = context.client.backups(&query).await?;
    if let Some(fault) = list.faults.pop() {
        return Err(Failure::Refused {
            message: format!("a target cannot be read, so nothing was deleted: {fault}"),
            hint: Some("name another one with --from".to_owned()),
        });
    }
    let namespace = context.namespace.as_deref();
    list.backups.retain(|backup| {
        backup.removed
            && namespace.is_none_or(|only| {
                [
                    backup.volume.namespace(),
                    template_namespace(backup.volume.namespace()),
                ]
                .contains(&only)
            })
    });
    Ok(list.backups)
}

pub(super) async fn run(args: &RmArgs, context: &mut Context) -> Result<Exit, Failure> {
    let mut named = Vec::from_iter(
        args.ids
            .iter()
            .map(|id| (id.to_lowercase(), args.from.clone())),
    );
    if args.removed {
        let backups = of_removed_volumes(args, context).await?;
        context.out.note(summary(&backups))?;
        named.extend(
            backups
                .into_iter()
                .map(|backup| (backup.full_id, Some(backup.target))),
        );
    }
    if !args.yes && !named.is_empty() {
        confirm("Delete these backups for good, each with the other volumes of its set?")?;
    }
    let mut all = Vec::<Backup>::new();
    for (id, target) in named {
        if all.iter().any(|gone| id.starts_with(&gone.id)) {
            continue;
        }
        let removal = BackupRemoval { id, target };
        for gone in context.client.remove_backup(&removal).await?.backups {
            if !context.json {
                context.out.line(format!(
                    "backup {} of {} is deleted from {}",
                    gone.id, gone.volume, gone.target
                ))?;
            }
            all.push(gone);
        }
    }
    if context.json {
        context.out.json(&all)?;
    } else if args.removed && !all.is_empty() {
        context.out.note(
            "their space is freed a day or more from now, when `keep` or you next delete a backup there",
        )?;
    }
    Ok(Exit::Ok)
}
