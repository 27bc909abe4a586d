//! Ensures that containers can reach this node: its DNS server, and the service addresses, which are local to this
//! host.
//!
//! That traffic passes through the host's inbound firewall. Many firewalls drop unknown traffic (`ufw` does by
//! default), and containers could then reach no other service. Docker adds rules for traffic that containers send
//! through the host, but not to it. So if the host has inbound rules, the daemon adds rules that let containers reach
//! the range of virtual addresses, and removes them when it exits. All these addresses are local, so a program that
//! listens on every address is reachable on them too. Traffic from containers to such a program is still subject to the
//! host's other rules.
//!
//! The runtime tests the result from inside a container. A host that fails the test cannot run services that need each
//! other.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::ContainerInspectResponse;
use dunlin_state::model::Cidr;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tracing::{debug, info, warn};

use super::super::StartError;
use super::translation::manages_its_network;
use super::{Engine, Inner};
use crate::network::{iptables, tools};

/// Timeout for connecting to the DNS server. It is longer than the retransmission of a lost packet takes.
const PATIENCE: Duration = Duration::from_millis(2_500);

const DNS: u16 = 53;
/// No program is expected to listen on it. The refusal proves the path just as well.
const DISCARD: u16 = 9;

/// How long a successful check stays valid.
const LASTS: Duration = Duration::from_secs(60);

/// The network devices of containers: Docker's default bridge, its other bridges, internal bridges, and Podman's.
const DEVICES: [&str; 4] = ["docker0", "br-+", "dl+", "podman+"];

/// Marks Dunlin's firewall rules, to recognize and remove them.
const COMMENT: &str = "dunlin: containers reach services";

/// The chain that filters traffic from containers to virtual addresses.
const CHAIN: &str = "DUNLIN-SERVICES";

/// `dunlin doctor` looks for this comment.
const WIDE: &str = "dunlin: to all programs of this host";

#[derive(Debug, Default)]
pub(super) struct Reach {
    reached: Mutex<Option<Instant>>,
    /// Some engines are set to make no NAT rules.
    had_nat: AtomicBool,
    /// Two repairs at once would add each rule twice.
    repairing: tokio::sync::Mutex<()>,
}

impl Reach {
    fn note(&self) {
        let mut reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        *reached = Some(Instant::now());
    }

    fn is_certain(&self) -> bool {
        let reached = *self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        reached.is_some_and(|at| at.elapsed() < LASTS)
    }
}

impl Inner {
    /// Lets containers reach services through the host's firewall, if it has inbound rules.
    pub(super) async fn open_firewall(&self, engine: &Engine) {
        let Some(range) = self.clients.range().filter(|_| !engine.remote) else {
            return;
        };
        let _turn = self.reach.repairing.lock().await;
        let rules = iptables::run(&["-S", "INPUT"]).await;
        let Some(mut rules) = rules.filter(|rules| is_strict(rules)) else {
            return;
        };
        let range = range.to_string();
        if rules.lines().any(|line| is_outdated(line, &range)) {
            // These rules are from a killed daemon that had other addresses or other rules.
            close_firewall().await;
            rules.clear();
        }
        let missing = DEVICES.iter().filter(|device| !admits(&rules, device));
        let missing: Vec<_> = missing.collect();
        if missing.is_empty() {
            return;
        }
        if let Err(failure) = fill_chain("iptables").await {
            // Without the jumps to the chain, the next call begins anew.
            debug!(?failure, "the firewall has taken no rule for services");
            return;
        }
        for device in missing {
            let rule = [&["-I", "INPUT"][..], &rule(device, &range)].concat();
            match iptables::run(&rule).await {
                Some(_) => info!(device, "the firewall lets containers reach services"),
                None => debug!(
                    device,
                    "the firewall does not let containers reach services"
                ),
            }
        }
    }

    async fn call_names(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
        (pid, own): (i64, IpAddr),
        server: IpAddr,
        suffix: Option<&String>,
    ) -> io::Result<()> {
        let server = SocketAddr::new(server, DNS);
        let tried = connect_inside(pid, own, server, suffix.cloned()).await;
        if !is_blocked(&tried) {
            return tried;
        }
        // The firewall may have been restarted since the rules were added.
        self.open_firewall(engine).await;
        self.restore_gateways(engine, found).await;
        connect_inside(pid, own, server, suffix.cloned()).await
    }

