//! `dunlin backup`

mod answers;
mod recover;
pub(super) mod recovery_file;
mod remove;
mod restore;
mod schedule;
pub(super) mod target;
mod verify;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::client::ExecOutput;
use dunlin_api::{
    Backup, BackupCheck, BackupChecked, BackupOrder, BackupQuery, Coverage, CoverageQuery,
    ErrorBody, ErrorCode, Exit, NodeState, ServiceQuery, Volume, VolumeCopy, VolumeQuery, WithSet,
};
use dunlin_state::model::{DataOperation, INSTANCE_MARK, VolumeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) use self::answers::{answer, each_answer};
use super::volume::coverage;
use crate::context::{Context, names};
use crate::failure::Failure;
use crate::output::{Cell, Table, counted, size, timestamp};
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
    /// Back up a volume and the others of its project now, while they run
    Run(RunArgs),
    /// Back up all volumes that have no schedule of their own
    Schedule(schedule::ScheduleArgs),
    /// List backups
    Ls(LsArgs),
    /// Check that all backups can be restored
    Check(CheckArgs),
    /// Restore a volume with its set, all volumes of a project, or a file or folder
    Restore(restore::RestoreArgs),
    /// Restore a backup into scratch space, and run a command on it in the service's image
    Verify(verify::VerifyArgs),
    /// Delete backups for good, each with the other volumes of its set
    Rm(remove::RmArgs),
    /// Recover a lost cluster from its backups: secrets, configs, volumes and services
    Recover(recover::RecoverArgs),
}

/// Arguments of `dunlin backup run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The volume, or a project for all of its volumes
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The backup target; by default that of the volume's schedule, or the one that was added first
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

pub async fn run(args: &BackupArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        BackupCommand::Target(args) => target::run(args, context).await,
        BackupCommand::Run(args) => save(args, context).await,
        BackupCommand::Schedule(args) => schedule::run(args, context).await,
        BackupCommand::Ls(args) => list(args, context).await,
        BackupCommand::Check(args) => check(args, context).await,
        BackupCommand::Restore(args) => restore::run(args, context).await,
        BackupCommand::Verify(args) => verify::run(args, context).await,
        BackupCommand::Rm(args) => remove::run(args, context).await,
        BackupCommand::Recover(args) => recover::run(args, context).await,
    }
}

/// Resolves a name to one of the `known` volumes, or to those of a project.
pub(super) async fn named(
    text: &str,
    operation: DataOperation,
    known: &BTreeSet<VolumeId>,
    context: &Context,
) -> Result<Coverage, Failure> {
    context.exact_volume(text)?;
    let mut found = Coverage::default();
    if let Some(project) = coverage::project(text, known, context) {
        let query = CoverageQuery {
            operation,
            namespace: Some(project),
        };
        found = context.client.coverage(&query).await?;
        let has_sites = known.iter().any(|volume| is_at_site(volume, text));
        if !found.volumes.is_empty() || has_sites && found.is_partial {
            return Ok(found);
        }
        if let Some(volume) = known.iter().find(|volume| is_at_site(volume, text)) {
            return Err(Failure::usage(format!(
                "each site of '{text}' has data of its own; name one, such as {}",
                volume.namespace()
            )));
        }
    }
    found.volumes.push(single(text, known, context).await?);
    Ok(found)
}

async fn single(
    text: &str,
    known: &BTreeSet<VolumeId>,
    context: &Context,
) -> Result<VolumeId, Failure> {
    let (exact, says_more) = (
        context.exact_volume(text)?,
        text.contains('/') || context.namespace.is_some(),
    );
    // After a change of the home, an earlier folder has backups and the same end of its path.
    if known.iter().any(|volume| volume.kind().is_host_volume()) {
        let mut present = context
            .client
            .volumes(&VolumeQuery::default())
            .await?
            .into_iter();
        if let Some(found) = present.find(|one| one.name == Some(exact.to_string())) {
            return Ok(found.volume);
        }
    }
    if let Some(found) = context.volume_among(text, known.iter())? {
        return context.own_instead_of(found, text).await;
    }
    // The daemon says why it refuses the volume of a driver.
    let list = context.client.volume_list(&VolumeQuery::default()).await?;
    let mut driven = list.driven.iter().map(|one| &one.volume);
    let found = context.volume_among(text, driven.clone())?;
    let project = names::namespace(text);
    let found = found.or_else(|| {
        driven
            .find(|one| !says_more && one.namespace() == project)
            .cloned()
    });
    if found.is_none() && !says_more && text.contains(INSTANCE_MARK) {
        let message = format!("'{text}' has no volumes or backups that you may see");
        return Err(Failure::usage(message));
    }
    match found {
        Some(found) => Ok(found),
        // The daemon then says that this volume has no backup, not that it is unknown.
        None => context.volume(text).await,
    }
}

