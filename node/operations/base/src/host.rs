//! Facts about this host, and the resources that it offers to replicas.

pub mod addresses;
pub mod data_disk;
pub mod devices;
pub mod listen;
pub mod night;
pub mod reserve;
pub mod subnets;

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use dunlin_state::model::{ContainerOptions, Facts, GitRecord, ImageRef, Resources};
use rustix::fs::StatVfsMountFlags;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The daemon carries the traffic of all replicas, so the kernel should rather kill one of them. dockerd has the same
/// score. A score that the daemon was started with stays.
pub fn protect_from_oom() {
    const SCORE: &str = "/proc/self/oom_score_adj";
    if fs::read_to_string(SCORE).is_ok_and(|score| score.trim() == "0") {
        let _needs_root = fs::write(SCORE, "-500");
    }
}

/// Whether the kernel was booted without the memory controller of cgroups, as on a Raspberry Pi.
pub fn lacks_memory_controller() -> bool {
    let has = |file, word| {
        fs::read_to_string(file)
            .ok()
            .map(|text| text.split([' ', ',', '\n']).any(|one| one == word))
    };
    has("/sys/fs/cgroup/cgroup.controllers", "memory")
        .or_else(|| has("/proc/self/mounts", "memory"))
        == Some(false)
}

/// Reads the host's facts. A fact that cannot be read stays empty and is never guessed.
pub fn facts(data_dir: &Path) -> Facts {
    let uname = rustix::system::uname();
    Facts {
        os: uname.sysname().to_string_lossy().to_lowercase(),
        distribution: distribution(&fs::read_to_string("/etc/os-release").unwrap_or_default()),
        arch: match cfg!(target_arch = "arm") {
            // The kernel may have 64 bits, but the engine of such a system pulls images for 32.
            true => "arm".to_owned(),
            false => docker_arch(&uname.machine().to_string_lossy()).to_owned(),
        },
        kernel: uname.release().to_string_lossy().into_owned(),
        cpus: std::thread::available_parallelism().map_or(1, |n| n.get() as u32),
        memory: memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        disk: rustix::fs::statvfs(data_dir).map_or(0, |s| s.f_blocks.saturating_mul(s.f_frsize)),
        engine: None,
        packets: None,
        devices: devices(std::iter::empty()),
    }
}

/// The devices of this host, and the features of this release. `asked` are the device paths that services refer to.
pub fn devices<'a>(asked: impl Iterator<Item = &'a str>) -> BTreeMap<String, u32> {
    with_options(devices::all(Path::new("/dev"), Path::new("/sys"), asked))
}

/// Adds features of this release: see [`ContainerOptions::constraint`] and [`ImageRef::travels`].
fn with_options(mut devices: BTreeMap<String, u32>) -> BTreeMap<String, u32> {
    devices.insert(
        ContainerOptions::FACT.to_owned(),
        ContainerOptions::GENERATION,
    );
    devices.insert(ImageRef::FACT.to_owned(), ImageRef::GENERATION);
    let folders = std::env::var_os("PATH").unwrap_or_default();
    if std::env::split_paths(&folders).any(|folder| folder.join("git").is_file()) {
        devices.insert(GitRecord::FACT.to_owned(), 1);
    }
    devices
}

/// Free bytes on the data directory's disk; `None` if unknown.
pub fn free_bytes(data_dir: &Path) -> Option<u64> {
    let space = rustix::fs::statvfs(data_dir).ok()?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}

/// The disk's size and free bytes.
pub fn disk(data_dir: &Path) -> Option<(u64, u64)> {
    let space = rustix::fs::statvfs(data_dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    Some((bytes(space.f_blocks), bytes(space.f_bavail)))
}

/// A disk with fewer free bytes counts as full: an image, or the state of a large cluster, no longer fits. For a small
/// disk the limit is a tenth of its size.
const FULL: u64 = 32 << 20;

/// Whether the disk has room; `before` is the previous result. A disk that has become read-only, for example after an
/// error, has none.
pub fn has_room(data_dir: &Path, before: bool) -> bool {
    let space = rustix::fs::statvfs(data_dir).ok();
    space.is_none_or(|space| {
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        let is_read_only = space.f_flag.contains(StatVfsMountFlags::RDONLY);
        !is_read_only && is_enough(bytes(space.f_blocks), bytes(space.f_bavail), before)
    })
}

/// Applies hysteresis: a disk that was full needs more free space, so that a disk near the limit does not flap.
fn is_enough(size: u64, free: u64, before: bool) -> bool {
    let least = FULL.min(size / 10);
    let least = if before { least } else { least + least / 2 };
    free >= least
}

/// The total that replicas may reserve: the whole host. The daemon's own 30 MB are not worth a setting.
pub fn capacity(facts: &Facts) -> Resources {
    Resources {
        cpu_millis: u64::from(facts.cpus) * 1000,
        memory: facts.memory,
        disk: facts.disk,
    }
}

/// The file descriptor limit that the daemon requests. Each proxied connection needs two. Workloads inherit the limit,
/// and some programs get slow with a higher one.
const DESCRIPTORS: u64 = 65_536;

/// Raises the limit of open descriptors, which is 1,024 on many hosts.
pub fn raise_descriptors() {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(u64::MAX);
    let wanted = most.min(DESCRIPTORS);
    if limit.current.is_some_and(|current| current < wanted) {
        let raised = Rlimit {
            current: Some(wanted),
            maximum: limit.maximum,
        };
        // If this fails, the only effect is that fewer connections are possible.
        let _refused = setrlimit(Resource::Nofile, raised);
    }
}

/// The host name as a DNS label, or `node` if it cannot be converted to one.
pub fn name() -> String {
    let raw = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .to_lowercase();
    let first = raw.split('.').next().unwrap_or_default();
    let label: String = first
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .take(63)
        .collect();
    let label = label.trim_matches('-');
    if label.is_empty() {
        "node".to_owned()
    } else {
        label.to_owned()
    }
}

/// The address of the default route, else loopback. Connecting a UDP socket sends nothing; it only
/// asks the kernel which source address it would use (TEST-NET-1, RFC 5737, stands for anywhere).
pub fn default_address() -> IpAddr {
    let ask = || -> std::io::Result<IpAddr> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(SocketAddr::from(([192, 0, 2, 1], 9)))?;
        Ok(socket.local_addr()?.ip())
    };
    ask().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// CPU time of the whole host, in clock ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuTicks {
    busy: u64,
    all: u64,
}

