//! A host of the lab and the daemon on it.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use dunlin_api::client::Client;
use dunlin_api::{NodeState, Replica, ReplicaQuery};

use super::engine::Engine;
use super::hardware::{Disk, WallClock};
use super::net::{LabError, Network};
use super::wait::eventually;

/// Port of every host's API, which uses TLS.
pub(super) const API_PORT: u16 = 7_443;

/// A daemon that has not written for this long has no pending writes.
const SAVED_AFTER: Duration = Duration::from_millis(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workloads {
    Processes,
    Containers,
    /// Processes, and containers too on the first hosts, where this machine can have engines.
    Both,
}

/// Number of hosts with a container engine in a mixed lab. A majority of five gives containers somewhere to move, and
/// more would be costly, since each engine is two busy programs.
const ENGINES: usize = 3;

impl Workloads {
    /// The daemon's name for this runtime, on a host with or without an engine.
    const fn runtime(self, engine: bool) -> &'static str {
        match (self, engine) {
            (Self::Processes, _) | (Self::Both, false) => "process",
            (Self::Containers, _) => "docker",
            (Self::Both, true) => "auto",
        }
    }

    fn engine_on(self, index: usize) -> bool {
        match self {
            Self::Processes => false,
            Self::Containers => true,
            Self::Both => index < ENGINES && super::engine::missing().is_none(),
        }
    }

    /// Why a lab with these workloads cannot run on this machine, if it cannot.
    pub fn impossible(self) -> Option<String> {
        match self {
            Self::Processes | Self::Both => None,
            Self::Containers => super::engine::missing(),
        }
    }
}

#[derive(Debug)]
pub struct Host {
    index: usize,
    binary: PathBuf,
    folder: PathBuf,
    namespace: String,
    address: String,
    /// Whether the daemon is given its address instead of detecting it.
    gets_address: bool,
    runtime: &'static str,
    /// Whether the lab's programs query the daemon's DNS server. Containers can only use the standard port.
    asked: bool,
    /// Whether peers may be discovered by mDNS; otherwise labs use the addresses in a ticket.
    mdns: bool,
    /// Extra arguments for `up`.
    flags: Vec<String>,
    engine: Option<Engine>,
    /// A disk and a clock of its own, in labs that break them.
    disk: Option<Disk>,
    clock: Option<WallClock>,
    daemon: Option<Child>,
}

impl Host {
    pub(super) fn new(
        binary: &Path,
        folder: &Path,
        index: usize,
        workloads: Workloads,
        network: &Network,
    ) -> Self {
        let own = folder.join(format!("h{index}"));
        let has_engine = workloads.engine_on(index);
        // In labs that stop engines, one engine keeps its containers running while the others stop theirs.
        let keeps = workloads == Workloads::Both && index == 1;
        let engine = || Engine::new(network.namespace(index), own.join("engine"), keeps);
        Self {
            index,
            binary: binary.to_owned(),
            engine: has_engine.then(engine),
            folder: own,
            namespace: network.namespace(index),
            address: network.address(index),
            gets_address: true,
            runtime: workloads.runtime(has_engine),
            asked: workloads != Workloads::Containers,
            mdns: false,
            flags: Vec::new(),
            disk: None,
            clock: None,
            daemon: None,
        }
    }

    /// Gives the host a small disk and, if available, its own clock, from its next start. The daemon must not be
    /// running.
    pub fn with_own_hardware(&mut self) -> Result<(), LabError> {
        self.disk = Some(Disk::over(&self.folder.join("data"))?);
        self.clock = WallClock::in_folder(&self.folder);
        Ok(())
    }

    /// Whether its clock can be set.
    pub fn has_clock(&self) -> bool {
        self.clock.is_some()
    }

    /// Fills the host's disk, or frees the space again.
    pub fn fill_disk(&self, full: bool) -> Result<(), LabError> {
        match (&self.disk, full) {
            (Some(disk), true) => disk.fill(),
            (Some(disk), false) => disk.free(),
            (None, _) => Err(LabError::broken("the host has no disk of its own")),
        }
    }

    /// Makes the host's disk reject all writes, or accept them again.
    pub fn lock_disk(&self, locked: bool) -> Result<(), LabError> {
        match &self.disk {
            Some(disk) => disk.lock(locked),
            None => Err(LabError::broken("the host has no disk of its own")),
        }
    }

    /// Sets the host's clock this many seconds fast; negative is slow.
    pub fn set_clock(&self, seconds: i32) -> Result<(), LabError> {
        let clock = self.clock.as_ref();
        clock.map_or(Ok(()), |clock| clock.set(seconds))
    }

