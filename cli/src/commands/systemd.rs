//! `dunlin systemd`: hooks that the unit runs after the daemon has started and before it is stopped.
//!
//! A stop takes this host out of service for a while, so other nodes take over the replicas that they can run, and no
//! replica runs twice. A restart, as in an upgrade, hands over nothing: the next daemon adopts the running replicas.
//! At a shutdown of the host, the replicas that stay are stopped while the daemon still serves their names.
//! systemd runs the same command for all three, and only its job list distinguishes them.

mod order;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Parser as _, Subcommand};
use dunlin_api::client::{Client, ClientError, Host};
use dunlin_api::{Exit, Node, NodeState, Replica, ReplicaQuery, Verdict, VolumeQuery};
use dunlin_node::data_disk;
use dunlin_state::model::{NodeId, Phase, ServiceKey, Slot};
use tokio::time::{Instant, sleep};

use crate::args::{Cli, Command};
use crate::context::{Context, default_data_dir};
use crate::failure::Failure;
use crate::patience::Patience;

const UNIT: &str = "dunlin.service";

/// Timeout for other nodes to start the replicas that they take over.
const HAND_OVER: Duration = Duration::from_secs(60);

/// How long the daemon may take to answer after its start.
const START: Duration = Duration::from_secs(30);

/// Time beyond a grace period for the engine to kill a container and report that.
const BEYOND_GRACE: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Arguments of `dunlin systemd`.
#[derive(Debug, Args)]
pub struct SystemdArgs {
    /// The event
    #[command(subcommand)]
    pub moment: Moment,
}

/// An event in the daemon's lifecycle.
#[derive(Debug, Clone, Copy, Subcommand)]
pub enum Moment {
    /// The daemon was started: wait until it answers
    Started,
    /// The daemon is about to stop: hand its replicas over, unless this is a restart
    Stopping,
    /// The host is about to go down: hand its replicas over, and stop those that stay
    Shutdown,
}

/// Called by systemd after the daemon's start and before its stop.
pub async fn run(args: &SystemdArgs, context: &mut Context) -> Result<Exit, Failure> {
    let pid: Option<u32> = std::env::var("MAINPID")
        .ok()
        .and_then(|pid| pid.parse().ok());
    let process = pid.map(|pid| Path::new("/proc").join(pid.to_string()));
    if let Some(host) = process.as_deref().and_then(of_process) {
        context.client = Client::new(host);
    }
    match args.moment {
        Moment::Started => {
            if let Err(error) = order::arrange(context.client.host()) {
                context.out.note(format!(
                    "a shutdown may stop a VPN or Podman's containers before the handover: {error}"
                ))?;
            }
            started(
                process.as_deref(),
                Patience::new(START, pid),
                &context.client,
            )
            .await
        }
        Moment::Stopping => match jobs() {
            jobs if has_job(&jobs, "shutdown.target", "start") => shut_down(context).await,
            jobs if stops(&jobs) => stopping(context).await,
            _ => Ok(Exit::Ok),
        },
        Moment::Shutdown => shut_down(context).await,
    }
}

/// Keeps systemd from killing this hook, whose own deadlines follow the progress (sd_notify(3)).
fn ask_for_time() {
    if let Some(manager) = std::env::var_os("NOTIFY_SOCKET")
        && let Ok(socket) = UnixDatagram::unbound()
    {
        let _fixed_timeout_applies = socket.send_to(b"EXTEND_TIMEOUT_USEC=90000000", manager);
    }
}