    async fn has_lost_nat(&self) -> bool {
        if self
            .client()
            .is_none_or(|engine| engine.remote || engine.rootless || engine.is_podman)
        {
            return false;
        }
        let of_iptables = iptables::run(&["-t", "nat", "-S"]).await;
        let has_nat = of_iptables.as_ref().is_some_and(|rules| rules.lines().any(|line| line == "-N DOCKER"))
            // Docker 29 can write its rules with nftables.
            || match (tools::nft(&["list", "tables"], "").await, of_iptables) {
                (Ok(tables), _) => tables.lines().any(|line| line == "table ip docker-bridges"),
                (Err(_), Some(_)) => false,
                (Err(_), None) => return false,
            };
        self.reach.had_nat.fetch_or(has_nat, Ordering::Relaxed) && !has_nat
    }

    pub(super) async fn check_reach(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
    ) -> Result<(), StartError> {
        let Some(resolver) = self
            .resolver
            .as_ref()
            .filter(|_| !engine.remote && !engine.rootless)
        else {
            return Ok(());
        };
        let pid = found.state.as_ref().and_then(|state| state.pid);
        // A container without its own address uses another container's network, or the host's.
        let own = super::start::address(found);
        let (Some(pid), Some(own)) = (pid.filter(|pid| *pid > 0), own) else {
            return Ok(());
        };
        // A VPN container may block the test itself.
        if self.reach.is_certain() || manages_its_network(found) {
            return Ok(());
        }
        if !self.reach.had_nat.load(Ordering::Relaxed) {
            self.has_lost_nat().await;
        }
        match self
            .call_names(engine, found, (pid, own), resolver.address, None)
            .await
        {
            Ok(()) => self.reach.note(),
            failed if is_dropped(&failed) => {
                return Err(StartError::permanent(unreachable(
                    resolver.address,
                    self.clients.range(),
                )));
            }
            // The container has exited, or its namespace cannot be entered, so the result is unknown.
            Err(error) => debug!(%error, "it is not known whether containers reach services"),
        }
        Ok(())
    }
}

impl super::DockerRuntime {
    pub(crate) async fn has_lost_nat(&self) -> bool {
        self.inner.has_lost_nat().await
    }

    pub(crate) async fn reaches(
        &self,
        container: &str,
        address: Option<std::net::Ipv4Addr>,
    ) -> Option<bool> {
        let engine = self
            .inner
            .client()
            .filter(|engine| !engine.remote && !engine.rootless)?;
        let found = tokio::time::timeout(PATIENCE, engine.inspect(container))
            .await
            .ok()?
            .ok()
            .filter(|found| !manages_its_network(found))?;
        let (pid, own) = (found.state.as_ref()?.pid?, super::start::address(&found)?);
        let tried = match address {
            Some(address) => {
                match connect_inside(pid, own, (address, DISCARD).into(), None).await {
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
                    tried => tried,
                }
            }
            None => {
                let resolver = self.inner.resolver.as_ref()?;
                self.inner
                    .call_names(
                        &engine,
                        &found,
                        (pid, own),
                        resolver.address,
                        Some(&resolver.suffix),
                    )
                    .await
            }
        };
        (tried.is_ok() || is_blocked(&tried)).then_some(tried.is_ok())
    }
}

fn is_blocked(tried: &io::Result<()>) -> bool {
    use io::ErrorKind::{
        ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut, WouldBlock,
    };
    matches!(
        tried.as_ref().map_err(io::Error::kind),
        Err(TimedOut | WouldBlock | ConnectionRefused | HostUnreachable | NetworkUnreachable)
    )
}

/// Whether the attempt timed out: a firewall probably dropped it.
fn is_dropped(tried: &io::Result<()>) -> bool {
    let error = tried.as_ref().err().map(io::Error::kind);
    error == Some(io::ErrorKind::TimedOut)
}

fn unreachable(server: IpAddr, range: Option<Cidr>) -> String {
    let range = range.filter(|range| range.contains(server));
    let to = range.map_or_else(|| server.to_string(), |range| range.to_string());
    format!(
        "containers on this host reach no service: its firewall drops what they send to {to}; let it in, as \
         with 'ufw allow from 172.16.0.0/12 to {to}'"
    )
}

