//! A separate container engine for each host: a dockerd in the host's network namespace.
//!
//! The engine also gets a mount namespace with an empty `/run/docker`, because several dockerds on one machine would
//! otherwise share that folder. Its mounts disappear when its last process exits.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use super::net::LabError;

/// The base image of every lab engine: a static busybox, and bash with its libraries. Bash is needed because only a
/// program linked to the host's C library resolves names as real programs do.
pub const IMAGE: &str = "dunlin-lab:latest";

/// Derived images that behave like real ones: they declare a port, a data volume and a stop signal. Their program is
/// the file `images/serve`.
const SERVERS: [(&str, &str); 2] = [
    (
        "dunlin-lab-db:latest",
        "VOLUME /data\nEXPOSE 5432\nENV DEFAULT_PORT=5432\n",
    ),
    ("dunlin-lab-web:latest", "ENV DEFAULT_PORT=8000\n"),
];

const SERVE: &str = include_str!("images/serve");

/// How long an engine may take to stop before it is killed.
const PATIENCE: Duration = Duration::from_secs(15);

/// How long containerd may outlive the engine. It is killed together with the engine.
const HELPER_PATIENCE: Duration = Duration::from_secs(5);

const BIN: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/usr/sbin"];

/// A container engine, which is stopped when dropped.
#[derive(Debug)]
pub(super) struct Engine {
    namespace: String,
    folder: PathBuf,
    /// Whether containers keep running when the engine stops.
    keeps: bool,
    /// The size of an empty disk that it gets at each power-on, if any.
    pub(super) disk: Option<&'static str>,
    child: Option<Child>,
    stopped: bool,
    /// The mount namespace of a stopped engine. The next engine reuses it, because the containers need their mounts.
    mounts: Option<File>,
}

/// Why no lab with engines can run on this machine, if none can.
pub(super) fn missing() -> Option<String> {
    // Only root can read this folder.
    if fs::read_dir("/proc/1/fd").is_err() {
        return Some("it needs root".to_owned());
    }
    [
        "dockerd",
        "docker",
        "docker-registry",
        "busybox",
        "bash",
        "unshare",
    ]
    .into_iter()
    .find(|name| program(name).is_none())
    .map(|name| format!("there is no {name} on this machine"))
}

fn program(name: &str) -> Option<PathBuf> {
    BIN.iter()
        .map(|folder| Path::new(folder).join(name))
        .find(|path| path.exists())
}

/// Copies bash and the libraries that `ldd` lists into the image, at their host paths.
fn put_bash(image: &Path) -> Result<(), LabError> {
    let trouble = |e: std::io::Error| LabError::new("make an image", e);
    let bash = program("bash").ok_or_else(|| LabError::broken("no bash"))?;
    let needs = checked(
        "ask what bash needs",
        Command::new("ldd").arg(&bash).output(),
    )?;
    let libraries = needs
        .split_whitespace()
        .filter(|word| word.starts_with('/'));
    for source in libraries.map(Path::new) {
        let target = image.join(source.strip_prefix("/").unwrap_or(source));
        if let Some(folder) = target.parent() {
            fs::create_dir_all(folder).map_err(trouble)?;
        }
        fs::copy(source, target).map_err(trouble)?;
    }
    fs::copy(&bash, image.join("bin/bash")).map_err(trouble)?;
    Ok(())
}

impl Engine {
    pub(super) fn new(namespace: String, folder: PathBuf, keeps: bool) -> Self {
        Self {
            namespace,
            folder,
            keeps,
            disk: None,
            child: None,
            stopped: false,
            mounts: None,
        }
    }