async fn shut_down(context: &mut Context) -> Result<Exit, Failure> {
    // A replica that has failed to move needs its clean stop all the more.
    if let Err(error) = stopping(context).await {
        context
            .out
            .note(format!("replicas were not handed over: {error}"))?;
    }
    let (mut left, mut since) = (context.client.halt().await?, Instant::now());
    while !left.running.is_empty() {
        if since.elapsed() > Duration::from_millis(left.grace_ms) + BEYOND_GRACE {
            context
                .out
                .note(format!("timed out waiting for {}", left.running.join(", ")))?;
            return Ok(Exit::TimedOut);
        }
        ask_for_time();
        sleep(ASK_EVERY).await;
        match context.client.halt().await {
            Ok(now) => {
                if now.running.len() < left.running.len() {
                    since = Instant::now();
                }
                left = now;
            }
            Err(gone @ ClientError::NotRunning { .. }) => return Err(gone.into()),
            // A host on which everything ends at once may be too busy to answer.
            Err(_) => {}
        }
    }
    name_kept_data(context).await?;
    Ok(Exit::Ok)
}

/// Names the volumes that have standby copies, but were not handed over.
async fn name_kept_data(context: &mut Context) -> Result<(), Failure> {
    let this = context.client.node().await?.node.id;
    for known in context.client.volumes(&VolumeQuery::default()).await? {
        if !known.standbys.is_empty()
            && known
                .copies
                .iter()
                .any(|copy| copy.counts && copy.node == this)
        {
            context.out.note(format!(
                "warning: {} was not handed over; only this host has its last writes",
                known.volume
            ))?;
        }
    }
    Ok(())
}

/// Finds the API socket from the daemon's command line: users can add flags in a drop-in of the unit.
fn of_process(process: &Path) -> Option<Host> {
    let line = fs::read(process.join("cmdline")).ok()?;
    let words = line
        .split(|byte| *byte == 0)
        .filter(|word| !word.is_empty());
    let words: Vec<String> = words
        .map(|word| String::from_utf8_lossy(word).into_owned())
        .collect();
    listens_at(&words)
}

/// The API socket of a daemon with these arguments, unless it is the default.
fn listens_at(words: &[String]) -> Option<Host> {
    let cli = Cli::try_parse_from(words).ok()?;
    let Command::Up(up) = cli.command else {
        return None;
    };
    let named = up.api.as_deref().or(cli.global.host());
    match (named, up.data_dir) {
        (Some(url), _) => url.parse().ok(),
        (None, Some(directory)) if directory != default_data_dir() => {
            Some(Host::unix(directory.join("api.sock")))
        }
        (None, _) => None,
    }
}

/// systemd's pending jobs, one per line; empty if they cannot be listed.
fn jobs() -> String {
    let words = ["list-jobs", "--no-legend", "--no-pager", "--full"];
    let listed = std::process::Command::new("systemctl").args(words).output();
    listed.map_or_else(
        |_unknown| String::new(),
        |listed| String::from_utf8_lossy(&listed.stdout).into_owned(),
    )
}

/// Whether systemd is stopping the unit, not restarting it.
fn stops(jobs: &str) -> bool {
    has_job(jobs, UNIT, "stop")
}

fn has_job(jobs: &str, unit: &str, kind: &str) -> bool {
    jobs.lines()
        .any(|line| line.split_whitespace().skip(1).take(2).eq([unit, kind]))
}

async fn started(
    process: Option<&Path>,
    mut patience: Patience,
    client: &Client,
) -> Result<Exit, Failure> {
    while let Err(error) = client.node().await {
        // The daemon has exited and logged why; systemd restarts it once this command has ended.
        if process.is_some_and(|process| !runs(process)) {
            return Ok(Exit::Failed);
        }
        if patience.is_over() {
            return Err(error.into());
        }
        ask_for_time();
        sleep(ASK_EVERY).await;
    }
    data_disk::remember(Path::new(&client.node().await?.data_dir)).map_err(|source| {
        Failure::System {
            message: "cannot record the disk of the data directory".to_owned(),
            source,
        }
    })?;
    Ok(Exit::Ok)
}

/// Whether a process still runs; a zombie does not count.
fn runs(process: &Path) -> bool {
    fs::read(process.join("cmdline")).is_ok_and(|line| !line.is_empty())
}

