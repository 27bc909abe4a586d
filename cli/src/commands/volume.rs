//! `dunlin volume`

mod backup;
pub(super) mod coverage;
pub(super) mod history;
mod older;
mod project;
mod promote;
mod protect;
mod prune;
mod relocate;
pub(super) mod standby;

use std::io::{IsTerminal as _, stdin, stdout};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use dunlin_api::client::{ExecInput, ExecOutput, ExecReply};
use dunlin_api::{
    ExecFrame, Exit, PING_EVERY, Volume, VolumeCopy, VolumeCreated, VolumeQuery, VolumeStandby,
    VolumeTarget,
};
use dunlin_files::archive::project::{HEADER, manifest_length};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};
use crate::progress::WaitArgs;

use backup::Backup;
pub use promote::PromoteArgs;
pub use relocate::MoveArgs;

/// Bytes of an archive in one frame.
const PIECE: usize = 32 * 1024;

/// Arguments of `dunlin volume`.
#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: VolumeCommand,
}

/// Subcommands for volumes.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes and the nodes that have their data
    Ls,
    /// Show a volume, the services that use it and the nodes that have its data
    Inspect(VolumeName),
    /// List every copy of a volume: active and older data, standby copies, removed data and backups
    History(VolumeName),
    /// Create an empty volume on a node, unless it exists
    Create(CreateArgs),
    /// Delete the data of a volume that no service uses
    Rm(RmArgs),
    /// Delete volumes that no service uses
    Prune(prune::PruneArgs),
    /// Write the data of a volume, or of a whole project at one moment, as a tar archive
    Export(ExportArgs),
    /// Fill a volume, or the volumes of a project, from a tar archive
    Import(ImportArgs),
    /// Give a project the data that another project has now
    Copy(project::CopyArgs),
    /// Move a volume to another node, with the services that use it
    Move(MoveArgs),
    /// Continue with a standby copy of a volume after its node is lost
    Promote(PromoteArgs),
    /// Give existing projects the standby copy and the nightly backups that new ones get
    Protect(protect::ProtectArgs),
}

/// A volume's name.
#[derive(Debug, Args)]
pub struct VolumeName {
    /// The volume, with @SERVICE.SLOT for a replica's own volume
    #[arg(value_name = "VOLUME")]
    pub volume: String,
}

/// Arguments of `dunlin volume create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The volume
    #[command(flatten)]
    pub name: VolumeName,
    /// The node to create it on; by default one that can run its services, preferably the connected node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Create an empty volume; existing data is no longer used
    #[arg(short, long)]
    pub force: bool,
}

/// Arguments of `dunlin volume rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// Only the copy on this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Free the space at once; otherwise the data is kept for a day, and `dunlin rollback VOLUME` brings it back
    #[arg(long)]
    pub now: bool,
    /// Remove only the older copies that failovers have left; a project's name means those of all its volumes
    #[arg(long)]
    pub older: bool,
    /// The volumes
    #[arg(value_name = "VOLUME", required = true)]
    pub volumes: Vec<String>,
}