    pub fn name(&self) -> String {
        format!("h{}", self.index)
    }

    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Sets the program for the host's commands, and for its daemon from the next start.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// From its next start, the daemon uses the host's current address and discovers peers by mDNS.
    pub fn has_moved(&mut self, network: &Network) {
        self.address = network.address(self.index);
        self.mdns = true;
    }

    /// Sets extra arguments for the daemon's next start.
    pub fn set_flags(&mut self, flags: &[String]) {
        flags.clone_into(&mut self.flags);
    }

    /// From its next start, the daemon has to detect its own address.
    pub fn finds_its_address(&mut self) {
        self.gets_address = false;
    }

    /// Deletes all data of the host's daemon.
    pub fn wipe(&self) -> Result<(), LabError> {
        let trouble = |e: std::io::Error| LabError::new("wipe a host", e);
        // The folder itself may be a disk of its own.
        for entry in fs::read_dir(self.folder.join("data")).map_err(trouble)? {
            let path = entry.map_err(trouble)?.path();
            let is_folder = path.is_dir() && !path.is_symlink();
            let removed = match is_folder {
                true => fs::remove_dir_all(path),
                false => fs::remove_file(path),
            };
            removed.map_err(trouble)?;
        }
        Ok(())
    }

    /// Waits until the daemon has saved its state. Claims reach the disk a moment after they are made.
    pub async fn has_saved(&self) -> Result<(), LabError> {
        let state = self.folder.join("data/state.redb");
        eventually("a daemon writes no more", 20, async || {
            let written = fs::metadata(&state).and_then(|m| m.modified());
            let written = written.map_err(|e| LabError::new("look at a daemon's state", e))?;
            Ok(written.elapsed().is_ok_and(|rest| rest > SAVED_AFTER))
        })
        .await?;
        Ok(())
    }

    /// Starts the container engine, if the host has one, and waits until it has an image to run.
    pub(super) async fn start_engine(&mut self) -> Result<(), LabError> {
        let Some(engine) = &mut self.engine else {
            return Ok(());
        };
        engine.start()?;
        eventually("a container engine answers", 30, async || {
            Ok(engine.answers())
        })
        .await?;
        engine.load_image()
    }