    /// Starts the engine unless it is running. It takes a while to respond.
    pub(super) fn start(&mut self) -> Result<(), LabError> {
        if self.child.is_some() {
            return Ok(());
        }
        let trouble = |e: std::io::Error| LabError::new("start a container engine", e);
        fs::create_dir_all(&self.folder).map_err(trouble)?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder.join("log"))
            .map_err(trouble)?;
        // Pid files that outlived an engine would keep the next one from starting.
        let _none_at_first = fs::remove_file(self.folder.join("pid"));
        self.forget_helper();
        let data = self.data().display().to_string();
        let disk = self
            .disk
            .map(|size| format!("mount -t tmpfs -o size={size} lab '{data}' && "));
        let disk = disk.unwrap_or_default();
        let prepare =
            format!("mkdir -p /run/docker && mount -t tmpfs lab /run/docker && {disk}exec \"$@\"");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace));
        match &self.mounts {
            Some(mounts) => {
                let (lab, file) = (std::process::id(), mounts.as_raw_fd());
                command.arg(format!("--mount=/proc/{lab}/fd/{file}"))
            }
            None => command.args(["unshare", "--mount", "sh", "-c", &prepare, "sh"]),
        };
        // `tests/labs/harness/engines` names a program that starts another engine.
        match std::env::var_os("DUNLIN_LAB_ENGINE") {
            Some(other) => command.arg(other).arg(&self.folder),
            None => command
                .arg("dockerd")
                .arg("--data-root")
                .arg(self.data())
                .arg("--exec-root")
                .arg(self.folder.join("exec"))
                .arg("--pidfile")
                .arg(self.folder.join("pid"))
                .args(["--host", &self.address(), "--insecure-registry"]),
        };
        command
            .arg(super::registry::ADDRESS)
            .args(self.keeps.then_some("--live-restore"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(trouble)?)
            .stderr(log);
        self.child = Some(command.spawn().map_err(trouble)?);
        self.stopped = false;
        Ok(())
    }

    /// Waits until the containerd of an exited engine is gone too, and removes its pid file. If the process was not
    /// reaped or its pid was reused, the next engine would wait for it for ever.
    fn forget_helper(&self) {
        let file = self.folder.join("exec/containerd/containerd.pid");
        let Ok(pid) = fs::read_to_string(&file) else {
            return;
        };
        let line = format!("/proc/{}/cmdline", pid.trim());
        let data = self.folder.display().to_string();
        let runs = || fs::read_to_string(&line).is_ok_and(|line| line.contains(&data));
        let start = Instant::now();
        while runs() && start.elapsed() < HELPER_PATIENCE {
            std::thread::sleep(Duration::from_millis(10));
        }
        if !runs() {
            let _gone_already = fs::remove_file(file);
        }
    }

    /// How the engine exited, if it did so unexpectedly.
    pub(super) fn ended(&mut self) -> Option<String> {
        let status = match &mut self.child {
            Some(child) if !self.stopped => child.try_wait().ok().flatten()?,
            Some(_) | None => return None,
        };
        let log = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        let last = log.lines().last().unwrap_or_default();
        Some(format!("{status}, after: {last}"))
    }

    /// The engine's address in the format of `DOCKER_HOST`.
    pub(super) fn address(&self) -> String {
        format!("unix://{}", self.folder.join("sock").display())
    }

    /// The engine's process; the launcher replaces itself with it by `exec`.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(super) fn answers(&self) -> bool {
        self.docker(&["version"]).is_ok()
    }

    pub(super) fn load_image(&self) -> Result<(), LabError> {
        let trouble = |e: std::io::Error| LabError::new("make an image", e);
        let bin = self.folder.join("image/bin");
        fs::create_dir_all(&bin).map_err(trouble)?;
        let busybox = program("busybox").ok_or_else(|| LabError::broken("no busybox"))?;
        fs::copy(busybox, bin.join("busybox")).map_err(trouble)?;
        symlink("busybox", bin.join("sleep")).map_err(trouble)?;
        for name in ["cat", "chmod", "mkdir", "touch"] {
            symlink("busybox", bin.join(name)).map_err(trouble)?;
        }
        fs::write(bin.join("serve"), SERVE).map_err(trouble)?;
        let all_may = fs::Permissions::from_mode(0o755);
        fs::set_permissions(bin.join("serve"), all_may).map_err(trouble)?;
        put_bash(&self.folder.join("image"))?;
        let archive = self.folder.join("image.tar");
        let packed = Command::new("tar")
            .arg("-C")
            .arg(self.folder.join("image"))
            .arg("-cf")
            .arg(&archive)
            .arg(".")
            .output();
        checked("pack an image", packed)?;
        let archive = archive.display().to_string();
        self.docker(&["import", &archive, IMAGE])?;
        SERVERS.iter().try_for_each(|(name, says)| {
            let folder = self.folder.join("build");
            fs::create_dir_all(&folder).map_err(trouble)?;
            let file = format!("FROM {IMAGE}\n{says}STOPSIGNAL SIGINT\nCMD [\"/bin/serve\"]\n");
            fs::write(folder.join("Dockerfile"), file).map_err(trouble)?;
            self.docker(&["build", "-t", name, &folder.display().to_string()])
                .map(drop)
        })
    }

    /// Kills all containers that have `part` in their name, and returns their number.
    pub(super) fn kill_containers(&self, part: &str) -> Result<usize, LabError> {
        let filter = format!("name={part}");
        let found = self.docker(&["ps", "-q", "--filter", &filter])?;
        let list: Vec<&str> = found.lines().collect();
        if !list.is_empty() {
            self.docker(&[&["kill"], list.as_slice()].concat())?;
        }
        Ok(list.len())
    }

    /// The network namespace of the first running container with `part` in its name.
    pub(super) fn container_space(&self, part: &str) -> Result<Option<String>, LabError> {
        let filter = format!("name={part}");
        let found = self.docker(&["ps", "-q", "--filter", &filter])?;
        let Some(container) = found.lines().next() else {
            return Ok(None);
        };
        let pid = self.docker(&["inspect", "--format", "{{.State.Pid}}", container])?;
        Ok(Some(format!("/proc/{}/ns/net", pid.trim())))
    }

    /// Number of running containers; 0 while the engine is not running.
    pub(super) fn running(&self) -> Result<usize, LabError> {
        if self.child.is_none() {
            return Ok(0);
        }
        Ok(self.docker(&["ps", "-q"])?.lines().count())
    }

    /// Describes all containers, including dead ones, with their process ids and addresses.
    pub(super) fn story(&self) -> Vec<String> {
        let all = self.docker(&["ps", "-aq"]).unwrap_or_default();
        let list: Vec<&str> = all.lines().collect();
        if list.is_empty() {
            return Vec::new();
        }
        let shape = "{{.Name}} {{.State.Status}} since {{.State.StartedAt}}, process {{.State.Pid}} at \
                     {{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}";
        let output = self.docker(&[&["inspect", "--format", shape], list.as_slice()].concat());
        let output = output.unwrap_or_else(|error| error.to_string());
        output.lines().map(str::to_owned).collect()
    }

    pub(super) fn docker(&self, arguments: &[&str]) -> Result<String, LabError> {
        let output = Command::new("docker")
            .args(["--host", &self.address()])
            .args(arguments)
            // BuildKit is a separate program, which not every host has.
            .env("DOCKER_BUILDKIT", "0")
            .output();
        checked("call a container engine", output)
    }

    /// Whether a process is the engine, one of its helpers, or in one of its containers. All of them have the engine's
    /// data folder among their mounts, even after being reparented.
    pub(super) fn owns(&self, pid: u32) -> bool {
        let data = self.data().display().to_string();
        let has = |pid: &str| {
            fs::read_to_string(format!("/proc/{pid}/mountinfo")).is_ok_and(|m| m.contains(&data))
        };
        // A mount that the lab itself sees says nothing: all processes of the machine have it.
        has(&pid.to_string()) && !has("self")
    }

    fn was_killed(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ended = child.kill();
            let _reaped = child.wait();
        }
    }

    /// Sends the engine a signal to stop it. Depending on its configuration, its containers may keep running.
    pub(super) fn stop(&mut self, signal: &str) -> Result<(), LabError> {
        let Some(child) = &self.child else {
            return Ok(());
        };
        let space = |pid: &str| format!("/proc/{pid}/ns/mnt");
        let inode = |path: &str| fs::metadata(path).map(|m| m.ino()).ok();
        let (own, its) = (space("self"), space(&child.id().to_string()));
        // An engine that has just started may not have its own mount namespace yet.
        if inode(&own) != inode(&its) {
            self.mounts = File::open(its).ok();
        }
        self.stopped = true;
        let mut kill = Command::new("kill");
        kill.arg(format!("-{signal}")).arg(child.id().to_string());
        checked("end a container engine", kill.output()).map(drop)
    }

    /// Waits, with a timeout, for the stopped engine to exit, and starts it again.
    pub(super) fn restart(&mut self) -> Result<(), LabError> {
        self.wait_for_end();
        self.was_killed();
        self.start()
    }

    /// Stops the engine for good, and kills it if necessary.
    pub(super) fn retire(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("note: a container engine did not end by itself: {error}");
        }
        self.was_killed();
    }

    /// Records that all processes on the host were killed, so the engine's mounts are gone.
    pub(super) fn lost_power(&mut self) {
        self.was_killed();
        self.mounts = None;
    }

    fn wait_for_end(&mut self) {
        let start = Instant::now();
        let Some(child) = &mut self.child else {
            return;
        };
        while matches!(child.try_wait(), Ok(None)) && start.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Removes all containers, then asks the engine to stop.
    fn end(&mut self) -> Result<(), LabError> {
        if self.child.is_none() {
            return Ok(());
        }
        let all = self.docker(&["ps", "-aq"])?;
        let list: Vec<&str> = all.lines().collect();
        if !list.is_empty() {
            self.docker(&[&["rm", "-f"], list.as_slice()].concat())?;
        }
        self.stop("TERM")?;
        self.wait_for_end();
        Ok(())
    }

    pub(super) fn data(&self) -> PathBuf {
        self.folder.join("data")
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.retire();
    }
}

pub(super) fn checked(what: &str, output: std::io::Result<Output>) -> Result<String, LabError> {
    let output = output.map_err(|e| LabError::new(what, e))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(LabError::new(what, complaint))
}
