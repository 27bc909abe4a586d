//! Keeps virtual addresses and the host's programs from blocking each other's ports.
//!
//! Linux refuses a listener on `10.93.0.20:5432` while another program listens on `0.0.0.0:5432`, and the reverse. A
//! host's database would keep a container's from answering, and could not be restarted itself. So the sockets of
//! virtual addresses listen on an unused port, and a small eBPF program (`BPF_PROG_TYPE_SK_LOOKUP`, Linux 5.9) steers
//! connections to them. The kernel runs it before the normal socket lookup. The connection keeps the addresses that the
//! client sees.
//!
//! This works only for TCP, since a UDP socket would answer from its own port. If the daemon may not load programs
//! (`CAP_BPF`, `CAP_NET_ADMIN`), sockets bind virtual addresses like any other address.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;

use super::bind::{self, How};
use super::bpf::{self, Instruction};
use super::{MAX_LISTENERS, Sockets};

/// The names by which the program and its map are handed over.
const PROGRAM: &str = "steering program";
const MAP: &str = "steering map";

/// Bytes that kernels before 5.11 count as locked memory for the map.
const LOCKED: u64 = 16 << 20;

/// Family, port and address of a destination, as the program reads them.
type Key = [u32; 6];

#[derive(Debug)]
pub(super) struct Steering {
    map: OwnedFd,
    program: OwnedFd,
    /// The port that the steered sockets bind, each on its own address. All share one port, since the system gives
    /// clients no ephemeral port that is bound on any address.
    port: u16,
}

impl Steering {
    /// Reuses the previous daemon's eBPF program and map, or loads new ones.
    pub(super) fn start(inherited: &mut Sockets) -> io::Result<Self> {
        if let (Some(map), Some(program)) = (inherited.remove(MAP), inherited.remove(PROGRAM)) {
            let port = 0;
            return Ok(Self { map, program, port });
        }
        let namespace = File::open("/proc/thread-self/ns/net")?;
        let entries = u32::try_from(MAX_LISTENERS).unwrap_or(u32::MAX);
        let new_map = || bpf::socket_map(size_of::<Key>(), entries);
        let map = new_map().or_else(|_too_much_locked| {
            allow_locked();
            new_map()
        })?;
        let program = bpf::choose_sockets(&program(&map), namespace.as_fd())?;
        let port = 0;
        Ok(Self { map, program, port })
    }

    /// Works even when another socket has the port: eBPF redirects the connections.
    pub(super) fn listen(&mut self, at: SocketAddr) -> io::Result<TcpListener> {
        let how = How {
            only_v6: true,
            may_be_absent: at.is_ipv6(),
            beside: true,
        };
        let bind = |port| bind::tcp(SocketAddr::new(at.ip(), port), how);
        let listener = bind(self.port).or_else(|_taken| bind(0))?;
        self.port = listener.local_addr()?.port();
        self.lead(at, &listener)?;
        Ok(listener)
    }

    /// Steers connections for this address to the socket, until the socket is closed.
    pub(super) fn lead(&self, to: SocketAddr, socket: &impl AsFd) -> io::Result<()> {
        bpf::put(self.map.as_fd(), &key(to), socket.as_fd())
    }

    /// The descriptors that the next daemon needs to keep its inherited sockets reachable.
    pub(super) fn duplicate(&self) -> Sockets {
        let both = [(MAP, &self.map), (PROGRAM, &self.program)];
        let both = both.into_iter();
        both.filter_map(|(name, fd)| Some((name.to_owned(), fd.try_clone().ok()?)))
            .collect()
    }
}

fn allow_locked() {
    let limit = getrlimit(Resource::Memlock);
    if limit.current.is_some_and(|current| current < LOCKED) {
        let raised = Rlimit {
            current: Some(LOCKED),
            maximum: limit.maximum.map(|most| most.max(LOCKED)),
        };
        // If this fails, the next attempt fails too and reports the error.
        let _refused = setrlimit(Resource::Memlock, raised);
    }
}

fn key(to: SocketAddr) -> Key {
    let port = u32::from(to.port());
    match to.ip() {
        IpAddr::V4(ip) => [AF_INET, port, u32::from_ne_bytes(ip.octets()), 0, 0, 0],
        IpAddr::V6(ip) => {
            let octets = ip.octets();
            let (words, _) = octets.as_chunks::<4>();
            let word = |index: usize| words.get(index).map_or(0, |w| u32::from_ne_bytes(*w));
            [AF_INET6, port, word(0), word(1), word(2), word(3)]
        }
    }
}

const AF_INET: u32 = 2;
const AF_INET6: u32 = 10;