    /// Starts the daemon, and the container engine if it does not run.
    pub fn start(&mut self, ticket: Option<&str>) -> Result<(), LabError> {
        let trouble = |e: std::io::Error| LabError::new("start a daemon", e);
        fs::create_dir_all(&self.folder).map_err(trouble)?;
        let log: File = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())
            .map_err(trouble)?;
        let errors = log.try_clone().map_err(trouble)?;
        let mut command = Command::new("nsenter");
        if let Some(engine) = &mut self.engine {
            engine.start()?;
            command.env("DOCKER_HOST", engine.address());
        }
        if let Some(clock) = &self.clock {
            clock.shown_to(&mut command);
        }
        command
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .arg(&self.binary)
            .args(["up", "--name"])
            .arg(self.name())
            .args(["--runtime", self.runtime])
            .args(["--upstream-dns", super::resolve::OUTSIDE])
            .arg("--data-dir")
            .arg(self.folder.join("data"))
            .arg("--api")
            .arg(self.api_address());
        if self.gets_address {
            let api = format!("{}:{API_PORT}", self.address);
            command.args(["--advertise", &self.address, "--api-listen", &api]);
        }
        if self.asked {
            command.args(["--dns", super::resolve::SERVER]);
        }
        if !self.mdns {
            command.arg("--no-mdns");
        }
        command.args(&self.flags);
        if let Some(ticket) = ticket {
            command.args(["--join", ticket]);
        }
        command.stdin(Stdio::null()).stdout(log).stderr(errors);
        self.daemon = Some(command.spawn().map_err(trouble)?);
        Ok(())
    }

    /// Kills only the daemon; its workloads keep running.
    pub fn kill_daemon(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            // It may have ended by itself.
            let _ended = daemon.kill();
            let _reaped = daemon.wait();
        }
    }

    /// Stops the daemon gracefully, as an upgrade does, and waits for its exit. Its workloads keep running.
    pub fn stop_daemon(&mut self) -> Result<(), LabError> {
        self.signal("TERM")?;
        if let Some(mut daemon) = self.daemon.take() {
            let ended = daemon.wait();
            ended.map_err(|e| LabError::new("wait for a daemon's end", e))?;
        }
        Ok(())
    }

    /// A `dunlin` command as a user on this host would run it, without arguments.
    pub fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .arg(&self.binary)
            // Ignores the configuration of the user who runs the lab.
            .env("HOME", &self.folder)
            .env("XDG_CONFIG_HOME", &self.folder)
            .env("DOCKER_CONFIG", &self.folder)
            .env_remove("DUNLIN_CONTEXT")
            .env("DUNLIN_HOST", self.api_address())
            .stdin(Stdio::null());
        if let Some(engine) = &self.engine {
            command.env("DOCKER_HOST", engine.address());
        }
        command
    }

    /// Kills the containers that have `part` in their name, and returns their number.
    pub fn kill_containers(&self, part: &str) -> Result<usize, LabError> {
        let engine = self.engine.as_ref();
        engine.map_or(Ok(0), |engine| engine.kill_containers(part))
    }

    /// The network namespace of a container with `part` in its name, if one runs here.
    pub(super) fn container_space(&self, part: &str) -> Result<Option<String>, LabError> {
        let engine = self.engine.as_ref();
        engine.map_or(Ok(None), |engine| engine.container_space(part))
    }

    /// Number of running containers, according to the host's engine.
    pub fn containers(&self) -> Result<usize, LabError> {
        let engine = self.engine.as_ref();
        engine.map_or(Ok(0), Engine::running)
    }

    /// Runs the `docker` command against the host's engine.
    pub fn docker(&self, words: &[&str]) -> Result<String, LabError> {
        let engine = self.engine.as_ref();
        engine
            .ok_or_else(|| LabError::broken("the host has no engine"))?
            .docker(words)
    }

    /// Restarts the host with an empty engine on a disk of this size, and returns a path that leads to that disk.
    pub(super) async fn with_small_engine(
        &mut self,
        size: &'static str,
    ) -> Result<String, LabError> {
        self.power_off();
        if let Some(engine) = &mut self.engine {
            engine.disk = Some(size);
        }
        self.start(None)?;
        let answers = async || Ok(self.docker(&["version"]).is_ok() && self.alive().await? > 1);
        eventually("the host is back", 30, answers).await?;
        let data = self.engine.as_ref().map(Engine::data).unwrap_or_default();
        let pid = self.engine_pid().unwrap_or_default();
        Ok(format!("/proc/{pid}/root{}", data.display()))
    }

    pub fn engine_address(&self) -> Option<String> {
        self.engine.as_ref().map(Engine::address)
    }

    /// Sends the container engine a signal to kill it or stop it gracefully. Its containers may keep running.
    pub fn stop_engine(&mut self, signal: &str) -> Result<(), LabError> {
        let engine = self.engine.as_mut();
        engine.map_or(Ok(()), |engine| engine.stop(signal))
    }

    /// Starts the container engine again once the previous one has exited.
    pub fn restart_engine(&mut self) -> Result<(), LabError> {
        let engine = self.engine.as_mut();
        engine.map_or(Ok(()), Engine::restart)
    }

    /// How the container engine exited, if it did so unexpectedly.
    pub fn engine_ended(&mut self) -> Option<String> {
        self.engine.as_mut().and_then(Engine::ended)
    }

    /// The engine's view of its containers, to help diagnose a failure.
    pub fn engine_story(&self) -> Vec<String> {
        self.engine.as_ref().map(Engine::story).unwrap_or_default()
    }

    pub fn has_engine(&self) -> bool {
        self.engine.is_some()
    }

    pub fn engine_pid(&self) -> Option<u32> {
        self.engine.as_ref().and_then(Engine::pid)
    }

    pub fn api_address(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Kills everything that runs on the host at once, as a power cut does.
    pub fn power_off(&mut self) {
        for _ in 0..5 {
            let found = self.processes();
            if found.is_empty() {
                break;
            }
            let list: Vec<String> = found.iter().map(u32::to_string).collect();
            let _gone_already = Command::new("kill").arg("-9").args(list).output();
        }
        self.kill_daemon();
        if let Some(engine) = &mut self.engine {
            engine.lost_power();
        }
    }

    /// Kills the daemon and all processes in the host's namespace, but stops the engine gracefully.
    pub(super) fn retire(&mut self) {
        self.kill_daemon();
        if let Some(engine) = &mut self.engine {
            engine.retire();
        }
        // Also kills containers left behind by an engine that was not running.
        self.power_off();
        self.engine = None;
        // The folder can be removed only after the disk is unmounted.
        self.disk = None;
    }

    /// How the daemon ended, if it did so without having been killed by the lab.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.daemon.as_mut()?.try_wait().ok().flatten()
    }

    /// The line in its log that reports a panic, if there is any.
    pub fn panic(&self) -> Option<String> {
        let text = fs::read_to_string(self.log_path()).unwrap_or_default();
        let line = text.lines().find(|line| line.contains("panicked"))?;
        Some(line.to_owned())
    }

    /// Sends the daemon a signal, such as `STOP`.
    pub fn signal(&self, name: &str) -> Result<(), LabError> {
        let Some(pid) = self.pid() else {
            return Err(LabError::broken("there is no daemon to send a signal to"));
        };
        send(name, &[pid])
    }

    /// Sends a signal to every process on the host, and returns when it began to send them.
    pub fn signal_all(&self, name: &str) -> Result<Instant, LabError> {
        let (processes, began) = (self.processes(), Instant::now());
        send(name, &processes).map(|()| began)
    }

    /// Everything that runs in the host's namespace, or in a container of its engine.
    pub fn processes(&self) -> Vec<u32> {
        let space = format!("/run/netns/{}", self.namespace);
        let Ok(wanted) = fs::metadata(space).map(|m| m.ino()) else {
            return Vec::new();
        };
        let Ok(entries) = fs::read_dir("/proc") else {
            return Vec::new();
        };
        entries
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
            .filter(|pid| {
                fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|m| m.ino() == wanted)
                    || self.engine.as_ref().is_some_and(|e| e.owns(*pid))
            })
            .collect()
    }

    pub fn pid(&self) -> Option<u32> {
        self.daemon.as_ref().map(Child::id)
    }

    pub fn client(&self) -> Client {
        let host = dunlin_api::client::Host::unix(self.socket());
        Client::new(host).with_timeout(Duration::from_secs(5))
    }

    /// How many nodes this host considers alive, including itself.
    pub async fn alive(&self) -> Result<usize, LabError> {
        let Ok(nodes) = self.client().nodes().await else {
            return Ok(0);
        };
        Ok(nodes.iter().filter(|n| n.state == NodeState::Alive).count())
    }

    /// Whether this host sees `hosts` nodes alive and has each one's register.
    pub async fn knows_all(&self, hosts: usize) -> bool {
        let Ok(nodes) = self.client().nodes().await else {
            return false;
        };
        let known = |n: &&dunlin_api::Node| n.state == NodeState::Alive && !n.name.is_empty();
        nodes.iter().filter(known).count() == hosts
    }

    /// Whether this host sees the named node alive at this address.
    pub async fn sees_at(&self, name: &str, address: &str) -> bool {
        let nodes = self.client().nodes().await.unwrap_or_default();
        // A host that was wiped is listed twice under its name.
        nodes.iter().filter(|node| node.name == name).any(|node| {
            let known = node.address.map(|known| known.ip().to_string());
            node.state == NodeState::Alive && known.as_deref() == Some(address)
        })
    }

    /// This host's view of the node with this name.
    pub async fn state_of(&self, name: &str) -> Option<NodeState> {
        let nodes = self.client().nodes().await.ok()?;
        nodes.iter().find(|n| n.name == name).map(|n| n.state)
    }

    pub async fn replicas(&self) -> Result<Vec<Replica>, LabError> {
        let list = self.client().replicas(&ReplicaQuery::default()).await;
        list.map(|l| l.replicas)
            .map_err(|e| LabError::new("list replicas", e))
    }

    pub fn has_logged(&self, text: &str) -> bool {
        let log = fs::read_to_string(self.log_path());
        log.is_ok_and(|log| log.contains(text))
    }

    pub fn log_tail(&self, lines: usize) -> Vec<String> {
        let text = fs::read_to_string(self.log_path()).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all.iter()
            .skip(all.len().saturating_sub(lines))
            .map(|l| (*l).to_owned())
            .collect()
    }

    fn socket(&self) -> PathBuf {
        self.folder.join("api.sock")
    }

    fn log_path(&self) -> PathBuf {
        self.folder.join("daemon.log")
    }
}

fn send(signal: &str, pids: &[u32]) -> Result<(), LabError> {
    let list: Vec<String> = pids.iter().map(u32::to_string).collect();
    let sent = Command::new("kill")
        .arg(format!("-{signal}"))
        .args(&list)
        .status()
        .map_err(|e| LabError::new("run kill", e))?;
    match sent.success() {
        true => Ok(()),
        false => Err(LabError::broken(format!(
            "cannot send {signal} to {list:?}"
        ))),
    }
}
