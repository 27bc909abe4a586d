//! Lists the sockets of another network namespace.
//!
//! `/proc/PID/net/tcp` would need no privileges, but reading it scans the host's whole connection table: 2 ms per read
//! for 262,144 buckets. `sock_diag(7)` lists only listening sockets, in 0.03 ms. Its socket belongs to the namespace
//! that it was created in, so a thread enters the container's namespace, creates the socket, and exits.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::thread;

use dunlin_state::model::Protocol;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST`, `NLM_F_ROOT` and `NLM_F_MATCH`: lists all sockets.
const REQUEST_ALL: u16 = 0x1 | 0x100 | 0x200;
/// Netlink message types.
const ERROR: u16 = 2;
const DONE: u16 = 3;

/// Kernel numbers of address families (IPv4, IPv6) and protocols.
const FAMILIES: [u8; 2] = [2, 10];
const TCP: u8 = 6;
const UDP: u8 = 17;

/// States in which a socket accepts any client: listening for TCP, unconnected for UDP.
const TCP_LISTENS: u32 = 1 << 10;
const UDP_LISTENS: u32 = 1 << 7;

/// Sizes in bytes of a request (`struct nlmsghdr`, `struct inet_diag_req_v2`), of a response header, and of a socket's
/// description before its attributes (`struct inet_diag_msg`).
const REQUEST: usize = 72;
const HEADER: usize = 16;
const SOCKET: usize = 72;

/// The attribute that says whether a socket is IPv6-only.
const ONLY_V6: u16 = 11;

/// The ephemeral port range of a new network namespace, regardless of the host's setting.
const CLIENT_PORTS: std::ops::RangeInclusive<u16> = 32_768..=60_999;

/// Socket counters, in total and per kind. Almost every socket event changes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Count(Vec<u32>);

/// A TCP or UDP socket that accepts any client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Socket {
    pub(crate) protocol: Protocol,
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    pub(crate) only_v6: bool,
}

#[derive(Debug)]
pub(crate) struct Window {
    counters: Vec<File>,
    kernel: OwnedFd,
}

/// Whether a program in the network namespace of this process accepts TCP connections at the address. Blocks briefly.
pub(crate) fn accepts(pid: i64, at: std::net::SocketAddrV4) -> io::Result<bool> {
    let sockets = Window::open(pid, (*at.ip()).into())?.sockets()?;
    Ok(sockets.iter().any(|socket| {
        let has_address = socket.address.is_unspecified() || socket.address == *at.ip();
        let port = (socket.protocol, socket.port);
        has_address && !socket.only_v6 && port == (Protocol::Tcp, at.port())
    }))
}

impl Window {
    /// Opens a window into the network namespace of a process. The namespace must have `address`, because the PID may
    /// refer to another process if the engine uses a different PID namespace. Blocks briefly.
    pub(crate) fn open(pid: i64, address: IpAddr) -> io::Result<Self> {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        let counters = ["sockstat", "sockstat6"].into_iter();
        // A host without IPv6 has only one of these files.
        let counters =
            counters.filter_map(|name| File::open(format!("/proc/{pid}/net/{name}")).ok());
        let counters = counters.collect();
        let inside = thread::Builder::new().spawn(move || -> io::Result<OwnedFd> {
            let kind = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(namespace.as_fd(), kind)?;
            UdpSocket::bind((address, 0))?;
            diag()
        })?;
        let kernel = inside.join().unwrap_or_else(|_panic| {
            Err(io::Error::other("the thread that lists sockets has failed"))
        })?;
        Ok(Self { counters, kernel })
    }

    /// Reads the socket counters; cheap enough for frequent polling.
    pub(crate) fn count(&self) -> io::Result<Count> {
        let mut numbers = Vec::with_capacity(12);
        for file in &self.counters {
            let mut text = [0; 1_024];
            let length = file.read_at(&mut text, 0)?;
            numbers.extend(read_counts(&text[..length]));
        }
        Ok(Count(numbers))
    }

    /// All sockets that accept clients: listening TCP and unconnected UDP.
    pub(crate) fn sockets(&self) -> io::Result<Vec<Socket>> {
        let mut all = Vec::new();
        for family in FAMILIES {
            self.list((family, TCP, TCP_LISTENS), &mut all)?;
            // A kernel may lack UDP diagnostics. TCP matters more.
            let _lacking = self.list((family, UDP, UDP_LISTENS), &mut all);
        }
        Ok(all)
    }

    fn list(&self, wanted: (u8, u8, u32), all: &mut Vec<Socket>) -> io::Result<()> {
        send(&self.kernel, &request(wanted), SendFlags::empty())?;
        let mut answer = vec![0; 32 * 1_024];
        loop {
            // The kernel produces the response during this call, so it never has to wait.
            let (length, _) = recv(&self.kernel, answer.as_mut_slice(), RecvFlags::DONTWAIT)?;
            if read(answer.get(..length).unwrap_or_default(), wanted.1, all)? {
                return Ok(());
            }
        }
    }
}

fn diag() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC;
    let kind = Some(netlink::SOCK_DIAG);
    Ok(socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        flags,
        kind,
    )?)
}

/// Reads the third word of each line: `TCP: inuse 3 orphan 0 …`. The later numbers are for the whole host.
fn read_counts(text: &[u8]) -> Vec<u32> {
    let text = String::from_utf8_lossy(text);
    let third = |line: &str| line.split(' ').nth(2)?.parse().ok();
    text.lines().filter_map(third).collect()
}

fn request((family, protocol, states): (u8, u8, u32)) -> [u8; REQUEST] {
    let mut bytes = [0; REQUEST];
    let length = u32::try_from(REQUEST).unwrap_or_default();
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes[6..8].copy_from_slice(&REQUEST_ALL.to_ne_bytes());
    (bytes[16], bytes[17]) = (family, protocol);
    bytes[20..24].copy_from_slice(&states.to_ne_bytes());
    bytes
}

/// Reads the messages of one answer. Returns whether it was the last.
fn read(mut answer: &[u8], protocol: u8, all: &mut Vec<Socket>) -> io::Result<bool> {
    while let Some(header) = answer.get(..HEADER) {
        let length = number(header, 0) as usize;
        let kind = u16::from_ne_bytes([header[4], header[5]]);
        let Some(body) = answer.get(HEADER..length) else {
            return Err(io::Error::other("an answer of the kernel is cut off"));
        };
        match kind {
            DONE => return Ok(true),
            ERROR => {
                let code = body
                    .get(..4)
                    .map_or(0, |code| number(code, 0).cast_signed());
                return Err(io::Error::from_raw_os_error(code.saturating_neg()));
            }
            SOCK_DIAG_BY_FAMILY => all.extend(read_socket(body, protocol)),
            _ => {}
        }
        answer = answer.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

fn read_socket(body: &[u8], protocol: u8) -> Option<Socket> {
    let fixed = body.get(..SOCKET)?;
    let port = u16::from_be_bytes([fixed[4], fixed[5]]);
    let protocol = match protocol {
        TCP => Protocol::Tcp,
        _ => Protocol::Udp,
    };
    if port == 0 || (protocol == Protocol::Udp && CLIENT_PORTS.contains(&port)) {
        return None;
    }
    let address = match fixed[0] {
        2 => IpAddr::V4(Ipv4Addr::from(*fixed[8..].first_chunk::<4>()?)),
        _ => IpAddr::V6(Ipv6Addr::from(*fixed[8..].first_chunk::<16>()?)),
    };
    Some(Socket {
        protocol,
        address: address.to_canonical(),
        port,
        only_v6: address.is_ipv6() && attribute(&body[SOCKET..], ONLY_V6) == Some(1),
    })
}

/// The first byte of an attribute.
fn attribute(mut rest: &[u8], wanted: u16) -> Option<u8> {
    loop {
        let header = rest.first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        if u16::from_ne_bytes([header[2], header[3]]) == wanted {
            return rest.get(4).copied();
        }
        rest = rest.get(length.max(4).next_multiple_of(4)..)?;
    }
}

fn number(bytes: &[u8], at: usize) -> u32 {
    let bytes = bytes.get(at..at + 4).and_then(|b| b.try_into().ok());
    bytes.map_or(0, u32::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// A window into this process's own namespace, which needs no privileges.
    fn own() -> Window {
        let files = ["sockstat", "sockstat6"].into_iter();
        let files = files.filter_map(|name| File::open(format!("/proc/self/net/{name}")).ok());
        Window {
            counters: files.collect(),
            kernel: diag().unwrap(),
        }
    }

    fn on(window: &Window, protocol: Protocol, port: u16) -> Vec<Socket> {
        let all = window.sockets().unwrap().into_iter();
        all.filter(|s| (s.protocol, s.port) == (protocol, port))
            .collect()
    }

    #[test]
    fn the_kernel_lists_what_listens_and_nothing_else() {
        let window = own();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let client = TcpStream::connect(to).unwrap();
        let found = on(&window, Protocol::Tcp, to.port());
        let expected = Socket {
            protocol: Protocol::Tcp,
            address: to.ip(),
            port: to.port(),
            only_v6: false,
        };
        assert_eq!(found, [expected]);
        let own = client.local_addr().unwrap().port();
        assert_eq!(on(&window, Protocol::Tcp, own), []);
        drop((listener, client));
        // A process that another test is spawning holds the socket until it calls exec.
        while !on(&window, Protocol::Tcp, to.port()).is_empty() {
            thread::yield_now();
        }
    }

    #[test]
    fn an_ipv6_socket_says_whether_it_takes_ipv4_too() {
        let Ok(listener) = TcpListener::bind("[::]:0") else {
            return eprintln!("skipped: this host has no IPv6");
        };
        let port = listener.local_addr().unwrap().port();
        let found = on(&own(), Protocol::Tcp, port);
        assert_eq!(found.len(), 1);
        assert!(found[0].address.is_unspecified() && !found[0].only_v6);
    }

    #[test]
    fn distinguishes_a_udp_server_from_clients() {
        let window = own();
        let mut below = (20_000..32_000).map(|port| UdpSocket::bind(("127.0.0.1", port)));
        let server = below.find_map(Result::ok).unwrap();
        let port = server.local_addr().unwrap().port();
        assert_eq!(on(&window, Protocol::Udp, port).len(), 1);
        // The socket is now connected to a single peer.
        server.connect("127.0.0.1:9").unwrap();
        assert_eq!(on(&window, Protocol::Udp, port), []);
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = client.local_addr().unwrap().port();
        if CLIENT_PORTS.contains(&port) {
            assert_eq!(on(&window, Protocol::Udp, port), []);
        }
    }

    #[test]
    fn counters_are_those_of_the_namespace_alone() {
        let text = b"sockets: used 7\nTCP: inuse 2 orphan 0 tw 4 alloc 9 mem 1\nFRAG: inuse 0 memory 0\n\n";
        assert_eq!(read_counts(text), [7, 2, 0]);
        assert!(own().count().unwrap().0.len() >= 5);
    }

    #[test]
    fn a_namespace_that_is_not_the_containers_is_not_looked_into() {
        let own = i64::from(std::process::id());
        // TEST-NET-1 (RFC 5737) is no address of this host.
        assert!(Window::open(own, [192, 0, 2, 1].into()).is_err());
        assert!(Window::open(i64::MAX, [127, 0, 0, 1].into()).is_err());
    }

    #[test]
    fn an_answer_that_is_none_is_no_socket() {
        for bad in [&[][..], &[0; 15], &[255; 20], &[3, 0, 0, 0]] {
            let mut all = Vec::new();
            let _last = read(bad, TCP, &mut all);
            assert_eq!(all, []);
        }
        assert_eq!(read_socket(&[0; 71], TCP), None);
        assert_eq!(attribute(&[0; 8], ONLY_V6), None);
    }
}