/// Resolves a name among the volumes that have backups. In a project, an id selects the backups of that moment.
async fn saved(
    text: &str,
    operation: DataOperation,
    id: Option<&str>,
    context: &mut Context,
) -> Result<Vec<(VolumeId, Option<String>)>, Failure> {
    let list = context.client.backups(&BackupQuery::default()).await?;
    for text in &list.skipped {
        context.out.note(format!("warning: {text}"))?;
    }
    let known = list
        .backups
        .iter()
        .map(|backup| backup.volume.clone())
        .collect();
    let volumes = named(text, operation, &known, context).await?.volumes;
    let own = list
        .backups
        .iter()
        .filter(|backup| volumes.contains(&backup.volume));
    let Some(first) = own
        .clone()
        .find(|backup| id.is_some_and(|id| id.starts_with(&backup.id)))
    else {
        return Ok(volumes
            .into_iter()
            .map(|volume| (volume, id.map(str::to_owned)))
            .collect());
    };
    let others = own.filter(|other| {
        first.project.contains(&other.volume)
            && (other.at, &other.target) == (first.at, &first.target)
    });
    let others = others.map(|other| (other.volume.clone(), Some(other.full_id.clone())));
    Ok([(first.volume.clone(), id.map(str::to_owned))]
        .into_iter()
        .chain(others)
        .collect())
}

/// The results for all volumes of a set.
async fn set<T: DeserializeOwned>(
    output: ExecOutput,
    context: &mut Context,
) -> Result<Vec<T>, Failure> {
    let WithSet { named, mut others } = answer(output, context).await?;
    others.insert(0, named);
    Ok(others)
}

async fn save(args: &RunArgs, context: &mut Context) -> Result<Exit, Failure> {
    let known = context.client.volumes(&VolumeQuery::default()).await?;
    let own = own_copies(&known, context).await?;
    let names = known.iter().map(|one| one.volume.clone()).collect();
    let Coverage {
        volumes,
        notes,
        mut is_partial,
    } = named(&args.volume, DataOperation::Backup, &names, context).await?;
    notes.iter().try_for_each(|note| context.out.note(note))?;
    if !volumes.is_empty() {
        check_project(&args.volume, &volumes, &names, context).await?;
    }
    context.warn_of_copies(&volumes).await?;
    let mut all = Vec::<Backup>::new();
    // Each node of a global service saves its own data.
    let places = volumes.iter().flat_map(|volume| {
        let copies = Vec::from_iter(
            own.iter()
                .filter(|(of, _)| of == volume)
                .map(|(_, copy)| (volume, Some(copy))),
        );
        if copies.is_empty() {
            vec![(volume, None)]
        } else {
            copies
        }
    });
    for (volume, copy) in Vec::from_iter(places) {
        if all.iter().any(|saved| {
            saved.volume == *volume
                && copy.is_none_or(|copy| saved.node.as_ref() == Some(&copy.node_name))
        }) {
            continue;
        }
        if let Some(copy) = copy.filter(|copy| !copy.reachable) {
            context.out.note(format!(
                "{volume} of {} is not saved: that node does not answer",
                copy.node_name
            ))?;
            is_partial = true;
            continue;
        }
        let order = BackupOrder {
            target: args.to.clone(),
            whole: volumes.len() > 1,
            node: copy.map(|copy| copy.node.to_string()),
        };
        let (_input, output) = context.client.back_up(volume, &order).await?;
        for saved in set::<Backup>(output, context).await? {
            if !context.json {
                context.out.line(describe_saved(&saved, &known))?;
            }
            all.push(saved);
        }
    }
    show_set(all, volumes.len(), context)?;
    Ok(if is_partial { Exit::Failed } else { Exit::Ok })
}

/// The daemon would answer for a volume of that name in another namespace.
async fn check_project(
    text: &str,
    chosen: &[VolumeId],
    known: &BTreeSet<VolumeId>,
    context: &Context,
) -> Result<(), Failure> {
    let project = names::namespace(text);
    if text.contains('/')
        || chosen
            .iter()
            .any(|one| known.contains(one) || one.namespace() == project)
    {
        return Ok(());
    }
    if context
        .client
        .services(&ServiceQuery::within(Some(project)))
        .await?
        .is_empty()
    {
        return Ok(());
    }
    let body = ErrorBody::new(
        ErrorCode::NoSuchItem,
        format!("the project '{text}' has no volumes with data"),
    );
    Err(ClientError::Answered(body).into())
}

