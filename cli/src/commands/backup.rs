//! `dunlin backup`

mod target;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use dunlin_api::client::{ExecOutput, ExecReply};
use dunlin_api::{
    Backup, BackupCheck, BackupChecked, BackupOrder, BackupQuery, Exit, Recovered, RestoreOrder,
    RestoredVolume, VolumeQuery,
};
use dunlin_state::model::VolumeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::context::{Context, names};
use crate::failure::Failure;
use crate::output::{Cell, Table, size, timestamp};
use crate::words::{self, Since};

/// Arguments of `dunlin backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: BackupCommand,
}

/// Subcommands for backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Manage backup targets, the places where backups are stored
    #[command(visible_alias = "targets")]
    Target(target::TargetArgs),
    /// Back up a volume now, while its services run
    Run(RunArgs),
    /// List backups
    Ls(LsArgs),
    /// Check that all backups can be restored
    Check(CheckArgs),
    /// Restore a volume, all volumes of a project, or a file or folder
    Restore(RestoreArgs),
    /// Recover a lost cluster from its backups: secrets, configs, volumes and services
    Recover(RecoverArgs),
}

/// Arguments of `dunlin backup recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The backup target; not needed if there is only one
    #[arg(value_name = "TARGET")]
    pub target: Option<String>,
}

/// Arguments of `dunlin backup run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The volume, or a project for all of its volumes
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The backup target; not needed if there is only one
    #[arg(long, value_name = "TARGET")]
    pub to: Option<String>,
}

/// Arguments of `dunlin backup ls`.
#[derive(Debug, Args)]
pub struct LsArgs {
    /// Only the backups of this volume or project
    #[arg(value_name = "VOLUME")]
    pub volume: Option<String>,
    /// Only the backups in this target
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
}

/// Arguments of `dunlin backup check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Backup targets, or volumes for the targets that have their backups; all targets by default
    #[arg(value_name = "TARGET|VOLUME")]
    pub targets: Vec<String>,
    /// Read every byte, which takes as long as restoring everything
    #[arg(long)]
    pub read_data: bool,
}

/// Arguments of `dunlin backup restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The volume, or a project for all of its volumes
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The backup with this ID, or the newest one as of this time: an age such as 2h, or a timestamp such as
    /// 2026-12-22T15:00:00Z [default: the newest backup]
    #[arg(long, value_name = "TIME|ID")]
    pub at: Option<String>,
    /// The node to restore to; by default the node that has the volume if it is reachable, else the connected node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Only this file or folder of the volume
    #[arg(long, value_name = "PATH")]
    pub path: Option<String>,
    /// Restore into a new volume and keep the existing one
    #[arg(long = "as", value_name = "NEW")]
    pub new: Option<String>,
    /// The backup target; all are searched by default
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
}

pub async fn run(args: &BackupArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        BackupCommand::Target(args) => target::run(args, context).await,
        BackupCommand::Run(args) => save(args, context).await,
        BackupCommand::Ls(args) => list(args, context).await,
        BackupCommand::Check(args) => check(args, context).await,
        BackupCommand::Restore(args) => restore(args, context).await,
        BackupCommand::Recover(args) => recover(args, context).await,
    }
}

/// Prints progress notes until the result arrives.
async fn answer<T: DeserializeOwned>(
    mut output: ExecOutput,
    context: &mut Context,
) -> Result<T, Failure> {
    let mut bytes = Vec::new();
    loop {
        match output.reply().await? {
            ExecReply::Output(piece) => bytes.extend_from_slice(&piece),
            ExecReply::Error(note) => {
                let note = String::from_utf8_lossy(&note);
                context.out.note(note.trim_end())?;
            }
            ExecReply::Alive => {}
            ExecReply::Exit(_) => {
                let read = serde_json::from_slice(&bytes);
                return read.map_err(|error| {
                    Failure::Ended(format!("the node's answer cannot be read: {error}"))
                });
            }
        }
    }
}

/// Resolves a name to one volume, or to all volumes that a project's services use.
pub(super) async fn named(
    text: &str,
    known: &BTreeSet<VolumeId>,
    context: &Context,
) -> Result<Vec<VolumeId>, Failure> {
    let exact = context.exact_volume(text)?;
    let name = exact.local_name();
    let says_more = text.contains('/') || context.namespace.is_some();
    if !says_more && !known.iter().any(|volume| volume.local_name() == name) {
        let project = names::namespace(text);
        let own = known.iter().filter(|volume| volume.namespace() == project);
        let own = own.filter(|volume| !volume.is_anonymous()).cloned();
        let own: Vec<VolumeId> = own.collect();
        let volumes = context.client.volumes(&VolumeQuery::default()).await?;
        let is_used = |own: &&VolumeId| {
            let mut used = volumes.iter().filter(|volume| !volume.used_by.is_empty());
            used.any(|volume| volume.volume == **own)
        };
        let used: Vec<VolumeId> = own.iter().filter(is_used).cloned().collect();
        if !own.is_empty() {
            return Ok(if used.is_empty() { own } else { used });
        }
    }
    let found = context.volume_among(text, known.iter())?;
    Ok(vec![found.unwrap_or(exact)])
}

