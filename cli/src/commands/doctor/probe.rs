//! Sends real packets from a bridge, as a container does.
//!
//! They come from a network namespace of their own, since a host that blocks its containers may have none running.

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::bridges::Bridge;
use super::firewall::{ANY_CLIENT, output};

/// Longer than the retransmission of a lost packet takes.
const PATIENCE: Duration = Duration::from_millis(2_500);

/// A DNS query for the root's name servers. Any answer will do.
const QUERY: [u8; 17] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1];

const DISCARD: u16 = 9;

/// A network namespace with a port on a bridge. Both vanish with the process that holds it, also if this one is killed.
pub(super) struct Probe {
    holder: Child,
    device: String,
}

impl Probe {
    pub(super) fn on(bridge: &Bridge) -> io::Result<Self> {
        let mut holder = Command::new("unshare");
        holder.args(["--net", "sh", "-c", "echo; read -r _"]);
        let holder = holder
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (
            pid,
            Bridge {
                name,
                gateway,
                prefix,
                mtu,
                ..
            },
        ) = (holder.id(), bridge);
        let mut probe = Self {
            holder,
            device: format!("vethdr{pid}"),
        };
        if let Some(ready) = &mut probe.holder.stdout {
            ready.read_exact(&mut [0])?;
        }
        // Linux before 5.14 takes the lowest address for a broadcast.
        let is_reserved =
            run(&format!("ip route get {}", bridge.lowest()))?.starts_with("broadcast");
        let own = if is_reserved {
            bridge.highest()
        } else {
            bridge.lowest()
        };
        // A bridge may take over the lowest hardware address and the lowest MTU of its ports.
        let port = format!(
            "{} address fe:ff:ff:ff:ff:fe mtu {mtu} master {name} up",
            probe.device
        );
        run(&format!(
            "ip link add {port} type veth peer name eth0 netns {pid}"
        ))?;
        for change in [
            format!("address add {own}/{prefix} dev eth0"),
            "link set eth0 up".to_owned(),
            format!("route add default via {gateway}"),
        ] {
            run(&format!("nsenter --target {pid} --net ip {change}"))?;
        }
        Ok(probe)
    }

    /// Whether the DNS server at this address answers, and a service there would.
    pub(super) fn reaches_services(&self, first: Ipv4Addr) -> io::Result<bool> {
        let service = TcpListener::bind((first, 0))?;
        let address = service.local_addr()?;
        self.inside(move || {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.set_read_timeout(Some(PATIENCE))?;
            socket.connect((first, 53))?;
            Ok(TcpStream::connect_timeout(&address, PATIENCE).is_ok()
                && socket
                    .send(&QUERY)
                    .and_then(|_| socket.recv(&mut [0; 512]))
                    .is_ok())
        })
    }

    /// Whether the host forwards a packet to the outside. A rule counts and drops it just before it would leave.
    pub(super) fn leaves_host(&self) -> io::Result<bool> {
        // Without a route the packet is lost, but not in a firewall.
        run(&format!("ip route get {ANY_CLIENT}"))?;
        let table = format!("table ip dunlin-{}", self.device);
        let rule = format!("ip daddr {ANY_CLIENT} tcp dport {DISCARD} counter drop");
        output(&[
            "nft",
            &format!(
                "{table} {{ chain dunlin_out {{ type filter hook postrouting priority 0; {rule}; }}; }}"
            ),
        ])?;
        let to = SocketAddr::from((ANY_CLIENT, DISCARD));
        let sent = self.inside(move || Ok(TcpStream::connect_timeout(&to, PATIENCE / 2).is_ok()));
        let counted = run(&format!("nft list {table}"));
        run(&format!("nft delete {table}"))?;
        sent.and(counted.map(|rules| !rules.contains("counter packets 0 ")))
    }

    fn inside(&self, work: impl FnOnce() -> io::Result<bool> + Send + 'static) -> io::Result<bool> {
        let process = self.holder.id();
        let thread = std::thread::Builder::new().spawn(move || {
            enter_network(process)?;
            work()
        })?;
        thread
            .join()
            .map_err(|_panic| io::Error::other("the test has failed"))?
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // The kernel would remove the port a moment later, when the next probe may have its address.
        let _absent = run(&format!("ip link delete {}", self.device));
        let _ended = self.holder.wait();
    }
}

#[cfg(target_os = "linux")]
fn enter_network(process: u32) -> io::Result<()> {
    use std::os::fd::AsFd as _;

    let namespace = std::fs::File::open(format!("/proc/{process}/ns/net"))?;
    Ok(rustix::thread::move_into_link_name_space(
        namespace.as_fd(),
        None,
    )?)
}

#[cfg(not(target_os = "linux"))]
fn enter_network(_process: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

fn run(line: &str) -> io::Result<String> {
    output(&Vec::from_iter(line.split(' ')))
}