async fn stopping(context: &mut Context) -> Result<Exit, Failure> {
    let client = context.client.clone();
    let nodes = client.nodes().await?;
    let Some(this) = nodes.iter().find(|node| node.this) else {
        return Ok(Exit::Ok);
    };
    let is_other = |node: &Node| !node.this && node.state == NodeState::Alive;
    if !nodes.iter().any(is_other) {
        return Ok(Exit::Ok);
    }
    client.pause().await?;
    super::address::hand_over(&client, &this.name).await;
    let node = this.id;
    let began = Instant::now();
    loop {
        ask_for_time();
        let replicas = client.replicas(&ReplicaQuery::default()).await?.replicas;
        let running = replicas.iter().filter(|r| !r.phase.has_ended());
        let (here, elsewhere): (Vec<_>, Vec<_>) = running.partition(|r| r.node == node);
        let mut moving = follow_copies(node, &client).await?;
        moving.retain(|service| here.iter().any(|replica| replica.service == *service));
        // A global service's replica that still runs is needed by one that stays.
        for replica in here
            .into_iter()
            .filter(|one| !matches!((one.slot, one.phase), (Slot::Node(_), Phase::Running)))
        {
            let service = &replica.service;
            let is_same =
                |other: &&Replica| other.service == *service && other.slot == replica.slot;
            // Another node is starting the replica, or could.
            if elsewhere.iter().any(is_same) || can_move(service, node, &client).await? {
                moving.insert(service.clone());
            }
        }
        if moving.is_empty() {
            return Ok(Exit::Ok);
        }
        if began.elapsed() > HAND_OVER {
            let names: Vec<String> = moving.iter().map(ToString::to_string).collect();
            let text = format!(
                "others have not started {} within {} s",
                names.join(", "),
                HAND_OVER.as_secs()
            );
            context.out.note(text)?;
            return Ok(Exit::TimedOut);
        }
        sleep(ASK_EVERY).await;
    }
}

/// The services with a volume on this node that has a standby copy on a reachable node; they move to that node.
async fn follow_copies(node: NodeId, client: &Client) -> Result<BTreeSet<ServiceKey>, ClientError> {
    let volumes = client.volumes(&VolumeQuery::default()).await?;
    let copied = volumes.into_iter().filter(|volume| {
        let mut data = volume.copies.iter();
        let mut standbys = volume.standbys.iter();
        data.any(|copy| copy.counts && copy.node == node) && standbys.any(|copy| copy.reachable)
    });
    Ok(copied.flat_map(|volume| volume.used_by).collect())
}

/// Whether another node would take a replica of this service. A replica with data on this node stays, and is not waited
/// for.
async fn can_move(
    service: &ServiceKey,
    node: NodeId,
    client: &Client,
) -> Result<bool, ClientError> {
    match client.explain(service).await {
        Ok(explained) => Ok(explained
            .nodes
            .iter()
            .any(|other| other.verdict == Verdict::Fits && other.node != node)),
        // The service was removed in the meantime, so its replica stops anyway.
        Err(ClientError::Answered(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_is_found_where_its_words_say() {
        let at = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            listens_at(&words).map(|host| host.to_string())
        };
        let own = |path: &str| Some(format!("unix://{path}"));
        assert_eq!(
            at("/usr/bin/dunlin up --api unix:///x.sock"),
            own("/x.sock")
        );
        assert_eq!(at("dunlin up --data-dir /srv/d"), own("/srv/d/api.sock"));
        assert_eq!(at("dunlin nodes"), None);
    }

    #[test]
    fn a_restart_is_no_stop() {
        assert!(stops("238 dunlin.service stop running\n"));
        assert!(stops(
            "12 reboot.target start waiting\n238 dunlin.service stop running\n"
        ));
        for jobs in [
            "187 dunlin.service restart running\n",
            "187 docker.service stop running\n",
            "",
        ] {
            assert!(!stops(jobs), "{jobs}");
        }
    }
}
