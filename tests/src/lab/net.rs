//! The lab's network: one bridge for all hosts, and a second one for partitioned hosts.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

#[derive(Debug)]
pub struct LabError(String);

impl LabError {
    pub fn new(what: &str, error: impl fmt::Display) -> Self {
        Self(format!("cannot {what}: {error}"))
    }

    /// An expectation that did not hold.
    pub fn broken(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

impl fmt::Display for LabError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for LabError {}

/// Waits until no other lab runs on this host.
fn turn() -> Result<File, LabError> {
    let path = std::env::temp_dir().join("dunlin-lab.lock");
    let file = File::create(&path).map_err(|e| LabError::new("open the lab's lock", e))?;
    if file.try_lock().is_err() {
        println!("lab: another one runs on this host; waiting for its end");
        file.lock()
            .map_err(|e| LabError::new("wait for another lab", e))?;
    }
    Ok(file)
}

/// Waits until no other lab runs on this host, for measurements that must not be disturbed.
pub fn wait_for_others() -> Result<(), LabError> {
    turn().map(drop)
}

/// Namespaces and links, removed when dropped.
#[derive(Debug)]
pub struct Network {
    hosts: usize,
    /// The lock that excludes other labs while this network exists, since all labs use the same addresses.
    _turn: File,
    /// Distinguishes this lab's namespaces and links from the leftovers of a killed lab.
    tag: u32,
    /// How often the hosts have been given new addresses.
    moves: usize,
    /// Hosts with an individually set address, as its last octet; `None` while the host has no address.
    own: BTreeMap<usize, Option<u8>>,
}

impl Network {
    /// Makes the bridges and a namespace with an address for each host.
    pub fn create(hosts: usize) -> Result<Self, LabError> {
        let network = Self {
            hosts,
            _turn: turn()?,
            tag: std::process::id() % 10_000,
            moves: 0,
            own: BTreeMap::new(),
        };
        remove_leftovers();
        network.build()?;
        Ok(network)
    }

    fn build(&self) -> Result<(), LabError> {
        for side in [Side::A, Side::B] {
            ip(&["link", "add", &self.bridge(side), "type", "bridge"])?;
            ip(&["link", "set", &self.bridge(side), "up"])?;
        }
        // The lab itself is on the first side, to call replicas.
        ip(&[
            "addr",
            "add",
            "10.98.0.254/24",
            "dev",
            &self.bridge(Side::A),
        ])?;
        quiet_bridge_filter();
        for host in 0..self.hosts {
            let space = self.namespace(host);
            ip(&["netns", "add", &space])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
            self.wire(host)?;
        }
        Ok(())
    }

    /// Gives a host a cable and its address.
    pub(super) fn wire(&self, host: usize) -> Result<(), LabError> {
        let (space, outer) = (self.namespace(host), self.outer(host));
        ip(&[
            "link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &space,
        ])?;
        ip(&["link", "set", &outer, "master", &self.bridge(Side::A), "up"])?;
        let address = format!("{}/24", self.address(host));
        ip(&["-n", &space, "addr", "add", &address, "dev", "eth0"])?;
        ip(&["-n", &space, "link", "set", "eth0", "up"])
    }

    pub fn namespace(&self, host: usize) -> String {
        format!("dl{}n{host}", self.tag)
    }

    pub fn address(&self, host: usize) -> String {
        let usual = || self.moves * self.hosts + host + 1;
        let number = self.own.get(&host).copied().flatten();
        format!("10.98.0.{}", number.map_or_else(usual, usize::from))
    }

    /// Takes a running host's address away, and gives it another one, if any.
    pub fn readdress(&mut self, host: usize, number: Option<u8>) -> Result<(), LabError> {
        let space = self.namespace(host);
        ip(&[
            "-n", &space, "addr", "flush", "dev", "eth0", "scope", "global",
        ])?;
        self.own.insert(host, number);
        if number.is_none() {
            return Ok(());
        }
        let address = format!("{}/24", self.address(host));
        ip(&["-n", &space, "addr", "add", &address, "dev", "eth0"])
    }

    /// Gives every host another address, like a router that has lost its DHCP leases.
    pub fn renumber(&mut self) -> Result<(), LabError> {
        let old: Vec<String> = (0..self.hosts).map(|host| self.address(host)).collect();
        self.moves += 1;
        for (host, old) in old.into_iter().enumerate() {
            let space = self.namespace(host);
            let change = |verb: &str, address: &str| {
                let address = format!("{address}/24");
                ip(&["-n", &space, "addr", verb, &address, "dev", "eth0"])
            };
            change("del", &old)?;
            change("add", &self.address(host))?;
        }
        Ok(())
    }

    /// Brings up a tunnel on a host that takes its default route, as a VPN does, or ends it.
    pub fn tunnel(&self, host: usize, up: bool) -> Result<(), LabError> {
        let space = self.namespace(host);
        if !up {
            return ip(&["-n", &space, "link", "del", "wg0"]);
        }
        let ends = ["wg0", "type", "veth", "peer", "name", "wg0far"];
        ip(&[&["-n", &space, "link", "add"][..], &ends].concat())?;
        for end in ["wg0", "wg0far"] {
            ip(&["-n", &space, "link", "set", end, "up"])?;
        }
        ip(&["-n", &space, "addr", "add", "10.97.9.2/24", "dev", "wg0"])?;
        ip(&["-n", &space, "route", "add", "default", "dev", "wg0"])
    }

    /// Limits what each host, and the lab itself, sends: to a rate in the words of `tc`, or not any more.
    pub(super) fn limit(&self, rate: Option<&str>) -> Result<(), LabError> {
        let hosts =
            (0..self.hosts).map(|host| format!("-n {} qdisc VERB dev eth0", self.namespace(host)));
        let lab = format!("qdisc VERB dev {}", self.bridge(Side::A));
        hosts.chain([lab]).try_for_each(|link| {
            let words = match rate {
                Some(rate) => format!(
                    "{} root tbf rate {rate} burst 256k latency 20ms",
                    link.replace("VERB", "add")
                ),
                None => format!("{} root", link.replace("VERB", "del")),
            };
            let output = Command::new("tc").args(words.split(' ')).output();
            super::engine::checked("limit a link", output).map(drop)
        })
    }

    /// Bytes that servers of the lab itself have sent to hosts.
    pub(super) fn sent_by_lab(&self) -> Result<u64, LabError> {
        sent(&self.bridge(Side::A))
    }

    pub(super) fn received(&self, host: usize) -> Result<u64, LabError> {
        sent(&self.outer(host))
    }

    /// Pulls the cable of a host, or plugs it in again.
    pub fn cable(&self, host: usize, plugged: bool) -> Result<(), LabError> {
        let outer = self.outer(host);
        ip(&["link", "set", &outer, if plugged { "up" } else { "down" }])
    }

    /// Puts hosts on the other side of a partition.
    pub fn split(&self, hosts: &[usize]) -> Result<(), LabError> {
        hosts.iter().try_for_each(|host| self.put(*host, Side::B))
    }

    /// Brings hosts back from the other side of a partition.
    pub fn join(&self, hosts: &[usize]) -> Result<(), LabError> {
        hosts.iter().try_for_each(|host| self.put(*host, Side::A))
    }

    pub fn heal(&self) -> Result<(), LabError> {
        (0..self.hosts).try_for_each(|host| self.put(host, Side::A))
    }

    fn put(&self, host: usize, side: Side) -> Result<(), LabError> {
        ip(&[
            "link",
            "set",
            &self.outer(host),
            "master",
            &self.bridge(side),
        ])
    }

    fn bridge(&self, side: Side) -> String {
        match side {
            Side::A => format!("dl{}a", self.tag),
            Side::B => format!("dl{}b", self.tag),
        }
    }

    pub(super) fn outer(&self, host: usize) -> String {
        format!("dl{}v{host}", self.tag)
    }
}

/// Reads `/proc`, because `/sys` shows the machine's devices even if the lab has a network namespace of its own.
fn sent(device: &str) -> Result<u64, LabError> {
    let table = std::fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
    let counters = table
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(device)?.strip_prefix(':'));
    // Eight columns of received traffic come first.
    let bytes = counters.and_then(|line| line.split_whitespace().nth(8)?.parse().ok());
    bytes.ok_or_else(|| LabError::broken(format!("{device} has no statistics")))
}

/// Runs `work` in a network namespace, on a dedicated thread, because a thread cannot leave the namespace again.
/// Sockets that it creates stay in the namespace, wherever they are used.
pub(super) fn inside<T: Send + 'static>(
    namespace: &str,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, LabError> {
    inside_file(format!("/run/netns/{namespace}"), work)
}

/// Like `inside`, for the namespace at this path.
pub(super) fn inside_file<T: Send + 'static>(
    path: String,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, LabError> {
    let done = std::thread::spawn(move || {
        let space = File::open(path)?;
        move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network))?;
        work()
    });
    let done = done
        .join()
        .map_err(|_panic| LabError::broken("a thread panicked"))?;
    done.map_err(|e| LabError::new("work in a namespace", e))
}

