//! `dunlin install --start`: afterwards the host either runs the daemon or is unchanged.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use dunlin_api::client::{Client, Host};
use dunlin_api::{Exit, NodeStatus};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::time::{Instant, sleep};

use super::{PACKAGED, PROGRAM, UNIT_FILE, install};
use crate::commands::join::{self, Outcome, Way};
use crate::context::{default_data_dir, default_socket};
use crate::entry;
use crate::failure::Failure;
use crate::output::Output;
use crate::patience::Patience;

/// Timeout for the daemon to answer: it must open its state and ask the container engine for the running containers.
const PATIENCE: Duration = Duration::from_secs(30);

const ASK_EVERY: Duration = Duration::from_millis(100);

/// The daemon's log file on hosts without a service manager.
const LOG: &str = "/var/log/dunlin.log";

/// Exists only if systemd manages the host's services (sd_booted(3)).
const SYSTEMD: &str = "/run/systemd/system";

/// Installs and starts the daemon, and joins a cluster if there is a ticket.
pub(super) fn run(
    own: &Path,
    ticket: Option<&Way>,
    json: bool,
    out: &mut Output,
) -> Result<Exit, Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::Refused {
            message: "a service of this host is installed by root".to_owned(),
            hint: Some("sudo dunlin install --start …".to_owned()),
        });
    }
    let before = Before::look()?;
    let files = match before.packaged {
        // The package has already installed the program and the unit.
        true => Vec::new(),
        false => install(Path::new("/"), None, own).inspect_err(|_failure| before.restore(&[]))?,
    };
    let started = entry::block_on(start(&before, ticket))?;
    let (node, joined) = match started {
        Ok(started) => started,
        Err(failure) => {
            before.restore(&files);
            return Err(failure);
        }
    };
    before.forget();
    if json {
        let node = serde_json::json!({ "id": node.node.id, "name": node.node.name, "cluster": node.cluster });
        out.json(&serde_json::json!({ "files": files, "node": node }))?;
    } else {
        let name = &node.node.name;
        let text = match &joined {
            Some(Outcome::Waits(search)) => search.summary.clone(),
            Some(Outcome::Joined(joined)) => {
                let with = joined.company();
                format!("{name} runs, and is in cluster {}{with}", joined.cluster)
            }
            None => format!(
                "{name} runs: try `dunlin nodes`; `dunlin add [USER@]HOST` adds another host"
            ),
        };
        out.line(text)?;
        if !Path::new(SYSTEMD).exists() {
            out.note(format!(
                "There is no systemd here, so the daemon writes to {LOG}, and nothing starts it at the next boot: configure this host's service manager to run `dunlin up`."
            ))?;
        }
    }
    out.flush()?;
    Ok(Exit::Ok)
}

/// The host's earlier state, for undoing a failed installation.
struct Before {
    /// The paths of the program and the unit, each with its backup (a hard link) if the file existed.
    kept: Vec<(PathBuf, Option<PathBuf>)>,
    had_data: bool,
    packaged: bool,
}

impl Before {
    fn look() -> Result<Self, Failure> {
        let root = Path::new("/");
        let mut kept = Vec::new();
        for file in [PROGRAM, UNIT_FILE] {
            let path = root.join(file);
            let second = path.with_extension("before");
            // A backup left by a crash is older than the current file.
            let _none = fs::remove_file(&second);
            let second = match path.exists() {
                true => {
                    fs::hard_link(&path, &second).map_err(super::trouble("keep", &path))?;
                    Some(second)
                }
                false => None,
            };
            kept.push((path, second));
        }
        Ok(Self {
            kept,
            had_data: default_data_dir().exists(),
            packaged: root.join(PACKAGED).exists(),
        })
    }

    /// Whether Dunlin was not installed before.
    fn is_new(&self) -> bool {
        !self.packaged && self.kept.iter().all(|(_, second)| second.is_none())
    }

    /// Restores the host's earlier state, as far as possible; errors are ignored.
    fn restore(&self, files: &[PathBuf]) {
        if self.is_new() {
            let _stopped = match Path::new(SYSTEMD).exists() {
                true => systemctl(&["disable", "--now", "dunlin.service"]),
                false => entry::block_on(stop()).map(|_ended| ()),
            };
            for file in files {
                let _gone = fs::remove_file(file);
            }
            if !self.had_data {
                let _gone = fs::remove_dir_all(default_data_dir());
            }
        }
        for (path, second) in &self.kept {
            if let Some(second) = second {
                let _restored = fs::rename(second, path);
            }
        }
        if Path::new(SYSTEMD).exists() {
            let _reloaded = systemctl(&["daemon-reload"]);
            if !self.is_new() {
                let _runs = systemctl(&["restart", "dunlin.service"]);
            }
        }
    }

