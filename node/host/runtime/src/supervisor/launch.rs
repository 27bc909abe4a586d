//! Starting the workload.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, PidfdFlags, Signal};

use super::cgroup::CgroupPlan;
use super::ports::{self, Ports};
use super::record::{GivenPort, LaunchSpec, Paths, RunRecord, boot_id};
use super::{Refusal, console, names, proc, sys};
use crate::Deadline;

#[derive(Debug)]
pub(super) struct Launched {
    pub(super) record: RunRecord,
    /// The workload's first process.
    pub(super) leader: Pid,
    /// A pidfd that becomes readable when the leader ends.
    pub(super) leader_fd: OwnedFd,
    /// The pipes of its output, unless a client has them.
    pub(super) out: Option<OwnedFd>,
    pub(super) err: Option<OwnedFd>,
    pub(super) control: File,
    pub(super) cgroup: Option<CgroupPlan>,
    /// The deadline by which the workload must be dead, unless it is extended.
    pub(super) dead_by: Option<Deadline>,
    /// Becomes readable at SIGTERM, and says how to stop the workload then.
    pub(super) on_term: Option<(OwnedFd, (i32, u64))>,
    /// Size in bytes at which the log file is rotated.
    pub(super) log_file_bytes: u64,
    /// Keeps the workload's ports reserved.
    pub(super) _ports: Ports,
}

impl Launched {
    /// Kills the workload, because its run record could not be written.
    pub(super) fn abandon(self) {
        let _ = rustix::process::kill_process_group(self.leader, Signal::KILL);
        if let Some(cgroup) = &self.cgroup {
            cgroup.kill_all();
        }
        let _ = rustix::process::waitpid(Some(self.leader), rustix::process::WaitOptions::empty());
        if let Some(cgroup) = &self.cgroup {
            cgroup.remove();
        }
    }
}

pub(super) fn launch(paths: &Paths, spec: &LaunchSpec) -> Result<Launched, Refusal> {
    // Orphans of the workload are reparented to this process instead of init, so that it can kill them.
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    let user = spec.user.as_deref().map(User::find).transpose()?;
    let program = program(spec)?;
    let working_dir = working_dir(paths, spec, user.as_ref())?;
    for volume in &spec.volumes {
        give(volume, user.as_ref())?;
    }
    let ports = ports::choose(&spec.ports, spec.address)?;
    let control = open_control(&paths.control())
        .map_err(|e| Refusal::transient(format!("cannot make the control pipe: {e}")))?;
    let (cgroup, mut notes) = enter_cgroup(spec.cgroup.as_ref());
    if let Some(text) = &spec.resolv_conf {
        notes.extend(names::give(paths, text).err());
    }

    let mut command = Command::new(&program);
    command
        .arg0(&spec.argv[0])
        .args(&spec.argv[1..])
        .current_dir(&working_dir);
    connect(&mut command, spec.console)
        .map_err(|e| Refusal::transient(format!("cannot take its input and output: {e}")))?;
    set_environment(&mut command, spec, &ports.given, user.as_ref());
    if let Some(user) = &user
        && !user.is_self()
    {
        command.uid(user.uid).gid(user.gid);
    }
    let procs = cgroup.as_ref().map(CgroupPlan::open_procs);
    sys::bind_to_parent(&mut command, procs.unwrap_or_default());
    let running = without_oom_protection(|| spawn(command, notes, &ports));
    match running {
        Ok((record, leader, leader_fd, out, err)) => Ok(Launched {
            record,
            leader,
            leader_fd,
            out,
            err,
            control,
            cgroup,
            dead_by: spec.dead_by,
            on_term: spec
                .on_term
                .and_then(|stop| Some((sys::catch_term()?, stop))),
            log_file_bytes: spec.log_file_bytes,
            _ports: ports,
        }),
        Err(error) => {
            if let Some(cgroup) = &cgroup {
                cgroup.remove();
            }
            Err(cannot_execute(&program, &error))
        }
    }
}

/// Gives the workload its input and output, and a process group of its own.
fn connect(command: &mut Command, console: Option<console::Kind>) -> io::Result<()> {
    let [input, output, error] = match console {
        Some(_) => console::unpack()?.map(Stdio::from),
        None => [Stdio::null(), Stdio::piped(), Stdio::piped()],
    };
    command.stdin(input).stdout(output).stderr(error);
    if console == Some(console::Kind::Terminal) {
        sys::take_terminal(command);
    } else {
        command.process_group(0);
    }
    Ok(())
}

/// The workload must not inherit the daemon's protection from the OOM killer.
fn without_oom_protection<T>(spawn: impl FnOnce() -> T) -> T {
    const SCORE: &str = "/proc/self/oom_score_adj";
    let own = std::fs::read_to_string(SCORE)
        .ok()
        .filter(|own| own.starts_with('-') && std::fs::write(SCORE, "0").is_ok());
    let spawned = spawn();
    let _best_effort = own.map(|own| std::fs::write(SCORE, own));
    spawned
}