#[derive(Debug, Clone, Copy)]
enum Side {
    A,
    B,
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.hosts {
            // Removing the namespace takes its end of the cable with it.
            best_effort(&["netns", "del", &self.namespace(host)]);
            best_effort(&["link", "del", &self.outer(host)]);
        }
        for side in [Side::A, Side::B] {
            best_effort(&["link", "del", &self.bridge(side)]);
        }
    }
}

/// The bridge of a killed lab would keep the route to all hosts. The caller holds the lock, so no other lab runs.
fn remove_leftovers() {
    let is_of_a_lab = |name: &String| {
        name.strip_prefix("dl").is_some_and(|rest| {
            rest.starts_with(|c: char| c.is_ascii_digit())
                && matches!(
                    rest.trim_matches(|c: char| c.is_ascii_digit()),
                    "a" | "b" | "n" | "v"
                )
        })
    };
    for (kind, folder) in [("netns", "/run/netns"), ("link", "/sys/class/net")] {
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        for name in entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(is_of_a_lab)
        {
            best_effort(&[kind, "del", &name]);
        }
    }
}

/// Docker sends bridged packets through its firewall, which the lab's packets must bypass.
fn quiet_bridge_filter() {
    let path = "/proc/sys/net/bridge/bridge-nf-call-iptables";
    if std::path::Path::new(path).exists()
        && let Err(error) = std::fs::write(path, "0")
    {
        eprintln!("note: cannot switch off bridge filtering: {error}");
    }
}

pub(super) fn ip(arguments: &[&str]) -> Result<(), LabError> {
    let output = Command::new("ip")
        .args(arguments)
        .output()
        .map_err(|e| LabError::new("run ip", e))?;
    if output.status.success() {
        return Ok(());
    }
    let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(LabError::new(
        &format!("ip {}", arguments.join(" ")),
        complaint,
    ))
}

/// Runs `ip` and ignores errors, because the item may already be gone.
fn best_effort(arguments: &[&str]) {
    let _gone_already = Command::new("ip").args(arguments).output();
}
