//! Test support: runs daemons of the built binary on loopback addresses, and checks the output of commands.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Longest wait for something that should take a few seconds.
const PATIENCE: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(25);

/// Timeout of a command: a daemon that should have refused to start would otherwise run forever.
const ENDLESS: Duration = Duration::from_secs(180);

/// Longest wait for workloads to end before their daemon is killed.
const CLEANING: Duration = Duration::from_secs(5);

/// Lines of each list and log that a failed test prints.
const TOLD_LINES: usize = 40;

#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) code: Option<i32>,
    pub(crate) text: String,
}

impl Said {
    /// Checks the exit code, and that the output contains all parts.
    #[track_caller]
    pub(crate) fn expect(self, code: i32, parts: &[&str]) -> Self {
        assert_eq!(self.code, Some(code), "{}", self.text);
        for part in parts {
            assert!(self.text.contains(part), "no '{part}' in:\n{}", self.text);
        }
        self
    }
}

pub(crate) fn dunlin(words: &[&str]) -> Said {
    said(base(words))
}

pub(crate) fn base(words: &[&str]) -> Command {
    let mut command = program(env!("CARGO_BIN_EXE_dunlin"));
    command.args(words);
    command
}

/// A command that is isolated from the user who runs the tests: no logins, contexts, sockets or settings.
pub(crate) fn program(path: impl AsRef<OsStr>) -> Command {
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join("home");
    fs::create_dir_all(&home).expect("a home");
    let mut command = Command::new(path);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let is_personal = ["DUNLIN_", "XDG_", "COMPOSE_", "DOCKER_CONFIG"];
        if is_personal.iter().any(|start| text.starts_with(start)) {
            command.env_remove(&name);
        }
    }
    command.env("HOME", home).stdin(Stdio::null());
    command
}

pub(crate) fn said(mut command: Command) -> Said {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().expect("it runs");
    let pid = pid(&child);
    let (ended, end) = mpsc::channel::<()>();
    let guard = thread::spawn(move || {
        let is_endless = end.recv_timeout(ENDLESS) == Err(RecvTimeoutError::Timeout);
        if is_endless {
            let _ = kill_process(pid, Signal::TERM);
        }
        is_endless
    });
    let output = child.wait_with_output().expect("it ends");
    drop(ended);
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    let is_endless = guard.join().expect("it only waits");
    assert!(!is_endless, "{command:?} did not end:\n{text}");
    Said {
        code: output.status.code(),
        text,
    }
}

fn pid(child: &Child) -> Pid {
    let id = i32::try_from(child.id()).ok();
    id.and_then(Pid::from_raw).expect("a number")
}

/// Polls until the condition holds. The pause leaves the processors to the daemons.
#[track_caller]
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < PATIENCE, "{what} did not happen");
        thread::sleep(POLL);
    }
}

/// A port specific to this test process, since several may run on one host.
fn port() -> u16 {
    40_000 + u16::try_from(std::process::id() % 10_000).expect("small") * 2
}

/// An address that no other daemon of this or a concurrent test process has, since the ports of two daemons may
/// overlap. Nodes take virtual addresses from 127.64 to 127.191.
pub(crate) fn address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let process = std::process::id();
    let (high, low) = (200 + (process >> 8) % 50, process % 256);
    let own = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("127.{high}.{low}.{own}")
}

pub(crate) fn up(directory: &Path, name: &str, address: &str) -> Vec<String> {
    let directory = directory.display().to_string();
    let port = port().to_string();
    let words = [
        "up",
        "--data-dir",
        &directory,
        "--name",
        name,
        "--advertise",
        address,
        "--port",
        &port,
        "--profile",
        "local",
        "--no-mdns",
        "--runtime",
        "process",
    ];
    words.map(str::to_owned).to_vec()
}

/// Runs a daemon that should refuse to start.
pub(crate) fn refused(words: &[String], more: &[&str]) -> Said {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    dunlin(&[&words[..], more].concat())
}

/// A running daemon; killed, with its workloads, when dropped.
pub(crate) struct Daemon {
    pub(crate) directory: PathBuf,
    pub(crate) name: String,
    pub(crate) address: String,
    child: Child,
    /// Removed last.
    _home: Option<TempDir>,
}