/// Arguments of `dunlin volume export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The volume, or a project for all of its volumes
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The name means a project, even if a volume has it too
    #[arg(long, conflicts_with_all = ["node", "at"])]
    pub project: bool,
    /// Export the copy on this node instead of the current one
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Export the older copy that was set aside and has this id in `dunlin volume ls`
    #[arg(long, value_name = "ID", conflicts_with = "node")]
    pub at: Option<String>,
    /// Write to this file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// Arguments of `dunlin volume import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The volume, or a project if the archive is that of a project
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The node that gets the data; by default the node that has the volume, else the connected node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Replace existing data with the archive
    #[arg(short, long)]
    pub force: bool,
    /// Read from this file instead of standard input
    #[arg(short, long, value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// For a project, whose services are restarted
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub async fn run(args: &VolumeArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        VolumeCommand::Ls => list(context).await,
        VolumeCommand::Inspect(args) => inspect(args, context).await,
        VolumeCommand::History(args) => history::run(args, context).await,
        VolumeCommand::Create(args) => create(args, context).await,
        VolumeCommand::Rm(args) => remove(args, context).await,
        VolumeCommand::Prune(args) => prune::run(args, context).await,
        VolumeCommand::Export(args) => export(args, context).await,
        VolumeCommand::Import(args) => import(args, context).await,
        VolumeCommand::Copy(args) => project::copy(args, context).await,
        VolumeCommand::Move(args) => relocate::run(args, context).await,
        VolumeCommand::Protect(args) => protect::run(args, context).await,
        VolumeCommand::Promote(args) => promote::run(args, context).await,
    }
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let namespace = context.namespace.clone();
    let query = VolumeQuery { namespace };
    let dunlin_api::VolumeList { volumes, driven } = context.client.volume_list(&query).await?;
    if context.json {
        context.out.json(&volumes)?;
        return Ok(Exit::Ok);
    }
    let mut services = Vec::new();
    if volumes.iter().any(|one| one.volume.replica().is_some()) {
        services = context
            .client
            .services(&dunlin_api::ServiceQuery::default())
            .await?;
    }
    let mut table = Table::new([
        "VOLUME", "NODE", "SINCE", "BACKUP", "USED BY", "STATE", "NAME", "PAUSE",
    ])
    .prose(&["STATE"])
    .optional(&["BACKUP"]);
    for volume in &volumes {
        for copy in &volume.copies {
            table.row([
                Cell::from(volume.volume.to_string()),
                Cell::from(&copy.node_name),
                Cell::from(context.out.age(copy.since)),
                Cell::from(
                    copy.backed_up
                        .map_or_else(String::new, |at| context.out.age(at)),
                ),
                Cell::from(users(volume)),
                match is_beyond_scale(volume, &services) && copy.counts && copy.reachable {
                    true => Cell::toned("kept, its replica is scaled down", Tone::Dim),
                    false => state(volume, copy),
                },
                Cell::from(volume.name.clone().unwrap_or_default()),
                Cell::from(pause(volume).filter(|_| copy.counts).unwrap_or_default()),
            ]);
        }
        let text = |one| format!("standby copy, {}", age_of(one, context));
        let standbys = volume.standbys.iter().map(|s| (&s.node_name, text(s)));
        let aside = volume.aside.iter();
        for (node, state) in standbys.chain(aside.map(|one| (&one.node_name, older::state(one)))) {
            table.row(unused_row(volume, node, state));
        }
    }
    for one in &driven {
        let users = Vec::from_iter(one.used_by.iter().map(ToString::to_string));
        table.row([
            Cell::from(one.volume.to_string()),
            Cell::from("-"),
            Cell::from("-"),
            Cell::from(""),
            Cell::from(users.join(" ")),
            Cell::from(format!("a driver ({}) has the data", one.driver)),
            Cell::from(""),
            Cell::from(""),
        ]);
    }
    if volumes.iter().all(|one| pause(one).is_none()) {
        table = table.without("PAUSE");
    }
    if volumes.iter().all(|one| one.name.is_none()) {
        table = table.without("NAME");
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

fn pause(volume: &Volume) -> Option<String> {
    volume.protection.as_ref()?.pause()
}

fn age_of(standby: &VolumeStandby, context: &Context) -> String {
    let age = context.out.age(standby.at);
    match standby.reachable {
        true => format!("{age} old"),
        false => format!("{age} old; its node does not answer"),
    }
}

fn unused_row(volume: &Volume, node: &str, state: String) -> [Cell; 8] {
    [
        Cell::from(volume.volume.to_string()),
        Cell::from(node),
        Cell::from(""),
        Cell::from(""),
        Cell::from(""),
        Cell::toned(state, Tone::Dim),
        Cell::from(""),
        Cell::from(""),
    ]
}

fn users(volume: &Volume) -> String {
    let users: Vec<String> = volume.used_by.iter().map(ToString::to_string).collect();
    users.join(" ")
}

/// Whether the volume belongs to a replica that its service does not have at present, and no other service uses it.
fn is_beyond_scale(volume: &Volume, services: &[dunlin_api::ServiceSummary]) -> bool {
    let (Some((name, slot)), [user]) = (volume.volume.replica(), &volume.used_by[..]) else {
        return false;
    };
    let owner = services
        .iter()
        .find(|one| one.service == *user && user.name() == name);
    owner.is_some_and(|owner| {
        owner.running
            && !owner.job
            && owner.mode == dunlin_state::model::Mode::Replicated
            && owner.wanted <= slot
    })
}

fn state(volume: &Volume, copy: &VolumeCopy) -> Cell {
    match (copy.counts || copy.own, copy.reachable) {
        (true, true) if copy.used && volume.used_by.is_empty() => Cell::toned("kept", Tone::Dim),
        (true, false) => Cell::toned("its node does not answer", Tone::Bad),
        (true, true) if !copy.used => Cell::from("reserved"),
        (true, true) => Cell::toned("in use", Tone::Good),
        (false, _) if copy.moved => Cell::toned("left by a move, not used", Tone::Dim),
        (false, _) => Cell::toned("an older copy, not used", Tone::Dim),
    }
}

async fn inspect(args: &VolumeName, context: &mut Context) -> Result<Exit, Failure> {
    let id = context.volume(&args.volume).await?;
    let found = context.client.volume(&id).await?;
    if context.json {
        context.out.json(&found)?;
        return Ok(Exit::Ok);
    }
    context.out.line(format!("Volume:   {}", found.volume))?;
    let users = users(&found);
    let users = if users.is_empty() {
        "no service"
    } else {
        &users
    };
    context.out.line(format!("Used by:  {users}"))?;
    for copy in &found.copies {
        let age = context.out.age(copy.since);
        let what = match (copy.counts || copy.own, copy.reachable) {
            (true, true) => "the current copy",
            (true, false) => "the current copy; the node does not answer",
            (false, _) if copy.moved => "left by a move, not used",
            (false, _) => "an older copy, not used",
        };
        let text = format!("Data on:  {} since {age}, {what}", copy.node_name);
        context.out.line(text)?;
    }
    for aside in &found.aside {
        let text = format!("Data on:  {}, {}", aside.node_name, older::state(aside));
        context.out.line(text)?;
    }
    for standby in &found.standbys {
        let text = format!(
            "Copy on:  {}, {}",
            standby.node_name,
            age_of(standby, context)
        );
        context.out.line(text)?;
    }
    if let Some(pause) = pause(&found) {
        context.out.line(format!("Pause:    {pause}"))?;
    }
    if let Some(protection) = &found.protection {
        context
            .line_of_data(format!("At risk:  {}", protection.loss))
            .await?;
        for lapse in &protection.lapses {
            context.out.line(format!("Warning:  {lapse}"))?;
        }
    }
    Ok(Exit::Ok)
}

async fn create(args: &CreateArgs, context: &mut Context) -> Result<Exit, Failure> {
    let id = context.volume(&args.name.volume).await?;
    let target = VolumeTarget {
        node: args.node.clone(),
        force: args.force,
        ..VolumeTarget::default()
    };
    let made = context.client.create_volume(&id, &target).await?;
    if context.json {
        context.out.json(&made)?;
        return Ok(Exit::Ok);
    }
    let VolumeCreated {
        volume, node_name, ..
    } = &made;
    let text = match made.created {
        true => format!("{volume} created on {node_name}"),
        false => format!("{volume} is on {node_name}"),
    };
    context.line_of_data(text).await?;
    if !made.superseded.is_empty() {
        let nodes = made.superseded.join(", ");
        let text = format!("the data of {volume} on {nodes} is no longer used");
        context.note_of_data(text).await?;
    }
    Ok(Exit::Ok)
}

async fn remove(args: &RmArgs, context: &mut Context) -> Result<Exit, Failure> {
    let mut exit = Exit::Ok;
    let mut removals = Vec::new();
    let what = if args.older { "older copy of " } else { "" };
    let mut meant = Vec::new();
    for text in &args.volumes {
        match args.older {
            true => meant.extend(older::find(text, args.node.as_deref(), context).await?),
            false => meant.push((context.volume(text).await?, args.node.clone())),
        }
    }
    for (id, node) in meant {
        let target = VolumeTarget {
            node,
            now: args.now,
            older: args.older,
            ..VolumeTarget::default()
        };
        let removal = context.client.remove_volume(&id, &target).await?;
        if !context.json {
            if !removal.removed.is_empty() {
                let nodes = removal.removed.join(", ");
                context
                    .line_of_data(format!("{what}{id} removed from {nodes}"))
                    .await?;
                if !args.now {
                    let text = format!("`dunlin rollback {id}` brings it back within a day");
                    context.note_of_data(text).await?;
                }
            }
            if !removal.unreachable.is_empty() {
                let nodes = removal.unreachable.join(", ");
                let text = format!("{id} is still on {nodes}, which cannot be reached");
                context.note_of_data(text).await?;
            }
        }
        if !removal.unreachable.is_empty() {
            exit = Exit::Unreachable;
        }
        removals.push(removal);
    }
    if context.json {
        context.out.json(&removals)?;
    }
    Ok(exit)
}

async fn export(args: &ExportArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.output.is_none() && stdout().is_terminal() {
        return Err(Failure::Usage {
            message: "cannot write an archive to a terminal".to_owned(),
            hint: Some("name a file with -o, or redirect the output".to_owned()),
        });
    }
    // The request stream must stay open: closing it ends the response.
    if let Some(project) = project::exported(args, context).await? {
        let (_input, output) = context.client.export_data(&project).await?;
        return save(output, &format!("the data of {project}"), args, context).await;
    }
    let id = context.volume(&args.volume).await?;
    context.warn_of_copies(std::slice::from_ref(&id)).await?;
    if let Some(at) = &args.at {
        older::check_id(&id, at, context).await?;
    }
    let target = VolumeTarget {
        node: args.node.clone(),
        copy: args.at.clone(),
        ..VolumeTarget::default()
    };
    let (_input, output) = context.client.export_volume(&id, &target).await?;
    save(output, &id.to_string(), args, context).await
}

async fn save(
    output: ExecOutput,
    what: &str,
    args: &ExportArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let Some(path) = &args.output else {
        return receive(output, &mut tokio::io::stdout(), context).await;
    };
    receive_file(output, path, context).await?;
    context
        .note_of_data(format!("{what} is in {}", path.display()))
        .await?;
    Ok(Exit::Ok)
}

/// The file appears only when it is complete.
pub(super) async fn receive_file(
    output: ExecOutput,
    path: &Path,
    context: &mut Context,
) -> Result<(), Failure> {
    let (backup, file) = Backup::create(path).map_err(|e| with(path, e))?;
    let mut file = File::from_std(file);
    receive(output, &mut file, context).await?;
    backup
        .keep(&file.into_std().await)
        .map_err(|e| with(path, e))
}

pub(super) fn with(path: &Path, source: std::io::Error) -> Failure {
    Failure::System {
        message: format!("cannot use {}", path.display()),
        source,
    }
}

async fn receive(
    mut output: ExecOutput,
    to: &mut (impl AsyncWrite + Unpin),
    context: &mut Context,
) -> Result<Exit, Failure> {
    // A closed pipe is an error here too: a partial archive is no success.
    let cut = |source| Failure::System {
        message: "the archive is incomplete".to_owned(),
        source,
    };
    loop {
        match output.reply().await? {
            ExecReply::Output(bytes) => to.write_all(&bytes).await.map_err(cut)?,
            ExecReply::Error(note) => {
                let note = String::from_utf8_lossy(&note);
                context.note_of_data(note.trim_end()).await?;
            }
            ExecReply::Alive => {}
            ExecReply::Exit(_) => {
                to.flush().await.map_err(cut)?;
                return Ok(Exit::Ok);
            }
        }
    }
}

async fn import(args: &ImportArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.input.is_none() && stdin().is_terminal() {
        return Err(Failure::Usage {
            message: "cannot read an archive from a terminal".to_owned(),
            hint: Some("name a file with -i, or pass one through standard input".to_owned()),
        });
    }
    let mut source: Box<dyn AsyncRead + Unpin> = match &args.input {
        Some(path) => Box::new(File::open(path).await.map_err(|e| with(path, e))?),
        None => Box::new(tokio::io::stdin()),
    };
    let mut start = Vec::new();
    let mut header = (&mut source).take(HEADER as u64);
    header.read_to_end(&mut start).await?;
    let mut archive = start.as_slice().chain(source);
    if manifest_length(&start).is_some() {
        return project::import(args, &mut archive, context).await;
    }
    let id = context.volume(&args.volume).await?;
    let target = VolumeTarget {
        node: args.node.clone(),
        force: args.force,
        ..VolumeTarget::default()
    };
    let (mut input, output) = context.client.import_volume(&id, &target).await?;
    let mut sink = tokio::io::sink();
    while_sending(
        &mut archive,
        &mut input,
        receive(output, &mut sink, context),
    )
    .await?;
    context.line_of_data(format!("{id} imported")).await?;
    if args.force {
        let text = format!(
            "any earlier data is replaced as a whole; `dunlin rollback {id}` brings that back within a day"
        );
        context.note_of_data(text).await?;
    }
    Ok(Exit::Ok)
}

/// Sends the archive while it waits for the node's result.
pub(super) async fn feed(
    file: Option<&mut File>,
    input: &mut ExecInput,
    output: ExecOutput,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let mut sink = tokio::io::sink();
    let ending = receive(output, &mut sink, context);
    match file {
        Some(file) => while_sending(file, input, ending).await,
        None => while_sending(&mut tokio::io::stdin(), input, ending).await,
    }
}

async fn while_sending<T>(
    archive: &mut (impl AsyncRead + Unpin),
    input: &mut ExecInput,
    ending: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut ending = std::pin::pin!(ending);
    tokio::select! {
        // The response ends first only on failure.
        ended = &mut ending => ended,
        sent = send(archive, input) => {
            sent?;
            ending.await
        }
    }
}

/// Sends an archive, and pings while no data is available.
async fn send(from: &mut (impl AsyncRead + Unpin), to: &mut ExecInput) -> Result<(), Failure> {
    let mut buffer = vec![0; PIECE];
    loop {
        let frame = match timeout(PING_EVERY, from.read(&mut buffer)).await {
            Ok(Ok(0)) => ExecFrame::InputEnd,
            Ok(Ok(count)) => ExecFrame::Input(Bytes::copy_from_slice(&buffer[..count])),
            Ok(Err(error)) => return Err(error.into()),
            Err(_elapsed) => ExecFrame::Ping,
        };
        let last = matches!(frame, ExecFrame::InputEnd);
        // If the node has stopped reading, its response says why.
        if !to.send(&frame).await || last {
            return Ok(());
        }
    }
}