/// The data that the members have of global services. That of former members stays listed, and is left out.
async fn own_copies(
    known: &[Volume],
    context: &Context,
) -> Result<Vec<(VolumeId, VolumeCopy)>, Failure> {
    let all = known.iter().flat_map(|known| {
        known
            .copies
            .iter()
            .map(|copy| (known.volume.clone(), copy.clone()))
    });
    let mut own = Vec::from_iter(all.filter(|(_, copy)| copy.own));
    if own.iter().any(|(_, copy)| !copy.reachable) {
        let members = context.client.nodes().await?;
        own.retain(|(_, copy)| {
            members
                .iter()
                .any(|node| node.id == copy.node && node.state != NodeState::Left)
        });
    }
    Ok(own)
}

fn is_at_site(volume: &VolumeId, project: &str) -> bool {
    volume
        .namespace()
        .split_once(INSTANCE_MARK)
        .is_some_and(|(template, _)| template == names::namespace(project))
}

fn describe_saved(saved: &Backup, known: &[Volume]) -> String {
    let Backup {
        volume,
        id,
        target,
        files,
        ..
    } = saved;
    let volume = Volume::shown_among(volume, known);
    let files = counted(*files, "file");
    let (bytes, added) = (size(saved.bytes), size(saved.added));
    let whose = saved
        .node
        .as_ref()
        .map(|node| format!(" of {node}"))
        .unwrap_or_default();
    format!(
        "{volume}{whose} is in {target} as {id}: {files}, {bytes}, of which {added} are new there"
    )
}

/// Like [`show_json`], but the result for one named volume stays an object.
fn show_set<T: Serialize>(
    mut all: Vec<T>,
    named: usize,
    context: &mut Context,
) -> Result<(), Failure> {
    match named {
        1 => show_json(
            &[WithSet {
                named: all.remove(0),
                others: all,
            }],
            context,
        ),
        _ => show_json(&all, context),
    }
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
        let volumes = named(text, DataOperation::Restore, &known.collect(), context)
            .await?
            .volumes;
        list.backups
            .retain(|backup| volumes.contains(&backup.volume));
    }
    if let Some(namespace) = &context.namespace {
        list.backups
            .retain(|backup| backup.volume.namespace() == namespace);
    }
    for fault in list.faults.iter().chain(&list.skipped) {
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
        "ID", "VOLUME", "TIME", "AGE", "FILES", "SIZE", "NEW", "TARGET", "NOTE",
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
            Cell::from(
                Vec::from_iter(
                    backup
                        .node
                        .iter()
                        .map(|node| format!("data of {node}"))
                        .chain([remarks(backup)])
                        .filter(|text| !text.is_empty()),
                )
                .join("; "),
            ),
        ]);
    }
    context.out.table(&table)?;
    remove::advise(&list.backups, context)?;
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
        let volumes = named(text, DataOperation::Verify, &saved, context)
            .await?
            .volumes;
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

/// Reads `--at` as an id or as a time.
fn moment(at: Option<&str>, context: &Context) -> Result<(Option<String>, Option<u64>), Failure> {
    let Some(text) = at.filter(|text| !is_id(text)) else {
        return Ok((at.map(str::to_lowercase), None));
    };
    let since = words::since(text).map_err(|error| {
        Failure::usage(format!(
            "--at {text}: {error}; `dunlin backup ls` shows ids of 8 digits"
        ))
    })?;
    // restic lists times without their fraction.
    let rest = if matches!(since, Since::At(_)) && !text.contains('.') {
        999
    } else {
        0
    };
    Ok((
        None,
        Some(since.instant(context.out.now()).saturating_add(rest)),
    ))
}

fn remarks(backup: &Backup) -> String {
    let is_sound = backup.verified.as_ref().map(|last| last.fault.is_none());
    let all = [
        (backup.foreign, "other cluster"),
        (backup.cluster.is_none(), "unknown origin"),
        (backup.incomplete, "incomplete set"),
        (backup.removed, "volume removed"),
        (backup.safety, "before a restore"),
        (!backup.before_update.is_empty(), "before an update"),
        (is_sound == Some(true), "verified"),
        (is_sound == Some(false), "verification failed"),
    ];
    Vec::from_iter(
        all.into_iter()
            .filter_map(|(applies, text)| applies.then_some(text)),
    )
    .join(", ")
}