impl Daemon {
    /// Starts a daemon in its own directory and waits until it answers.
    pub(crate) fn start(name: &str, more: &[&str]) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let directory = home.path().join("d");
        Self::start_in(directory, Some(home), name, &address(), more)
    }

    /// Like `start`, but lets the caller change the command's environment or standard input.
    pub(crate) fn start_with(
        name: &str,
        more: &[&str],
        configure: impl FnOnce(&mut Command),
    ) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let directory = home.path().join("d");
        fs::create_dir_all(&directory).expect("a directory");
        let address = address();
        let mut command = daemon(&directory, name, &address, more);
        configure(&mut command);
        log_to(&mut command, &directory);
        let mut daemon = Self {
            directory,
            name: name.to_owned(),
            address,
            child: command.spawn().expect("it starts"),
            _home: Some(home),
        };
        daemon.wait_until_it_answers();
        daemon
    }

    /// Like `start`, but the daemon sees the folder `own` at the path `shared`, as if it ran on another host.
    pub(crate) fn start_apart(name: &str, more: &[&str], own: &Path, shared: &Path) -> Self {
        Self::start_with(name, more, |command| set_apart(command, own, shared))
    }

    /// Like `restart`, for a daemon of `start_apart`.
    pub(crate) fn restart_apart(&mut self, own: &Path, shared: &Path) {
        self.end();
        let mut command = daemon(&self.directory, &self.name, &self.address, &[]);
        set_apart(&mut command, own, shared);
        log_to(&mut command, &self.directory);
        self.child = command.spawn().expect("it starts");
        self.wait_until_it_answers();
    }

    pub(crate) fn start_in(
        directory: PathBuf,
        home: Option<TempDir>,
        name: &str,
        address: &str,
        more: &[&str],
    ) -> Self {
        fs::create_dir_all(&directory).expect("a directory");
        let child = spawn(&directory, name, address, more);
        let mut daemon = Self {
            directory,
            name: name.to_owned(),
            address: address.to_owned(),
            child,
            _home: home,
        };
        daemon.wait_until_it_answers();
        daemon
    }

    /// Kills the daemon, calls `between`, and starts it again in place.
    pub(crate) fn restart(&mut self, between: impl FnOnce(&Path), more: &[&str]) {
        self.end();
        between(&self.directory);
        self.child = spawn(&self.directory, &self.name, &self.address, more);
        self.wait_until_it_answers();
    }

    /// Stops the daemon gracefully and starts it again in place, as an upgrade does.
    pub(crate) fn upgrade(&mut self, more: &[&str]) {
        self.stop();
        self.child = spawn(&self.directory, &self.name, &self.address, more);
        self.wait_until_it_answers();
    }

    /// Stops the daemon gracefully and waits for it to exit.
    pub(crate) fn stop(&mut self) {
        kill_process(pid(&self.child), Signal::TERM).expect("it runs");
        let ended = self.child.wait().expect("it ends");
        assert!(ended.success(), "{ended:?}: {}", self.log());
    }

    /// Kills the daemon as a crash would; its workloads keep running.
    pub(crate) fn end(&mut self) {
        let _ = self.child.kill();
        self.child.wait().expect("it ends");
    }

    fn wait_until_it_answers(&mut self) {
        until("the daemon's first answer", || {
            let ended = self.child.try_wait().expect("a child");
            assert!(ended.is_none(), "{ended:?}: {}", self.log());
            self.ask(&["nodes"]).code == Some(0)
        });
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(log_of(&self.directory)).unwrap_or_default()
    }

    pub(crate) fn process(&self) -> Pid {
        pid(&self.child)
    }

    pub(crate) fn host(&self) -> String {
        format!("unix://{}/api.sock", self.directory.display())
    }

    pub(crate) fn ask(&self, words: &[&str]) -> Said {
        dunlin(&[&["-H", &self.host()], words].concat())
    }

    pub(crate) fn deploy(&self, text: &str, more: &[&str]) -> Said {
        self.deploy_in("default", text, more)
    }

    pub(crate) fn deploy_in(&self, namespace: &str, text: &str, more: &[&str]) -> Said {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(file.path(), text).expect("it is written");
        let path = file.path().display().to_string();
        self.ask(&[&["deploy", "-p", "p", "-n", namespace, &path], more].concat())
    }

    pub(crate) fn ticket(&self) -> String {
        // Tests may send changes to any daemon, so all need the operator role.
        self.ticket_for("operator")
    }

    pub(crate) fn ticket_for(&self, role: &str) -> String {
        let said = self
            .ask(&["ticket", "--role", role])
            .expect(0, &["dunlin2-"]);
        let ticket = said
            .text
            .split_whitespace()
            .find(|w| w.starts_with("dunlin2-"));
        ticket.expect("a ticket").to_owned()
    }

    pub(crate) fn sees(&self, alive: usize) -> bool {
        self.ask(&["nodes"]).text.matches(" alive ").count() == alive
    }
}