/// Looks up a TCP connection's destination in the map and assigns the connection to that socket. All other connections
/// get the normal lookup.
fn program(map: &OwnedFd) -> [Instruction; 38] {
    use std::os::fd::AsRawFd as _;
    const fn op(code: u8, to: u8, from: u8, offset: i16, immediate: i32) -> Instruction {
        Instruction::new(code, to, from, offset, immediate)
    }
    // Accessors for words of the context (`struct bpf_sk_lookup`) and of the key, which is on the stack.
    const fn read(to: u8, at: i16) -> Instruction {
        op(0x61, to, 6, at, 0)
    }
    const fn write(word: i16, from: u8) -> Instruction {
        op(0x63, 10, from, word * 4 - 24, 0)
    }
    const fn copy(to: u8, from: u8) -> Instruction {
        op(0xbf, to, from, 0, 0)
    }
    const fn set(to: u8, value: i32) -> Instruction {
        op(0xb7, to, 0, 0, value)
    }
    const fn call(helper: i32) -> Instruction {
        op(0x85, 0, 0, 0, helper)
    }
    const fn unless(register: u8, value: i32, skip: i16) -> Instruction {
        op(0x55, register, 0, skip, value)
    }
    [
        copy(6, 1),
        // The protocol.
        read(2, 12),
        unless(2, 6, 33),
        // The family and the port.
        read(3, 8),
        write(0, 3),
        read(2, 60),
        write(1, 2),
        unless(3, 2, 7),
        // An IPv4 address.
        read(2, 40),
        write(2, 2),
        set(2, 0),
        write(3, 2),
        write(4, 2),
        write(5, 2),
        op(0x05, 0, 0, 8, 0),
        // An IPv6 address.
        read(2, 44),
        write(2, 2),
        read(2, 48),
        write(3, 2),
        read(2, 52),
        write(4, 2),
        read(2, 56),
        write(5, 2),
        // Looks it up (`bpf_map_lookup_elem`): the map takes two instructions.
        op(0x18, 1, 1, 0, map.as_raw_fd()),
        op(0, 0, 0, 0, 0),
        copy(2, 10),
        op(0x07, 2, 0, 0, -24),
        call(1),
        op(0x15, 0, 0, 7, 0),
        // Assigns exactly this socket (`bpf_sk_assign`), not another that shares its port, then releases it
        // (`bpf_sk_release`).
        copy(7, 0),
        copy(1, 6),
        copy(2, 7),
        set(3, 2),
        call(124),
        copy(1, 7),
        call(86),
        // Returns `SK_PASS`.
        set(0, 1),
        op(0x95, 0, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener as StdTcpListener, TcpStream};

    use super::*;

    /// Needs the right to load programs; without it there is nothing to test.
    #[test]
    fn connections_are_led_past_a_program_that_listens_on_all_addresses() {
        let Ok(steering) = Steering::start(&mut Sockets::new()) else {
            return eprintln!("skipped: needs the right to load BPF programs");
        };
        let program_of_host = StdTcpListener::bind("0.0.0.0:0").unwrap();
        let port = program_of_host.local_addr().unwrap().port();
        let own = SocketAddr::from(([127, 45, 0, 7], port));
        assert!(StdTcpListener::bind(own).is_err(), "it bars the port");
        let listener = StdTcpListener::bind("127.45.0.7:0").unwrap();
        steering.lead(own, &listener).unwrap();
        let mut client = TcpStream::connect(own).unwrap();
        let (mut served, from) = listener.accept().unwrap();
        assert_eq!(served.local_addr().unwrap(), own);
        assert_eq!(from, client.local_addr().unwrap());
        served.write_all(b"hello").unwrap();
        drop(served);
        let mut text = String::new();
        client.read_to_string(&mut text).unwrap();
        assert_eq!(text, "hello");
        // Other connections are unaffected.
        let _other = TcpStream::connect(("127.45.0.8", port)).unwrap();
        program_of_host.accept().unwrap();
        drop(listener);
        let _later = TcpStream::connect(own).unwrap();
        program_of_host.accept().unwrap();
    }

    #[test]
    fn what_is_handed_over_goes_on_leading() {
        let Ok(steering) = Steering::start(&mut Sockets::new()) else {
            return eprintln!("skipped: needs the right to load BPF programs");
        };
        let listener = StdTcpListener::bind("127.45.0.9:0").unwrap();
        let to = SocketAddr::from(([127, 45, 0, 9], 9));
        steering.lead(to, &listener).unwrap();
        let mut handed = steering.duplicate();
        drop(steering);
        TcpStream::connect(to).unwrap();
        let next = Steering::start(&mut handed).unwrap();
        assert!(handed.is_empty());
        TcpStream::connect(to).unwrap();
        drop(next);
        assert!(TcpStream::connect(to).is_err());
    }

    #[tokio::test]
    async fn many_sockets_need_one_port() {
        let Ok(mut steering) = Steering::start(&mut Sockets::new()) else {
            return eprintln!("skipped: needs the right to load BPF programs");
        };
        let places = [
            ([127, 45, 1, 1], 80),
            ([127, 45, 1, 1], 81),
            ([127, 45, 1, 2], 80),
        ];
        let places = places.map(SocketAddr::from);
        let listeners = places.map(|place| steering.listen(place).unwrap());
        let ports = listeners.each_ref().map(|l| l.local_addr().unwrap().port());
        assert!(ports.iter().all(|port| *port == ports[0]), "{ports:?}");
        for (place, listener) in places.iter().zip(&listeners) {
            let client = TcpStream::connect(place).unwrap();
            let (_, from) = listener.accept().await.unwrap();
            assert_eq!(from, client.local_addr().unwrap());
        }
    }

    #[test]
    fn ipv6_addresses_are_led_too() {
        let (Ok(steering), Ok(listener)) = (
            Steering::start(&mut Sockets::new()),
            StdTcpListener::bind("[::1]:0"),
        ) else {
            return eprintln!("skipped: needs IPv6 and the right to load BPF programs");
        };
        let to: SocketAddr = "[::1]:9".parse().unwrap();
        steering.lead(to, &listener).unwrap();
        let client = TcpStream::connect(to).unwrap();
        assert_eq!(client.peer_addr().unwrap(), to);
    }
}