type Spawned = (RunRecord, Pid, OwnedFd, Option<OwnedFd>, Option<OwnedFd>);

fn spawn(mut command: Command, notes: Vec<String>, ports: &Ports) -> io::Result<Spawned> {
    let mut child = command.spawn()?;
    let missing = || io::Error::from(io::ErrorKind::BrokenPipe);
    let leader = i32::try_from(child.id())
        .ok()
        .and_then(Pid::from_raw)
        .ok_or_else(missing)?;
    let leader_fd = rustix::process::pidfd_open(leader, PidfdFlags::empty())?;
    let out = child.stdout.take().map(OwnedFd::from);
    let err = child.stderr.take().map(OwnedFd::from);
    for pipe in out.iter().chain(&err) {
        rustix::fs::fcntl_setfl(pipe, OFlags::NONBLOCK)?;
    }
    let me = rustix::process::getpid().as_raw_nonzero().get();
    let record = RunRecord {
        boot: boot_id(),
        supervisor: proc::stamp(me).ok_or_else(missing)?,
        // A child that has ended at once is a zombie until it is reaped, and still has a stamp.
        workload: proc::stamp(leader.as_raw_nonzero().get()).ok_or_else(missing)?,
        ports: ports.given.clone(),
        notes,
    };
    Ok((record, leader, leader_fd, out, err))
}

fn cannot_execute(program: &Path, error: &io::Error) -> Refusal {
    let program = program.display();
    match error.kind() {
        io::ErrorKind::NotFound => Refusal::permanent(format!(
            "cannot execute {program}: the interpreter it names is not on this node"
        )),
        io::ErrorKind::PermissionDenied => Refusal::permanent(format!(
            "cannot execute {program}: permission denied (is it executable, and may the user \
             enter the working directory?)"
        )),
        io::ErrorKind::InvalidInput => {
            Refusal::permanent("its command or environment holds a NUL byte")
        }
        _ if error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error()) => {
            Refusal::permanent(format!(
                "cannot execute {program}: it is not a program for this machine"
            ))
        }
        _ => Refusal::transient(format!("cannot execute {program}: {error}")),
    }
}

fn enter_cgroup(plan: Option<&CgroupPlan>) -> (Option<CgroupPlan>, Vec<String>) {
    let Some(plan) = plan else {
        return (None, Vec::new());
    };
    match plan.create() {
        Ok(()) => (Some(plan.clone()), plan.apply_limits()),
        Err(error) => (None, vec![format!("limits not enforced: {error}")]),
    }
}

/// The FIFO is opened for reading and writing, so that it never reports EOF when a writer closes it.
fn open_control(path: &Path) -> io::Result<File> {
    match rustix::fs::mkfifoat(rustix::fs::CWD, path, Mode::RUSR | Mode::WUSR) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0);
    File::options()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(path)
}

/// Gives the command the workload's environment and nothing of this process's.
pub(super) fn set_environment(
    command: &mut Command,
    spec: &LaunchSpec,
    ports: &[GivenPort],
    user: Option<&User>,
) {
    command.env_clear();
    if let Some(user) = user {
        command.env("HOME", &user.home).env("USER", &user.name);
    } else if let Some(home) = std::env::var_os("HOME") {
        command.env("HOME", home);
    }
    command.env("HOST", spec.address.to_string());
    command.envs(&spec.environment);
    for given in ports {
        command.env(
            format!("DUNLIN_PORT_{}", given.target),
            given.port.to_string(),
        );
    }
    if let Some(first) = ports.first() {
        command.env("PORT", first.port.to_string());
    }
}

/// Checks that a workload's program, user and directory exist.
pub(crate) fn check(spec: &LaunchSpec) -> Result<(), Refusal> {
    spec.user.as_deref().map(User::find).transpose()?;
    program(spec)?;
    named_directory(spec).transpose().map(drop)
}

/// Finds the program: `dunlin` is this very executable, so that examples need no installation.
pub(super) fn program(spec: &LaunchSpec) -> Result<PathBuf, Refusal> {
    let name = spec
        .argv
        .first()
        .filter(|name| !name.is_empty())
        .ok_or_else(|| Refusal::permanent("it has no command to run"))?;
    if name == "dunlin" {
        return Ok(spec.dunlin.clone());
    }
    if name.contains('/') {
        let path = match &spec.working_dir {
            Some(directory) => directory.join(name),
            None => PathBuf::from(name),
        };
        return match path.is_file() {
            true => Ok(path),
            false => Err(Refusal::permanent(format!(
                "no program '{name}' on this node"
            ))),
        };
    }
    let search = spec.environment.get("PATH").map_or("", String::as_str);
    std::env::split_paths(search)
        .map(|directory| directory.join(name))
        .find(|path| {
            path.metadata()
                .is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
        })
        .ok_or_else(|| Refusal::permanent(format!("no program '{name}' on this node's PATH")))
}