impl Daemon {
    /// Prints the daemon's nodes, replicas, volumes, events and log, because a failed test deletes its directory.
    fn tell(&self) {
        for words in [&["nodes"][..], &["ps"], &["volume", "ls"], &["events"]] {
            let text = self.ask(words).text;
            println!("{} {}:\n{}", self.name, words[0], last_lines(&text));
        }
        println!("{} log:\n{}", self.name, last_lines(&self.log()));
    }
}

fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TOLD_LINES)..].join("\n")
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if thread::panicking() {
            self.tell();
        }
        // Workloads outlive their daemon: only removing the services ends them.
        let listed = self.ask(&["ls", "-q"]);
        let names: Vec<&str> = listed.text.lines().collect();
        if listed.code == Some(0) && !names.is_empty() {
            self.ask(&[&["rm"][..], &names].concat());
            let start = Instant::now();
            let here = ["ps", "-q", "--node", &self.name];
            while !self.ask(&here).text.is_empty() && start.elapsed() < CLEANING {
                thread::yield_now();
            }
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        end_supervisors(&self.directory);
    }
}

/// Kills the supervisors that a daemon left behind, which also ends their replicas. A daemon that a test has killed
/// cannot remove its services itself.
pub(crate) fn end_supervisors(directory: &Path) {
    let directory = directory.display().to_string();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words).into_owned();
        let pid = entry.file_name().to_string_lossy().parse().ok();
        let own = words.contains("__supervise") || words.contains("__hold");
        let is_left = own && words.contains(&directory);
        if let Some(pid) = pid.filter(|_| is_left).and_then(Pid::from_raw) {
            let _ended_meanwhile = kill_process(pid, Signal::KILL);
        }
    }
}

/// Containers and some distributions forbid the namespaces that [`Daemon::start_apart`] needs.
pub(crate) fn can_set_apart() -> bool {
    let (mut command, folder) = (program("true"), Path::new(env!("CARGO_TARGET_TMPDIR")));
    set_apart(&mut command, folder, folder);
    command.output().is_ok_and(|ended| ended.status.success())
}

pub(crate) fn set_apart(command: &mut Command, own: &Path, shared: &Path) {
    let mut apart = program("unshare");
    if !rustix::process::geteuid().is_root() {
        // As root of a user namespace, the daemon would give files an owner that does not exist there.
        apart.args(["--map-current-user", "--keep-caps"]);
    }
    let script = r#"mount --bind "$0" "$1" && shift && exec "$@""#;
    apart
        .args(["--mount", "sh", "-c", script])
        .args([own, shared]);
    apart.arg(command.get_program()).args(command.get_args());
    *command = apart;
}

fn log_of(directory: &Path) -> PathBuf {
    directory.with_extension("log")
}

fn log_to(command: &mut Command, directory: &Path) {
    let log = File::options()
        .create(true)
        .append(true)
        .open(log_of(directory))
        .expect("a log");
    command.stdout(Stdio::null()).stderr(log);
}

fn spawn(directory: &Path, name: &str, address: &str, more: &[&str]) -> Child {
    let mut command = daemon(directory, name, address, more);
    log_to(&mut command, directory);
    command.spawn().expect("it starts")
}

fn daemon(directory: &Path, name: &str, address: &str, more: &[&str]) -> Command {
    let words = up(directory, name, address);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    base(&[&words[..], more].concat())
}

/// Makes a folder that is too large to be protected unasked, and takes no space.
pub(crate) fn make_library(folder: &Path) {
    fs::create_dir_all(folder).expect("a folder");
    let film = File::create(folder.join("film")).expect("a file");
    film.set_len(11 << 30).expect("a sparse file");
}
