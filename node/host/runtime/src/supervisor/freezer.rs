//! The small process that freezes replicas briefly, and thaws them even if the daemon dies.
//!
//! The daemon executes itself as `dunlin __supervise --freeze` and writes one [`Order`] to the process's standard
//! input. The process freezes the replicas and reports that. It thaws them when the time limit expires or the pipe
//! closes, which also happens if the daemon is killed. If both are killed, the next daemon thaws the targets in the
//! record on disk.

mod stuck;

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

use self::stuck::Switch;
use super::cgroup::CgroupPlan;
use super::proc;
use super::record::{ProcessStamp, boot_id, read_json, write_json};

/// The argument that is passed instead of an attempt's directory.
pub(crate) const FREEZE: &str = "--freeze";

/// How long to retry thawing a container. The engine may be restarting.
const THAW_LIMIT: Duration = Duration::from_secs(300);
const THAW_AGAIN: Duration = Duration::from_millis(200);
/// Timeout for a request to the engine.
const ENGINE_LIMIT: Duration = Duration::from_secs(10);
/// Polling interval while waiting for processes to stop.
const LOOK: Duration = Duration::from_millis(1);
/// How long a process may be stuck waiting for a child that it is spawning and that has already stopped. Then both are
/// resumed briefly.
const STUCK: Duration = Duration::from_millis(100);
/// Docker takes a container's state from events, and a late one of the previous pause overwrites it. The kernel knows better.
const OUTDATED: &str = "the container engine has an outdated state of the container";
/// Maximum number of bytes read from an engine's response.
const MAX_ANSWER: u64 = 16 * 1024;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    Container {
        /// The engine's socket.
        engine: PathBuf,
        name: String,
    },
    /// All processes that a supervisor has started.
    Processes {
        supervisor: ProcessStamp,
        cgroup: Option<CgroupPlan>,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) targets: Vec<Target>,
    pub(crate) limit_ms: u64,
    /// The path at which the [`Record`] is stored during the freeze.
    pub(crate) record: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Frozen,
    Failed(String),
    /// The replicas were thawed after this many milliseconds.
    Thawed(u64),
}

/// The targets that may currently be frozen.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The host's boot id. No target survives a reboot.
    boot: String,
    targets: Vec<Target>,
}

/// Carries out the order on standard input.
pub(super) fn main() -> ExitCode {
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    let Ok(order) = read.and_then(|_| Ok(serde_json::from_str::<Order>(&line)?)) else {
        return ExitCode::FAILURE;
    };
    let begun = Instant::now();
    let until = begun + Duration::from_millis(order.limit_ms);
    let (mut touched, mut unanswered) = (Vec::new(), None);
    let result = freeze_all(&order, until, &mut touched, &mut unanswered);
    if result.is_ok() {
        answer(&Answer::Frozen);
        wait_for_end_of_input(until);
    }
    // The engine may yet carry out a pause that has timed out, so its container is thawed again after the answer.
    let late = unanswered.into_iter().filter_map(|stream| {
        let _ended = stream
            .set_read_timeout(Some(THAW_LIMIT))
            .and_then(|()| receive(&stream));
        touched.last()
    });
    for (target, switch) in touched.iter().chain(late) {
        if let Err(error) = target.thaw(switch.as_ref()) {
            answer(&Answer::Failed(format!(
                "{target} is still frozen: {error}"
            )));
            return ExitCode::FAILURE;
        }
    }
    let time = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    // Remove the record only now, because until here the next daemon might have had to thaw the targets.
    let _absent = std::fs::remove_file(&order.record);
    answer(&match result {
        Ok(()) => Answer::Thawed(time),
        Err(error) => Answer::Failed(error.to_string()),
    });
    ExitCode::SUCCESS
}