/// The volumes that have backups, whether or not a node still has their data.
async fn saved(context: &Context) -> Result<BTreeSet<VolumeId>, Failure> {
    let list = context.client.backups(&BackupQuery::default()).await?;
    Ok(list
        .backups
        .into_iter()
        .map(|backup| backup.volume)
        .collect())
}

async fn save(args: &RunArgs, context: &mut Context) -> Result<Exit, Failure> {
    let known = context.client.volumes(&VolumeQuery::default()).await?;
    let known = known.into_iter().map(|known| known.volume).collect();
    let is_partial = super::volume::left_out::report(&args.volume, context).await?;
    let mut all = Vec::new();
    for volume in named(&args.volume, &known, context).await? {
        let target = args.to.clone();
        let (_input, output) = context
            .client
            .back_up(&volume, &BackupOrder { target })
            .await?;
        let saved: Backup = answer(output, context).await?;
        if !context.json {
            let Backup {
                id,
                target,
                files,
                bytes,
                added,
                ..
            } = &saved;
            let (bytes, added) = (size(*bytes), size(*added));
            context.out.line(format!(
                "{volume} is in {target} as {id}: {files} files, {bytes}, of which {added} are new there"
            ))?;
        }
        all.push(saved);
    }
    show_json(&all, context)?;
    Ok(if is_partial { Exit::Failed } else { Exit::Ok })
}

/// Prints a single result as an object and several as an array.
pub(super) fn show_json<T: Serialize>(all: &[T], context: &mut Context) -> Result<(), Failure> {
    match all {
        _ if !context.json => {}
        [one] => context.out.json(one)?,
        several => context.out.json(several)?,
    }
    Ok(())
}

async fn list(args: &LsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let query = BackupQuery {
        volume: None,
        target: args.from.clone(),
    };
    let mut list = context.client.backups(&query).await?;
    if let Some(text) = &args.volume {
        let known = list.backups.iter().map(|backup| backup.volume.clone());
        let volumes = named(text, &known.collect(), context).await?;
        list.backups
            .retain(|backup| volumes.contains(&backup.volume));
    }
    if let Some(namespace) = &context.namespace {
        list.backups
            .retain(|backup| backup.volume.namespace() == namespace);
    }
    for fault in &list.faults {
        context.out.note(format!("warning: {fault}"))?;
    }
    let exit = match list.faults.is_empty() {
        true => Exit::Ok,
        false => Exit::Unreachable,
    };
    if context.json {
        context.out.json(&list.backups)?;
        return Ok(exit);
    }
    let mut table = Table::new([
        "ID", "VOLUME", "TIME", "AGE", "FILES", "SIZE", "NEW", "TARGET",
    ]);
    for backup in &list.backups {
        table.row([
            Cell::from(&backup.id),
            Cell::from(backup.volume.to_string()),
            Cell::from(timestamp(backup.at)),
            Cell::from(context.out.age(backup.at)),
            Cell::from(backup.files.to_string()),
            Cell::from(size(backup.bytes)),
            Cell::from(size(backup.added)),
            Cell::from(&backup.target),
        ]);
    }
    context.out.table(&table)?;
    Ok(exit)
}

/// The targets that these names of targets or volumes stand for; all of them if there is no name.
async fn targets_of(texts: &[String], context: &Context) -> Result<BTreeSet<String>, Failure> {
    let all = context.client.backup_targets().await?;
    let all: BTreeSet<String> = all.into_iter().map(|target| target.name).collect();
    let (mut names, others): (BTreeSet<String>, _) =
        texts.iter().cloned().partition(|text| all.contains(text));
    for text in &others {
        let backups = context
            .client
            .backups(&BackupQuery::default())
            .await?
            .backups;
        let saved = backups.iter().map(|backup| backup.volume.clone()).collect();
        let volumes = named(text, &saved, context).await?;
        let mut own = backups
            .into_iter()
            .filter(|backup| volumes.contains(&backup.volume))
            .peekable();
        if own.peek().is_none() {
            return Err(Failure::usage(format!(
                "'{text}' is neither a backup target nor a volume with a backup"
            )));
        }
        names.extend(own.map(|backup| backup.target));
    }
    Ok(if texts.is_empty() { all } else { names })
}

