//! The trial of a new program.
//!
//! The daemon's process becomes a watcher, which runs the new program as its child, judges it through the API and
//! installs it if it is healthy. Then the process becomes a daemon of whichever program is installed. It keeps its id
//! throughout, so no service manager is needed, and none notices.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use dunlin_api::client::{Client, ClientError, Host};
use dunlin_api::{Exit, ReplicaQuery, UpgradePhase};
use dunlin_node::UpConfig;
use dunlin_node::upgrade::{self, Mode, Record};
use dunlin_state::model::SlotId;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};

use super::UpArgs;
use super::again::{OWN_PROGRAM, again, not_started, restart};
use crate::entry;
use crate::failure::Failure;
use crate::patience::Patience;

/// With `STOP`, it is shorter than the time for which other nodes leave this one's replicas alone.
const SILENCE: Duration = Duration::from_secs(20);
const STOP: Duration = Duration::from_secs(10);
const BECOME_HEALTHY: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Role {
    Watcher,
    Candidate,
}

pub(super) fn mode(args: &UpArgs) -> Mode {
    if args.upgrade_role == Some(Role::Candidate) {
        // The successor of a killed watcher needs the data directory.
        let _best_effort = set_parent_process_death_signal(Some(Signal::KILL));
        return Mode::OnTrial;
    }
    std::env::current_exe()
        .ok()
        .filter(|_| !args.no_upgrades)
        .map_or(Mode::Decline, Mode::Accept)
}

/// Returns only if it fails. `exec` ends every thread and closes every socket of the daemon.
pub(super) fn begin() -> Failure {
    not_started(
        again(Path::new(OWN_PROGRAM))
            .arg("--upgrade-role=watcher")
            .exec(),
    )
}

pub(super) fn watch(config: &UpConfig) -> Result<Exit, Failure> {
    let _cosmetic = rustix::thread::set_name(c"dunlin");
    let mut record = Record::read(&config.data_dir);
    if entry::block_on(try_candidate(config, &mut record))?.map_err(not_started)? {
        return Err(restart(&record.program));
    }
    Ok(Exit::Ok)
}

/// Records the result. Returns false if a signal has asked the daemon to stop.
async fn try_candidate(config: &UpConfig, record: &mut Record) -> std::io::Result<bool> {
    let (mut terminate, mut interrupt) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let mut stopped = std::pin::pin!(async {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
    });
    let dir = &config.data_dir;
    let client =
        Client::new(Host::unix(config.api.clone().unwrap_or_default())).with_timeout(SILENCE / 4);
    let mut command = tokio::process::Command::from(again(&upgrade::candidate(dir)));
    let mut child = command.arg("--upgrade-role=candidate").spawn();
    let process = child.as_ref().ok().and_then(Child::id);
    let mut result = match &mut child {
        Err(error) => Err(format!("the new program does not start: {error}")),
        Ok(child) => tokio::select! {
            biased;
            () = &mut stopped => {
                stop(child).await;
                return Ok(false);
            }
            ended = child.wait() => Err(format!("the new daemon has ended ({}); the host's log says why", ended?)),
            verdict = judge(&client, record, process) => verdict,
        },
    };
    if result.is_ok() {
        result = upgrade::install(dir, record)
            .await
            .map_err(|error| format!("the new program cannot be installed: {error}"));
    }
    (record.phase, record.reason) = match result
        .inspect_err(|reason| tracing::error!("going back to the previous program: {reason}"))
    {
        Ok(()) => (UpgradePhase::Done, String::new()),
        Err(reason) => (UpgradePhase::Failed, reason),
    };
    if let Err(error) = record.write(dir) {
        tracing::error!(%error, "the result of the trial cannot be saved");
    }
    if let Ok(child) = &mut child {
        stop(child).await;
    }
    Ok(tokio::time::timeout(Duration::ZERO, stopped).await.is_err())
}

async fn stop(child: &mut Child) {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ended = kill_process(pid, Signal::TERM);
    }
    let mut patience = Patience::new(STOP, child.id());
    while tokio::time::timeout(LOOK, child.wait()).await.is_err() {
        if patience.is_over() {
            let _ended = child.kill().await;
        }
    }
}

async fn judge(client: &Client, record: &Record, process: Option<u32>) -> Result<(), String> {
    let [mut silence, mut recovery] =
        [SILENCE, BECOME_HEALTHY].map(|limit| Patience::new(limit, process));
    let mut healthy = None;
    loop {
        tokio::time::sleep(LOOK).await;
        let fault = match fault(client, record).await {
            Ok(fault) => {
                silence = Patience::new(SILENCE, process);
                fault
            }
            Err(_silent) => Some("the new daemon does not answer".to_owned()),
        };
        let is_late = silence.is_over() | recovery.is_over();
        match fault {
            Some(fault) if is_late => {
                return Err(fault);
            }
            Some(_) => healthy = None,
            None if healthy.get_or_insert_with(Instant::now).elapsed()
                >= Duration::from_millis(record.monitor_ms) =>
            {
                return Ok(());
            }
            None => {}
        }
    }
}

/// What worked before the trial and does not now.
async fn fault(client: &Client, before: &Record) -> Result<Option<String>, ClientError> {
    let status = client.node().await?;
    if before.had_peers && (status.counts.alive < 2 || status.counts.connections == 0) {
        return Ok(Some("the new daemon reaches no other node".to_owned()));
    }
    if let Some(runtime) = before
        .runtimes
        .iter()
        .find(|runtime| !status.node.runtimes.contains(runtime))
    {
        return Ok(Some(format!("the new daemon lacks the runtime {runtime}")));
    }
    let list = client
        .replicas(&ReplicaQuery {
            node: Some(status.node.id.to_string()),
            ..ReplicaQuery::default()
        })
        .await?;
    let unready = list.replicas.into_iter().filter(|replica| {
        !replica.ready && !replica.leaving && replica.phase != dunlin_state::model::Phase::Completed
    });
    let mut unready = unready
        .map(|replica| SlotId {
            service: replica.service,
            slot: replica.slot,
        })
        .chain(list.vacant);
    Ok(unready
        .find(|slot| before.ready.contains(slot))
        .map(|slot| format!("{slot} is not ready with the new daemon")))
}