/// Connects from inside the network namespace of this process. With a suffix, it sends a DNS query too.
async fn connect_inside(
    pid: i64,
    own: IpAddr,
    server: SocketAddr,
    suffix: Option<String>,
) -> io::Result<()> {
    let tried = tokio::task::spawn_blocking(move || connect_in_thread(pid, own, server, suffix));
    tried
        .await
        .unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// Asks for the SOA record of the cluster's domain by UDP. Any answer will do.
fn query(server: SocketAddr, suffix: &str) -> io::Result<()> {
    const ONE_QUESTION: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const SOA_IN: [u8; 5] = [0, 0, 6, 0, 1];
    let labels = suffix
        .split_terminator('.')
        .flat_map(|label| std::iter::once(label.len() as u8).chain(label.bytes()));
    let socket = std::net::UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.send_to(
        &Vec::from_iter(ONE_QUESTION.into_iter().chain(labels).chain(SOA_IN)),
        server,
    )?;
    socket.recv(&mut [0; 12]).map(drop)
}

fn connect_in_thread(
    pid: i64,
    own: IpAddr,
    server: SocketAddr,
    suffix: Option<String>,
) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    let inside = std::thread::Builder::new().spawn(move || -> io::Result<()> {
        let kind = Some(LinkNameSpaceType::Network);
        move_into_link_name_space(namespace.as_fd(), kind)?;
        // Check the address, because the PID may refer to another process if the engine uses a different PID namespace.
        std::net::UdpSocket::bind((own, 0))?;
        TcpStream::connect_timeout(&server, PATIENCE)?;
        suffix.map_or(Ok(()), |suffix| query(server, &suffix))
    })?;
    let failed = |_panic| {
        Err(io::Error::other(
            "the thread that tests the connection has failed",
        ))
    };
    inside.join().unwrap_or_else(failed)
}

/// Removes the firewall rules that Dunlin added.
pub(super) async fn close_firewall() {
    for rule in iptables::list("filter", "INPUT", COMMENT).await {
        iptables::remove("filter", &rule).await;
    }
    for verb in ["-F", "-X"] {
        let _not_there = iptables::run(&[verb, CHAIN]).await;
    }
}

/// Accepts packets for sockets bound to a specific address, as those of services are, and packets for no socket at all,
/// which the kernel refuses at once. All other packets return to the calling chain.
async fn fill_chain(program: &str) -> Result<(), iptables::Failure> {
    let _there_already = iptables::attempt(program, &["-N", CHAIN]).await;
    iptables::attempt(program, &["-F", CHAIN]).await?;
    let append = |rule: &'static [&'static str]| async move {
        let words = [&["-A", CHAIN][..], rule].concat();
        iptables::attempt(program, &words).await.map(drop)
    };
    let narrow = async {
        append(&["-m", "socket", "-j", "ACCEPT"]).await?;
        append(&["-m", "socket", "--nowildcard", "-j", "RETURN"]).await
    };
    match narrow.await {
        Ok(()) => append(&["-j", "ACCEPT"]).await,
        Err(iptables::Failure::Refused) => {
            // Connectivity between services takes priority over the host's other rules.
            warn!(
                "the kernel has no packet match 'socket', so the firewall lets containers reach all programs of \
                 this host that listen on every address"
            );
            append(&["-m", "comment", "--comment", WIDE, "-j", "ACCEPT"]).await
        }
        not_tried => not_tried,
    }
}

/// Whether a rule is Dunlin's, but differs from the rule that would be added now.
fn is_outdated(line: &str, range: &str) -> bool {
    line.contains(COMMENT) && !(line.contains(range) && line.ends_with(CHAIN))
}

/// Whether the rules may drop incoming packets.
fn is_strict(rules: &str) -> bool {
    let mut rules = rules.lines().filter(|line| !line.contains(COMMENT));
    rules.any(|line| line.starts_with("-A") || line == "-P INPUT DROP")
}

fn admits(rules: &str, device: &str) -> bool {
    let device = format!("-i {device} ");
    let mut rules = rules.lines();
    rules.any(|line| line.contains(COMMENT) && line.contains(&device))
}