async fn check(args: &CheckArgs, context: &mut Context) -> Result<Exit, Failure> {
    let names = targets_of(&args.targets, context).await?;
    let mut results = Vec::new();
    for name in &names {
        let check = BackupCheck {
            all: args.read_data,
        };
        let (_input, output) = context.client.check_backup_target(name, &check).await?;
        let checked: BackupChecked = answer(output, context).await?;
        if !context.json {
            match checked.faults.is_empty() {
                true => context.out.line(format!("{name} has no errors"))?,
                false => context.out.line(format!("{name} is damaged:"))?,
            }
            for fault in &checked.faults {
                context.out.line(format!("  {fault}"))?;
            }
        }
        results.push(checked);
    }
    if context.json {
        context.out.json(&results)?;
    }
    let damaged = results.iter().any(|checked| !checked.faults.is_empty());
    Ok(if damaged { Exit::Failed } else { Exit::Ok })
}

/// Whether the text is a backup id as `dunlin backup ls` and `restic` show it.
fn is_id(text: &str) -> bool {
    matches!(text.len(), 8 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

async fn restore(args: &RestoreArgs, context: &mut Context) -> Result<Exit, Failure> {
    let volumes = named(&args.volume, &saved(context).await?, context).await?;
    let (id, at) = match &args.at {
        Some(text) if is_id(text) => (Some(text.to_lowercase()), None),
        Some(text) => {
            let since: Since = words::since(text).map_err(|error| {
                Failure::usage(format!(
                    "--at {text}: {error}; `dunlin backup ls` shows ids of 8 digits"
                ))
            })?;
            (None, Some(since.instant(context.out.now())))
        }
        None => (None, None),
    };
    let is_of_one = id.is_some() || args.path.is_some() || args.new.is_some();
    if is_of_one && volumes.len() > 1 {
        let names: Vec<String> = volumes.iter().map(ToString::to_string).collect();
        let text = format!(
            "name one of the volumes of {}: {}",
            args.volume,
            names.join(", ")
        );
        return Err(Failure::usage(text));
    }
    let mut all = Vec::new();
    for volume in volumes {
        // The new volume belongs to the same project unless its name says otherwise.
        let to = args.new.as_ref().map(|name| match name.contains('/') {
            true => name.clone(),
            false => format!("{}/{name}", volume.namespace()),
        });
        let order = RestoreOrder {
            target: args.from.clone(),
            id: id.clone(),
            at,
            node: args.node.clone(),
            path: args.path.clone(),
            to,
        };
        let (_input, output) = context.client.restore(&volume, &order).await?;
        let restored: RestoredVolume = answer(output, context).await?;
        if !context.json {
            report(&restored, context)?;
        }
        all.push(restored);
    }
    show_json(&all, context)?;
    Ok(Exit::Ok)
}

fn report(restored: &RestoredVolume, context: &mut Context) -> Result<(), Failure> {
    let RestoredVolume {
        volume,
        node_name,
        backup,
        files,
        bytes,
        before,
        kept,
    } = restored;
    let (time, bytes) = (timestamp(backup.at), size(*bytes));
    let text = format!(
        "{volume} on {node_name} is restored to its state at {time}: {files} files, {bytes}"
    );
    context.out.line(text)?;
    if let Some(before) = before {
        let text = format!(
            "the previous data is saved as backup {} in {}",
            before.id, before.target
        );
        context.out.note(text)?;
    }
    if *kept {
        let text = format!(
            "the previous data is kept for a day: `dunlin rollback {volume}` brings it back"
        );
        context.out.note(text)?;
    }
    Ok(())
}

async fn recover(args: &RecoverArgs, context: &mut Context) -> Result<Exit, Failure> {
    let target = match &args.target {
        Some(target) => target.clone(),
        None => {
            let targets = context.client.backup_targets().await?;
            let names: Vec<String> = targets.into_iter().map(|target| target.name).collect();
            match &names[..] {
                [only] => only.clone(),
                [] => {
                    let text = "there is no backup target; `dunlin backup target add` adds the one of the lost cluster";
                    return Err(Failure::usage(text));
                }
                several => {
                    let text = format!("name one of the backup targets: {}", several.join(", "));
                    return Err(Failure::usage(text));
                }
            }
        }
    };
    let (_input, output) = context.client.recover(&target).await?;
    let recovered: Recovered = answer(output, context).await?;
    if context.json {
        context.out.json(&recovered)?;
        return Ok(Exit::Ok);
    }
    for restored in &recovered.volumes {
        let (volume, at) = (&restored.volume, timestamp(restored.backup.at));
        context
            .out
            .line(format!("volume {volume} is restored to its state at {at}"))?;
    }
    for service in &recovered.services {
        let service = context.display(service);
        context.out.line(format!("service {service} is deployed"))?;
    }
    if recovered.services.is_empty() && recovered.volumes.is_empty() {
        context
            .out
            .line("everything in the backup is here already")?;
    }
    Ok(Exit::Ok)
}