    /// Removes the backups of the replaced files.
    fn forget(&self) {
        for second in self.kept.iter().filter_map(|(_, second)| second.as_ref()) {
            let _gone = fs::remove_file(second);
        }
    }
}

type Started = (NodeStatus, Option<Outcome>);

async fn start(before: &Before, ticket: Option<&Way>) -> Result<Started, Failure> {
    // The unit's hook waits for a slow daemon.
    let mut process = None;
    if Path::new(SYSTEMD).exists() {
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--quiet", "dunlin.service"])?;
        // systemd restarts a daemon that fails at first, so it may still answer.
        let _tried = systemctl(&["restart", "dunlin.service"]);
    } else {
        stop().await?;
        process = Some(spawn(before.packaged)?);
    }
    let client = client();
    let mut patience = Patience::new(PATIENCE, process);
    while let Err(error) = client.node().await {
        if patience.is_over() {
            let said = last_lines();
            return Err(Failure::Ended(format!(
                "the daemon does not answer after {} s ({error}); it said:\n{said}",
                PATIENCE.as_secs()
            )));
        }
        sleep(ASK_EVERY).await;
    }
    let joined = match ticket {
        Some(ticket) => Some(join::join(&client, ticket).await?),
        None => None,
    };
    Ok((client.node().await?, joined))
}

fn client() -> Client {
    Client::new(Host::unix(default_socket()))
}

fn systemctl(words: &[&str]) -> Result<(), Failure> {
    let ended = Command::new("systemctl")
        .args(words)
        .output()
        .map_err(|source| Failure::System {
            message: "cannot run systemctl".to_owned(),
            source,
        })?;
    match ended.status.success() {
        true => Ok(()),
        false => Err(Failure::Ended(format!(
            "systemctl {}: {}",
            words.join(" "),
            String::from_utf8_lossy(&ended.stderr).trim()
        ))),
    }
}

/// Stops the daemon that runs here without a service manager, if any. Its replicas keep running.
async fn stop() -> Result<(), Failure> {
    let Ok(status) = client().node().await else {
        return Ok(());
    };
    let pid = i32::try_from(status.pid).ok().and_then(Pid::from_raw);
    let Some(pid) = pid else {
        return Ok(());
    };
    let failed = |source: rustix::io::Errno| Failure::System {
        message: format!("cannot end the daemon that runs (process {})", status.pid),
        source: source.into(),
    };
    kill_process(pid, Signal::TERM).map_err(failed)?;
    let began = Instant::now();
    while test_kill_process(pid).is_ok() && began.elapsed() < PATIENCE {
        sleep(ASK_EVERY).await;
    }
    Ok(())
}

/// Starts the daemon as a separate process, on hosts without systemd.
fn spawn(packaged: bool) -> Result<u32, Failure> {
    let log = OpenOptions::new().create(true).append(true).open(LOG);
    let failed = |message: &str| {
        let message = message.to_owned();
        move |source| Failure::System { message, source }
    };
    let log = log.map_err(failed(&format!("cannot write to {LOG}")))?;
    let errors = log.try_clone().map_err(failed("cannot share the log"))?;
    let program = match packaged {
        true => Path::new("/usr/bin/dunlin").to_owned(),
        false => Path::new("/").join(PROGRAM),
    };
    let child = Command::new(program)
        .arg("up")
        .env_remove("DUNLIN_TICKET")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0)
        .spawn();
    Ok(child.map_err(failed("cannot start the daemon"))?.id())
}

/// The last lines of the daemon's log, for error messages.
fn last_lines() -> String {
    const LINES: usize = 5;
    if Path::new(SYSTEMD).exists() {
        let words = ["-u", "dunlin", "-n", "5", "-o", "cat", "--no-pager"];
        let said = Command::new("journalctl").args(words).output();
        return said.map_or_else(
            |_none| String::new(),
            |said| String::from_utf8_lossy(&said.stdout).trim().to_owned(),
        );
    }
    let text = fs::read_to_string(LOG).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