fn rule<'a>(device: &'a str, range: &'a str) -> [&'a str; 10] {
    [
        "-d",
        range,
        "-i",
        device,
        "-m",
        "comment",
        "--comment",
        COMMENT,
        "-j",
        CHAIN,
    ]
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    const UFW: &str = "-P INPUT DROP\n-A INPUT -j ufw-before-logging-input\n";

    #[test]
    fn only_a_firewall_with_rules_gets_another() {
        assert!(!is_strict("-P INPUT ACCEPT\n"));
        assert!(is_strict(UFW) && is_strict("-P INPUT DROP\n"));
        let rule = rule("br-+", "10.93.0.0/16");
        assert_eq!(rule[..4], ["-d", "10.93.0.0/16", "-i", "br-+"]);
        let listed = format!(
            "-A INPUT -d 10.93.0.0/16 -i br-+ -m comment --comment \"{COMMENT}\" -j {CHAIN}"
        );
        assert!(!is_outdated(&listed, "10.93.0.0/16") && is_outdated(&listed, "198.18.0.0/16"));
        let earlier = listed.replace(CHAIN, "ACCEPT");
        assert!(is_outdated(&earlier, "10.93.0.0/16"));
        assert!(admits(&listed, "br-+") && !admits(&listed, "docker0"));
        assert!(
            !is_strict(&format!("-P INPUT ACCEPT\n{listed}\n")),
            "it is ours"
        );
    }

    #[tokio::test]
    async fn only_a_missing_match_opens_all_programs_of_the_host() {
        let locked = "Another app is currently holding the xtables lock. Stopped waiting after 5s.";
        let missing =
            "RULE_APPEND failed (No such file or directory): rule in chain DUNLIN-SERVICES";
        for (failure, is_wide) in [
            (format!("echo '{locked}' >&2; exit 4"), false),
            ("kill -9 $$".to_owned(), false),
            (format!("echo '{missing}' >&2; exit 4"), true),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let program = folder.path().join("iptables");
            let script = format!(
                "#!/bin/sh\ncase \"$*\" in *socket*) {failure};; esac\necho \"$*\" >>\"$0.log\""
            );
            // A file that this process has open for writing cannot be run while another test forks.
            let written = std::process::Command::new("sh")
                .args(["-c", "printf %s \"$1\" >\"$0\" && chmod +x \"$0\""])
                .args([program.as_os_str(), script.as_ref()])
                .status();
            assert!(written.unwrap().success());
            let filled = fill_chain(program.to_str().unwrap()).await;
            let rules = std::fs::read_to_string(program.with_extension("log")).unwrap();
            assert_eq!(rules.contains("ACCEPT"), is_wide, "{failure}: {rules}");
            assert_eq!(filled.is_ok(), is_wide, "{failure}");
        }
    }

    /// Needs `iptables` and permission to change its rules, and tests nothing without them.
    // docs/operate/security.md: the host's programs open to containers
    #[test]
    fn containers_reach_services_and_no_other_program_of_the_host() {
        let own = Ipv4Addr::new(127, 93, 0, 9);
        let address = own.to_string();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let run = |words: &[&str]| runtime.block_on(iptables::run(words)).is_some();
        let is_filled = runtime.block_on(fill_chain("iptables")).is_ok();
        let rule = rule("lo", &address);
        let keeps_out = ["-d", &address, "-j", "REJECT", "--reject-with"];
        let keeps_out = [&keeps_out[..], &["icmp-host-prohibited"]].concat();
        let change =
            |verb: &'static str, rule: &[&str]| run(&[&[verb, "INPUT"][..], rule].concat());
        let is_wide = !runtime
            .block_on(iptables::list("filter", CHAIN, WIDE))
            .is_empty();
        if !is_filled || is_wide || !change("-A", &rule) {
            runtime.block_on(close_firewall());
            return eprintln!("skipped: needs root, and iptables that can match sockets");
        }
        assert!(change("-A", &keeps_out));
        let of_service = TcpListener::bind((own, 0)).unwrap();
        let of_host = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let connect = |to: &TcpListener| {
            let port = to.local_addr().unwrap().port();
            TcpStream::connect((own, port)).map_err(|error| error.kind())
        };
        let (service, host) = (connect(&of_service), connect(&of_host));
        let closed = SocketAddr::from((own, 9));
        let closed = TcpStream::connect(closed).map_err(|error| error.kind());
        assert!(change("-D", &rule) && change("-D", &keeps_out));
        runtime.block_on(close_firewall());
        assert!(service.is_ok(), "{service:?}");
        assert_eq!(host.unwrap_err(), io::ErrorKind::HostUnreachable);
        assert_eq!(closed.unwrap_err(), io::ErrorKind::ConnectionRefused);
    }
}
