//! `dunlin upgrade`

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use dunlin_api::{Exit, NodeUpgrade, Upgrade, UpgradeFile, UpgradePhase as Phase, UpgradeStatus};
use dunlin_state::model::previous_release::{UPGRADE_FIRST, is_too_old};

use super::user::{millis, report};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};
use crate::words;

const ASK_EVERY: Duration = Duration::from_millis(300);
const UPLOAD: Duration = Duration::from_secs(3_600);

/// Arguments of `dunlin upgrade`.
#[derive(Debug, Args)]
#[command(
    after_help = "Without files it shows the last upgrade. The upgrade goes on if this command is interrupted."
)]
pub struct UpgradeArgs {
    /// For each architecture: the new program, or dunlin_VERSION_ARCH.deb, which hosts with the package need
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// How long each new daemon must be healthy before it is installed and the next node begins
    #[arg(long, default_value = "10s", value_parser = words::duration, value_name = "DURATION")]
    monitor: Duration,
    /// Allow an earlier version than the nodes run
    #[arg(long, requires = "files")]
    downgrade: bool,
    /// Do not wait for the nodes
    #[arg(short, long, requires = "files")]
    detach: bool,
    /// Stop waiting after this time without progress, beyond --monitor
    #[arg(long, default_value = "5m", value_parser = words::duration, value_name = "DURATION")]
    timeout: Duration,
    /// Let no further node upgrade
    #[arg(long, conflicts_with = "files")]
    cancel: bool,
}

pub async fn run(args: &UpgradeArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.cancel {
        let answer = context.client.cancel_upgrade().await?;
        report(
            context,
            &answer,
            if answer.changed {
                "No further node upgrades; one that has begun finishes"
            } else {
                "There is no upgrade"
            },
        )?;
        return Ok(Exit::Ok);
    }
    if args.files.is_empty() {
        return show(&context.client.upgrade().await?, context);
    }
    let mut files = args
        .files
        .iter()
        .map(|path| identify(path))
        .collect::<Result<Vec<_>, _>>()?;
    // A refusal in the middle of a long upload would only show as a broken connection.
    context.client.upload_program(Vec::new()).await?;
    let patient = context.client.clone().with_timeout(UPLOAD);
    for (path, file) in args.files.iter().zip(&mut files) {
        let stored = patient
            .upload_program(fs::read(path).map_err(unreadable(path))?)
            .await?;
        (file.digest, file.size) = (stored.digest, stored.size);
    }
    let upgrade = Upgrade {
        id: 0,
        files,
        monitor_ms: millis(args.monitor),
        downgrade: args.downgrade,
    };
    let status = context.client.start_upgrade(&upgrade).await?;
    if args.detach {
        report(
            context,
            &status,
            "The upgrade has begun: `dunlin upgrade` shows its progress",
        )?;
        return Ok(Exit::Ok);
    }
    follow(status, args.timeout.saturating_add(args.monitor), context).await
}

fn unreadable(path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    move |error| Failure::usage(format!("cannot read {}: {error}", path.display()))
}

fn identify(path: &Path) -> Result<UpgradeFile, Failure> {
    let (file, mut head) = (fs::metadata(path).map_err(unreadable(path))?, Vec::new());
    let refuse = |why| Failure::usage(format!("{} {why}", path.display()));
    if !file.is_file() || file.len() > UpgradeFile::MAX_BYTES {
        return Err(refuse("is not a file of at most 1 GiB"));
    }
    File::open(path)
        .and_then(|file| file.take(20).read_to_end(&mut head))
        .map_err(unreadable(path))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (arch, package) = kind(&name, &head).map_err(refuse)?;
    Ok(UpgradeFile {
        arch: arch.to_owned(),
        package,
        ..UpgradeFile::default()
    })
}