/// The workload's working directory. Creates it if it is the attempt's own directory.
pub(super) fn working_dir(
    paths: &Paths,
    spec: &LaunchSpec,
    user: Option<&User>,
) -> Result<PathBuf, Refusal> {
    if let Some(directory) = named_directory(spec) {
        return directory;
    }
    // Another user may not enter the daemon's data directory.
    if let Some(user) = user.filter(|user| !user.is_self()) {
        return Ok(match user.home.is_dir() {
            true => user.home.clone(),
            false => PathBuf::from("/"),
        });
    }
    let directory = paths.work();
    std::fs::create_dir_all(&directory)
        .map_err(|e| Refusal::transient(format!("cannot make {}: {e}", directory.display())))?;
    Ok(directory)
}

/// The directory that the specification names.
fn named_directory(spec: &LaunchSpec) -> Option<Result<PathBuf, Refusal>> {
    let directory = spec.working_dir.as_ref()?;
    Some(match directory.is_dir() {
        true => Ok(directory.clone()),
        false => Err(Refusal::permanent(format!(
            "no working directory {} on this node",
            directory.display()
        ))),
    })
}

pub(super) fn give(volume: &Path, user: Option<&User>) -> Result<(), Refusal> {
    let Some(user) = user.filter(|user| !user.is_self()) else {
        return Ok(());
    };
    std::os::unix::fs::chown(volume, Some(user.uid), Some(user.gid))
        .map_err(|e| Refusal::transient(format!("cannot hand over {}: {e}", volume.display())))
}

/// Resolves `user[:group]` to ids on this host, for files that this user should own.
pub(crate) fn user_ids(text: &str) -> Result<(u32, u32), String> {
    let user = User::find(text).map_err(|refusal| refusal.reason)?;
    Ok((user.uid, user.gid))
}

#[derive(Debug)]
pub(super) struct User {
    name: String,
    pub(super) uid: u32,
    pub(super) gid: u32,
    home: PathBuf,
}

impl User {
    /// Finds `user[:group]`, each a name or a number, in this host's files.
    pub(super) fn find(text: &str) -> Result<Self, Refusal> {
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let group = std::fs::read_to_string("/etc/group").unwrap_or_default();
        let user = Self::parse(text, &passwd, &group)?;
        if !user.is_self() && !rustix::process::geteuid().is_root() {
            return Err(Refusal::permanent(format!(
                "running as '{text}' needs a daemon with root"
            )));
        }
        Ok(user)
    }

    fn parse(text: &str, passwd: &str, groups: &str) -> Result<Self, Refusal> {
        let (name, group) = match text.split_once(':') {
            Some((name, group)) => (name, Some(group)),
            None => (text, None),
        };
        let unknown =
            |what: &str, name: &str| Refusal::permanent(format!("no {what} '{name}' on this node"));
        let entry = passwd.lines().find_map(|line| {
            let fields: Vec<&str> = line.split(':').collect();
            let hit = fields.len() >= 6 && (fields[0] == name || fields[2] == name);
            hit.then(|| Some((fields[2].parse().ok()?, fields[3].parse().ok()?, fields[5])))?
        });
        let (uid, own_gid, home) = match entry {
            Some(entry) => entry,
            None => (
                name.parse().ok().ok_or_else(|| unknown("user", name))?,
                0,
                "/",
            ),
        };
        let gid = match group {
            None => own_gid,
            Some(group) => groups
                .lines()
                .find_map(|line| {
                    let fields: Vec<&str> = line.split(':').collect();
                    let hit = fields.len() >= 3 && fields[0] == group;
                    hit.then(|| fields[2].parse().ok())?
                })
                .or_else(|| group.parse().ok())
                .ok_or_else(|| unknown("group", group))?,
        };
        Ok(Self {
            name: name.to_owned(),
            uid,
            gid,
            home: PathBuf::from(home),
        })
    }

    /// Whether this is the user that the daemon runs as.
    pub(super) fn is_self(&self) -> bool {
        self.uid == rustix::process::geteuid().as_raw()
            && self.gid == rustix::process::getegid().as_raw()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:www:/srv:/bin/false\nbad";
    const GROUP: &str = "root:x:0:\nstaff:x:50:a,b";

    #[test]
    fn users_are_found_by_name_and_number() {
        let table = [
            ("web", Some((33, 34, "/srv"))),
            ("33", Some((33, 34, "/srv"))),
            ("web:staff", Some((33, 50, "/srv"))),
            ("web:7", Some((33, 7, "/srv"))),
            ("1234", Some((1234, 0, "/"))),
            ("1234:1235", Some((1234, 1235, "/"))),
            ("nobody-here", None),
            ("web:nobody-here", None),
            ("", None),
        ];
        for (text, expected) in table {
            let user = User::parse(text, PASSWD, GROUP).ok();
            let found = user
                .as_ref()
                .map(|u| (u.uid, u.gid, u.home.to_str().unwrap()));
            assert_eq!(found, expected, "{text}");
        }
    }
}