/// Freezes the targets in order. The caller must thaw those in `touched`, even after an error.
fn freeze_all(
    order: &Order,
    until: Instant,
    touched: &mut Vec<(Target, Option<Switch>)>,
    unanswered: &mut Option<UnixStream>,
) -> io::Result<()> {
    let record = Record {
        boot: boot_id(),
        targets: order.targets.clone(),
    };
    write_json(&order.record, &record)?;
    for target in &order.targets {
        let switch = match target {
            Target::Container { engine, name } => Switch::find(engine, name),
            Target::Processes { .. } => None,
        };
        touched.push((target.clone(), switch.clone()));
        match target {
            Target::Container { engine, name } => {
                match pause((engine, name), switch.as_ref(), until, unanswered)? {
                    Said::Done => {}
                    // A user paused the container, and only that user should unpause it.
                    Said::AsItWas => drop(touched.pop()),
                }
            }
            Target::Processes { supervisor, cgroup } => {
                freeze_processes(*supervisor, cgroup.as_ref(), until)?;
            }
        }
    }
    Ok(())
}

/// On a busy host the engine may give up before all processes have frozen. It thaws them, so it can be asked again.
fn pause(
    (engine, name): (&Path, &str),
    switch: Option<&Switch>,
    until: Instant,
    unanswered: &mut Option<UnixStream>,
) -> io::Result<Said> {
    let mut retries = 0..4;
    loop {
        match receive(unanswered.insert(send(engine, name, "pause")?)) {
            Err(error)
                if error.to_string().contains("unable to freeze")
                    && Instant::now() < until
                    && retries.next().is_some() =>
            {
                *unanswered = None
            }
            Ok(Said::AsItWas) if switch.and_then(Switch::is_frozen) == Some(false) => {
                *unanswered = None;
                if Instant::now() >= until {
                    return Err(io::Error::other(OUTDATED));
                }
                std::thread::sleep(THAW_AGAIN);
            }
            result => return result.inspect(|_| *unanswered = None),
        }
    }
}

fn answer(answer: &Answer) {
    let mut text = serde_json::to_vec(answer).unwrap_or_default();
    text.push(b'\n');
    // The daemon may be gone.
    let mut out = io::stdout().lock();
    let _gone = out.write_all(&text).and_then(|()| out.flush());
}

fn wait_for_end_of_input(until: Instant) {
    let stdin = io::stdin();
    while let left = until.saturating_duration_since(Instant::now())
        && !left.is_zero()
    {
        let timeout = Timespec::try_from(left).ok();
        let mut input = [PollFd::new(&stdin, PollFlags::IN)];
        match rustix::event::poll(&mut input, timeout.as_ref()) {
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            // The daemon writes nothing more, so this is EOF.
            Ok(_) | Err(_) => return,
        }
    }
}

/// Thaws the targets of a freezer that was killed together with its daemon.
pub(crate) fn recover(record: &Path) {
    let Ok(left) = read_json::<Record>(record) else {
        return;
    };
    if left.boot == boot_id() {
        for target in &left.targets {
            if let Err(error) = target.thaw(None) {
                tracing::warn!(?target, %error, "a replica may have been left frozen");
            }
        }
    }
    let _absent = std::fs::remove_file(record);
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Container { name, .. } => write!(f, "container {name}"),
            Self::Processes { supervisor, .. } => {
                write!(f, "what process {} has started", supervisor.pid)
            }
        }
    }
}

impl Target {
    fn thaw(&self, switch: Option<&Switch>) -> io::Result<()> {
        match self {
            Self::Container { engine, name } => {
                let until = Instant::now() + THAW_LIMIT;
                let checked = |said| match said {
                    Ok(Said::AsItWas) if switch.and_then(Switch::is_frozen) == Some(true) => {
                        Err(io::Error::other(OUTDATED))
                    }
                    other => other,
                };
                let mut said = checked(ask(engine, name, "unpause"));
                while let Err(error) = &said
                    && Instant::now() < until
                {
                    let stuck = switch.filter(|_| error.kind() == io::ErrorKind::WouldBlock);
                    let set = |is_frozen| stuck.iter().for_each(|switch| switch.set(is_frozen));
                    set(false);
                    std::thread::sleep(THAW_AGAIN);
                    // The engine only resumes a container that it finds frozen.
                    set(true);
                    said = ask(engine, name, "unpause");
                    if said.is_ok() {
                        set(false);
                    }
                    said = checked(said);
                }
                said.map(drop)
            }
            Self::Processes { supervisor, cgroup } => {
                if let Some(cgroup) = cgroup {
                    cgroup.thaw();
                }
                for pid in members(*supervisor, cgroup.as_ref()) {
                    signal(pid, Signal::CONT);
                }
                Ok(())
            }
        }
    }
}