impl CpuTicks {
    /// Average millicores in use since `before`.
    pub fn millis_since(&self, before: &Self) -> u64 {
        let busy = self.busy.saturating_sub(before.busy);
        let all = self.all.saturating_sub(before.all).max(1);
        let cores = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
        busy.saturating_mul(1_000 * cores) / all
    }

    /// Busy CPU seconds since the host booted.
    pub fn busy_seconds(&self) -> f64 {
        self.busy as f64 / rustix::param::clock_ticks_per_second() as f64
    }

    fn read(stat: &str) -> Option<Self> {
        let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
        let ticks: Vec<u64> = line
            .split_whitespace()
            .take(8)
            .map_while(|n| n.parse().ok())
            .collect();
        let all = ticks.iter().sum::<u64>();
        let idle = ticks.get(3)? + ticks.get(4)?;
        Some(Self {
            busy: all - idle,
            all,
        })
    }
}

pub fn cpu_ticks() -> Option<CpuTicks> {
    CpuTicks::read(&fs::read_to_string("/proc/stat").ok()?)
}

/// Total and used memory in bytes. Memory that the kernel can reclaim at once does not count as used.
pub fn memory_size_and_use() -> (u64, u64) {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let size = memory(&meminfo);
    let used = size.saturating_sub(kilobytes(&meminfo, "MemAvailable:"));
    (size, used)
}

pub fn resident_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok())
        .unwrap_or(0);
    pages.saturating_mul(rustix::param::page_size() as u64)
}

/// The daemon's open file descriptors; 0 if unknown.
pub fn open_descriptors() -> usize {
    // Reading the directory uses one itself.
    fs::read_dir("/proc/self/fd").map_or(0, |open| open.count().saturating_sub(1))
}

/// The daemon's file descriptor limit.
pub fn most_descriptors() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

pub fn cpu_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let seconds = u64::try_from(used.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(used.tv_nsec).unwrap_or_default())
}

fn distribution(os_release: &str) -> String {
    let field = |name: &str| {
        os_release
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .map(|value| value.trim_matches('"').to_owned())
            .unwrap_or_default()
    };
    format!("{} {}", field("ID"), field("VERSION_ID"))
        .trim()
        .to_owned()
}

fn memory(meminfo: &str) -> u64 {
    kilobytes(meminfo, "MemTotal:")
}

/// A line of `/proc/meminfo`, in bytes.
fn kilobytes(meminfo: &str, name: &str) -> u64 {
    meminfo
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok())
        .unwrap_or(0)
        .saturating_mul(1024)
}

fn docker_arch(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",

        "i686" => "386",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_the_system_are_read_as_they_are_written() {
        assert_eq!(
            distribution("NAME=\"Debian\"\nID=debian\nVERSION_ID=\"12\"\n"),
            "debian 12"
        );
        assert_eq!(distribution("ID=arch\n"), "arch");
        assert_eq!(
            memory("MemTotal:       16384 kB\nMemFree: 1 kB\n"),
            16_777_216
        );
        assert_eq!(memory("garbage"), 0);
        assert_eq!(docker_arch("aarch64"), "arm64");
    }

    #[test]
    fn a_disk_at_the_limit_does_not_change_its_mind_all_the_time() {
        let (large, small) = (1 << 40, 100 << 20);
        assert!(is_enough(large, FULL, true) && !is_enough(large, FULL, false));
        assert!(is_enough(large, FULL * 3 / 2, false) && !is_enough(large, FULL - 1, true));
        assert!(is_enough(small, small / 10, true) && !is_enough(small, small / 10 - 1, true));
    }

    #[test]
    fn processors_are_busy_but_for_what_is_idle_or_waits() {
        let before = CpuTicks::read("cpu  100 0 100 700 100 0 0 0 0 0\ncpu0 1 2\n").unwrap();
        let after = CpuTicks::read("cpu  150 0 100 740 110 0 0 0 0 0\n").unwrap();
        assert_eq!((before.busy, after.busy, after.all), (200, 250, 1_100));
        assert!(after.millis_since(&before) >= 500);
        assert_eq!(CpuTicks::read("garbage"), None);
    }

    #[test]
    fn this_host_has_facts() {
        let facts = facts(Path::new("/"));
        assert_eq!(facts.os, "linux");
        assert!(
            facts.cpus > 0 && facts.memory > 0 && facts.disk > 0,
            "{facts:?}"
        );
        assert!(resident_bytes() > 0);
        assert!(open_descriptors() >= 3);
        assert!(cpu_time() > Duration::ZERO);
        assert!(!name().is_empty());
    }
}