/// The architecture, and whether the file is a package.
fn kind<'a>(name: &'a str, head: &[u8]) -> Result<(&'a str, bool), &'static str> {
    if head.starts_with(b"!<arch>\ndebian") {
        let named = name
            .strip_prefix("dunlin_")
            .and_then(|name| name.strip_suffix(".deb")?.rsplit_once('_'));
        let (_, arch) = named.ok_or("must have the name dunlin_VERSION_ARCH.deb")?;
        return Ok((if arch == "armhf" { "arm" } else { arch }, true));
    }
    let arch = match head.get(18..20).filter(|_| head.starts_with(b"\x7fELF")) {
        Some([0x3e, 0]) => "amd64",
        Some([0xb7, 0]) => "arm64",
        Some([0x28, 0]) => "arm",
        Some([0xf3, 0]) => "riscv64",
        Some(_) => return Err("is a program for a processor on which Dunlin does not run"),
        None => {
            return Err(
                "is neither a program for Linux nor a Debian package; unpack a tarball first",
            );
        }
    };
    Ok((arch, false))
}

async fn follow(
    mut status: UpgradeStatus,
    patience: Duration,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let mut known: BTreeMap<_, _> = status
        .nodes
        .drain(..)
        .map(|node| (node.id.clone(), node))
        .collect();
    let mut moved = Instant::now();
    let is_over =
        |node: &NodeUpgrade| node.phase.is_over() || (node.away && !node.phase.has_turn());
    while !known.values().all(is_over) && moved.elapsed() < patience {
        tokio::time::sleep(ASK_EVERY).await;
        // The node that answers restarts too, and then knows only some of the others for a moment.
        let Ok(now) = context.client.upgrade().await else {
            continue;
        };
        if now.upgrade != status.upgrade {
            return Err(Failure::Ended(
                "the upgrade was cancelled, or another one has replaced it".to_owned(),
            ));
        }
        for node in now
            .nodes
            .into_iter()
            .filter(|node| node.phase != Phase::Unknown)
        {
            if known
                .get(&node.id)
                .is_none_or(|before| state(before) != state(&node))
            {
                moved = Instant::now();
                if matches!(node.phase, Phase::Trying | Phase::Done) || !node.reason.is_empty() {
                    context
                        .out
                        .note(format!("{}: {}", node.name, state(&node)))?;
                }
            }
            known.insert(node.id.clone(), node);
        }
    }
    status.nodes = known.into_values().collect();
    status.nodes.sort_by(|one, other| one.name.cmp(&other.name));
    let exit = show(&status, context)?;
    if exit == Exit::Ok && !status.nodes.iter().all(is_over) {
        context
            .out
            .note("timed out; the upgrade goes on, and `dunlin upgrade` shows its progress")?;
        return Ok(Exit::TimedOut);
    }
    Ok(exit)
}

fn state(node: &NodeUpgrade) -> String {
    let phase = match node.phase {
        phase if node.away && phase.has_turn() => "lost during its turn",
        _ if node.away && is_too_old(&node.version) => {
            return format!("too old to follow: {UPGRADE_FIRST}");
        }
        phase if node.away && !phase.is_over() => {
            return "down; it follows when it returns".to_owned();
        }
        Phase::Fetching => "fetching",
        Phase::Ready | Phase::Next => "waiting",
        Phase::Trying => "trying the new program",
        Phase::Done => "upgraded",
        Phase::Failed => "failed, and runs the previous program",
        Phase::Stopped => "not upgraded",
        Phase::Declined => "opted out",
        Phase::Skipped => "skipped",
        Phase::Unknown => "no report yet",
    };
    if node.reason.is_empty() {
        phase.to_owned()
    } else {
        format!("{phase}: {}", node.reason)
    }
}

/// Fails if a node stays behind without having chosen to.
fn show(status: &UpgradeStatus, context: &mut Context) -> Result<Exit, Failure> {
    let mut table = Table::new(["NODE", "VERSION", "STATE"]).prose(&["STATE"]);
    for node in &status.nodes {
        table.row([&node.name, &node.version, &state(node)].map(Cell::from));
    }
    match context.json || status.upgrade.is_none() {
        true => report(
            context,
            status,
            "There is no upgrade: `dunlin upgrade FILE` begins one",
        )?,
        false => context.out.table(&table)?,
    }
    let stays =
        |node: &NodeUpgrade| matches!(node.phase, Phase::Failed | Phase::Stopped | Phase::Skipped);
    Ok(if status.nodes.iter().any(stays) {
        Exit::Failed
    } else {
        Exit::Ok
    })
}