pub(super) enum Said {
    Done,
    /// The container was already in that state, or no longer exists.
    AsItWas,
}

/// Asks an engine to pause, unpause or kill a container.
pub(super) fn ask(engine: &Path, name: &str, what: &str) -> io::Result<Said> {
    receive(&send(engine, name, what)?)
}

fn send(engine: &Path, name: &str, what: &str) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(engine)?;
    stream.set_read_timeout(Some(ENGINE_LIMIT))?;
    stream.set_write_timeout(Some(ENGINE_LIMIT))?;
    let request = format!(
        "POST /containers/{name}/{what} HTTP/1.1\r\nHost: engine\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    Ok(stream)
}

fn receive(stream: &UnixStream) -> io::Result<Said> {
    let mut answer = BufReader::new(stream.take(MAX_ANSWER));
    let mut first = String::new();
    answer.read_line(&mut first)?;
    let status = first.split(' ').nth(1).unwrap_or_default();
    if status == "204" || status == "200" {
        return Ok(Said::Done);
    }
    let mut rest = String::new();
    // If the body cannot be read, the status code must suffice.
    let _cut = answer.read_to_string(&mut rest);
    // Extract the response's only JSON object, whatever framing surrounds it.
    let body = rest.find('{').zip(rest.rfind('}'));
    let message = body
        .and_then(|(from, to)| rest.get(from..=to))
        .unwrap_or_default();
    let is_so = ["already paused", "not paused", "not running"]
        .iter()
        .any(|said| message.contains(said));
    match status {
        "304" | "404" => Ok(Said::AsItWas),
        _ if is_so => Ok(Said::AsItWas),
        _ => {
            let text = format!("the container engine says {status}: {message}");
            Err(io::Error::other(text))
        }
    }
}

/// Freezes through the cgroup if it supports that, and stops any processes outside it with signals.
fn freeze_processes(
    supervisor: ProcessStamp,
    cgroup: Option<&CgroupPlan>,
    until: Instant,
) -> io::Result<()> {
    let in_group = cgroup.filter(|cgroup| cgroup.freeze());
    let mut stuck = Instant::now() + STUCK;
    // A second pass finds processes that were forked before their parents stopped.
    let mut looked = false;
    loop {
        let frozen: BTreeSet<i32> = in_group
            .map(CgroupPlan::members)
            .into_iter()
            .flatten()
            .collect();
        let others = members(supervisor, cgroup)
            .into_iter()
            .filter(|pid| !frozen.contains(pid));
        let moving: Vec<i32> = others.filter(|pid| !proc::stands_still(*pid)).collect();
        let all_stand = moving.is_empty() && in_group.is_none_or(CgroupPlan::is_frozen);
        if all_stand && looked {
            return Ok(());
        }
        looked = all_stand;
        if all_stand {
            continue;
        }
        if stuck <= Instant::now() {
            let all = members(supervisor, cgroup);
            all.into_iter().for_each(|pid| signal(pid, Signal::CONT));
            stuck = Instant::now() + STUCK;
        } else {
            moving.into_iter().for_each(|pid| signal(pid, Signal::STOP));
        }
        if Instant::now() >= until {
            return Err(io::Error::other("its processes did not freeze in time"));
        }
        std::thread::sleep(LOOK);
    }
}

/// All processes that a supervisor has started, and the commands that users run beside them.
fn members(supervisor: ProcessStamp, cgroup: Option<&CgroupPlan>) -> BTreeSet<i32> {
    let mut found: BTreeSet<i32> = cgroup
        .map(CgroupPlan::members)
        .into_iter()
        .flatten()
        .collect();
    if proc::is_same(supervisor) {
        let children = proc::children();
        let mut parents = vec![supervisor.pid];
        while let Some(parent) = parents.pop() {
            let started = children.get(&parent).into_iter().flatten();
            started.for_each(|child| {
                found.insert(*child);
                parents.push(*child);
            });
        }
    }
    found
}

fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        // The process may have exited.
        let _ended = rustix::process::kill_process(pid, signal);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::process::{Command, Stdio};

    use super::*;

    /// Longer than anything takes on a busy machine; only a failing test waits so long.
    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn what_starts_programs_all_the_time_stands_still_and_goes_on() {
        let folder = tempfile::tempdir().unwrap();
        let count = folder.path().join("count");
        let length = || std::fs::metadata(&count).map_or(0, |found| found.len());
        // The outer shell stands in for the supervisor.
        let script = "sh -c 'while :; do env true | env cat; echo >> count; done' & wait";
        let mut outer = Command::new("setsid")
            .args(["sh", "-c", script])
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let supervisor = proc::stamp(i32::try_from(outer.id()).unwrap()).unwrap();
        let until = Instant::now() + PATIENCE;
        let goes_on = || {
            let before = length();
            while length() == before {
                assert!(Instant::now() < until, "it does nothing");
                std::thread::yield_now();
            }
        };
        let target = Target::Processes {
            supervisor,
            cgroup: None,
        };
        for _ in 0..20 {
            goes_on();
            freeze_processes(supervisor, None, until).unwrap();
            let all = members(supervisor, None);
            assert!(!all.is_empty());
            assert!(all.into_iter().all(proc::stands_still));
            target.thaw(None).unwrap();
        }
        goes_on();
        crate::supervisor::session::kill(supervisor);
        outer.wait().unwrap();
    }

    #[test]
    fn engines_pause_containers_that_are_not_paused_already() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let answers = [
            "HTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.1 409 Conflict\r\nContent-Length: 46\r\n\r\n{\"message\":\"Container web is already paused\"}\n",
            "HTTP/1.1 404 Not Found\r\n\r\n{\"message\":\"No such container: web\"}",
            "HTTP/1.1 500 Internal Server Error\r\n\r\n{\"message\":\"cannot freeze\"}",
        ];
        let engine = std::thread::spawn(move || {
            answers.map(|answer| {
                let (stream, _) = listener.accept().unwrap();
                let mut asked = BufReader::new(&stream);
                let mut first = String::new();
                asked.read_line(&mut first).unwrap();
                (&stream).write_all(answer.as_bytes()).unwrap();
                first
            })
        });
        let pause = || ask(&socket, "web", "pause");
        assert!(matches!(pause(), Ok(Said::Done)));
        assert!(matches!(pause(), Ok(Said::AsItWas)));
        assert!(matches!(pause(), Ok(Said::AsItWas)));
        let failed = pause().map(drop).unwrap_err().to_string();
        assert!(
            failed.contains("500") && failed.contains("cannot freeze"),
            "{failed}"
        );
        let asked = engine.join().unwrap();
        assert_eq!(asked[0], "POST /containers/web/pause HTTP/1.1\r\n");
    }

    #[test]
    fn pause_is_repeated_when_the_engine_could_not_freeze_in_time() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("engine");
        let listener = UnixListener::bind(&socket).unwrap();
        let engine = std::thread::spawn(move || {
            for answer in [
                "HTTP/1.1 500 Error\r\n\r\n{\"message\":\"OCI runtime pause failed: unable to freeze\"}",
                "HTTP/1.1 204 No Content\r\n\r\n",
            ] {
                let (stream, _) = listener.accept().unwrap();
                BufReader::new(&stream)
                    .read_line(&mut String::new())
                    .unwrap();
                (&stream).write_all(answer.as_bytes()).unwrap();
            }
        });
        let until = Instant::now() + ENGINE_LIMIT;
        assert!(matches!(
            pause((&socket, "web"), None, until, &mut None),
            Ok(Said::Done)
        ));
        engine.join().unwrap();
    }
}
