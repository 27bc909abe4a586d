//! The trial of a new program.
//!
//! The daemon's process becomes a watcher, which runs the new program as its child, judges it through the API and
//! installs it if it is healthy. Then the process becomes a daemon of whichever program is installed. It keeps its id
//! throughout, so no service manager is needed, and none notices.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use dunlin_api::client::{Client, ClientError, Host};
use dunlin_api::{Exit, ReplicaQuery, UpgradePhase};
use dunlin_node::UpConfig;
use dunlin_node::upgrade::{self, Mode, Record};
use dunlin_state::model::SlotId;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, set_parent_process_death_signal, waitpid,
};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};

use super::UpArgs;
use crate::entry;
use crate::failure::Failure;

const OWN_PROGRAM: &str = "/proc/self/exe";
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

/// Reaps the children that this process had before `exec`: supervisors of replicas, and holders of listeners.
pub(super) fn adopt_children() {
    let own = std::process::id().to_string();
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut children: Vec<Pid> = all
        .filter_map(|process| {
            let pid = Pid::from_raw(process.file_name().to_str()?.parse().ok()?)?;
            let status = fs::read_to_string(process.path().join("stat")).ok()?;
            (status.rsplit_once(") ")?.1.split(' ').nth(1)? == own).then_some(pid)
        })
        .collect();
    if children.is_empty() {
        return;
    }
    std::thread::spawn(move || {
        while !children.is_empty() {
            std::thread::sleep(Duration::from_secs(1));
            children.retain(|child| matches!(waitpid(Some(*child), WaitOptions::NOHANG), Ok(None)));
        }
    });
}

/// This command line for another program. A member needs no ticket, and the file or input that had it may be gone.
fn again(program: &Path) -> Command {
    let (mut command, mut words) = (Command::new(program), std::env::args_os());
    command.arg0(words.next().unwrap_or_default());
    let is_auto = |word: &OsString| {
        dunlin_node::Consent::is_meant(word.to_string_lossy().trim_start_matches("--join="))
    };
    if !std::env::var_os("DUNLIN_TICKET").is_some_and(|value| is_auto(&value)) {
        command.env_remove("DUNLIN_TICKET");
    }
    while let Some(mut word) = words.next() {
        if word == "--join" {
            word.extend(["=".into(), words.next().unwrap_or_default()]);
        }
        let begins = |start: &str| word.as_encoded_bytes().starts_with(start.as_bytes());
        if is_auto(&word) || !(begins("--join=") || begins("--upgrade-role=")) {
            command.arg(word);
        }
    }
    command
}

fn not_started(source: std::io::Error) -> Failure {
    Failure::System {
        message: "cannot start the daemon again".to_owned(),
        source,
    }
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
        tracing::error!(error = %again(&record.program).exec(), "cannot run {}", record.program.display());
        return Err(not_started(again(Path::new(OWN_PROGRAM)).exec()));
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
    let mut result = match &mut child {
        Err(error) => Err(format!("the new program does not start: {error}")),
        Ok(child) => tokio::select! {
            biased;
            () = &mut stopped => {
                stop(child).await;
                return Ok(false);
            }
            ended = child.wait() => Err(format!("the new daemon has ended ({}); the host's log says why", ended?)),
            verdict = judge(&client, record) => verdict,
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
    if tokio::time::timeout(STOP, child.wait()).await.is_err() {
        let _ended = child.kill().await;
    }
}

async fn judge(client: &Client, record: &Record) -> Result<(), String> {
    let began = Instant::now();
    let (mut answered, mut healthy) = (began, None);
    loop {
        tokio::time::sleep(LOOK).await;
        let fault = match fault(client, record).await {
            Ok(fault) => {
                answered = Instant::now();
                fault
            }
            Err(_silent) => Some("the new daemon does not answer".to_owned()),
        };
        match fault {
            Some(fault) if answered.elapsed() > SILENCE || began.elapsed() > BECOME_HEALTHY => {
                return Err(fault);
            }
            Some(_) => healthy = None,
            None if healthy.get_or_insert(answered).elapsed()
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
