//! The small process that freezes replicas for a moment, and thaws them whatever becomes of the daemon.
//!
//! The daemon executes itself as `dunlin __supervise --freeze` and writes one [`Order`] to its standard input. It
//! freezes, says so, and thaws when that pipe closes, which a killed daemon does too, or when the time is over.
//! Should both be killed, the next daemon thaws what the record on disk names.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

use super::cgroup::CgroupPlan;
use super::proc;
use super::record::{ProcessStamp, boot_id, read_json, write_json};

/// Stands in place of an attempt's directory.
pub(crate) const FREEZE: &str = "--freeze";

/// How long an engine is asked again to thaw a container: it may be about to restart, and only it can.
const THAW_LIMIT: Duration = Duration::from_secs(300);
const THAW_AGAIN: Duration = Duration::from_millis(200);
/// Time for an engine to answer.
const ENGINE_LIMIT: Duration = Duration::from_secs(10);
/// Pause between two looks at processes that are about to stand still.
const LOOK: Duration = Duration::from_millis(1);
/// How long a program may wait for one that it starts, which stands still already: then both go on for a moment.
const STUCK: Duration = Duration::from_millis(100);
/// The most that is read of an engine's answer.
const MAX_ANSWER: u64 = 16 * 1024;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    Container {
        /// The engine's socket.
        engine: PathBuf,
        name: String,
    },
    /// All that a supervisor has started.
    Processes {
        supervisor: ProcessStamp,
        cgroup: Option<CgroupPlan>,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) targets: Vec<Target>,
    pub(crate) limit_ms: u64,
    /// Where [`Record`] is kept meanwhile.
    pub(crate) record: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Frozen,
    Failed(String),
    /// After so many milliseconds.
    Thawed(u64),
}

/// What may be frozen now.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// All of it ends with the boot.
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
    let mut touched = Vec::new();
    let result = freeze_all(&order, until, &mut touched);
    if result.is_ok() {
        answer(&Answer::Frozen);
        wait_for_end_of_input(until);
    }
    for target in &touched {
        if let Err(error) = target.thaw() {
            answer(&Answer::Failed(format!(
                "{target} is still frozen: {error}"
            )));
            return ExitCode::FAILURE;
        }
    }
    let time = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    // Only now: until here the next daemon may have to do it.
    let _absent = std::fs::remove_file(&order.record);
    answer(&match result {
        Ok(()) => Answer::Thawed(time),
        Err(error) => Answer::Failed(error.to_string()),
    });
    ExitCode::SUCCESS
}

/// Freezes one after the other. Those that were `touched` have to be thawed, also after an error.
fn freeze_all(order: &Order, until: Instant, touched: &mut Vec<Target>) -> io::Result<()> {
    let record = Record {
        boot: boot_id(),
        targets: order.targets.clone(),
    };
    write_json(&order.record, &record)?;
    for target in &order.targets {
        touched.push(target.clone());
        match target {
            Target::Container { engine, name } => match ask(engine, name, "pause")? {
                Said::Done => {}
                // By a person, who alone ends that.
                Said::AsItWas => drop(touched.pop()),
            },
            Target::Processes { supervisor, cgroup } => {
                freeze_processes(*supervisor, cgroup.as_ref(), until)?;
            }
        }
    }
    Ok(())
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
            // The daemon writes nothing more: this is the end.
            Ok(_) | Err(_) => return,
        }
    }
}

/// Thaws what a freezer has left that was killed together with its daemon.
pub(crate) fn recover(record: &Path) {
    let Ok(left) = read_json::<Record>(record) else {
        return;
    };
    if left.boot == boot_id() {
        for target in &left.targets {
            if let Err(error) = target.thaw() {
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
    fn thaw(&self) -> io::Result<()> {
        match self {
            Self::Container { engine, name } => {
                let until = Instant::now() + THAW_LIMIT;
                loop {
                    match ask(engine, name, "unpause") {
                        Err(_) if Instant::now() < until => std::thread::sleep(THAW_AGAIN),
                        said => return said.map(drop),
                    }
                }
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
    /// It was so before, or there is no such container any more.
    AsItWas,
}

/// Has an engine pause a container, let it go on, or kill it.
pub(super) fn ask(engine: &Path, name: &str, what: &str) -> io::Result<Said> {
    let mut stream = UnixStream::connect(engine)?;
    stream.set_read_timeout(Some(ENGINE_LIMIT))?;
    stream.set_write_timeout(Some(ENGINE_LIMIT))?;
    let request = format!(
        "POST /containers/{name}/{what} HTTP/1.1\r\nHost: engine\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = BufReader::new(stream.take(MAX_ANSWER));
    let mut first = String::new();
    answer.read_line(&mut first)?;
    let status = first.split(' ').nth(1).unwrap_or_default();
    if status == "204" || status == "200" {
        return Ok(Said::Done);
    }
    let mut rest = String::new();
    // Without the reason, the status has to do.
    let _cut = answer.read_to_string(&mut rest);
    // The answer's only object, whatever frames it.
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

/// Freezes by the control group where there is one that can, and by signals what is not in it.
fn freeze_processes(
    supervisor: ProcessStamp,
    cgroup: Option<&CgroupPlan>,
    until: Instant,
) -> io::Result<()> {
    let in_group = cgroup.filter(|cgroup| cgroup.freeze());
    let mut stuck = Instant::now() + STUCK;
    // What they have started until they stood still shows in a second look.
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

/// Everything that a supervisor has started, and what people run beside it.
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
        // It may have ended.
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
        // The outer shell stands for the supervisor.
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
            target.thaw().unwrap();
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
}
