//! Reads counters and tracked connections of the calling thread's network namespace, and ends connections.
//!
//! It asks by netlink, since each scrape of the metrics would otherwise start two programs for each container.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send,
    socket_with,
};

use super::script::TABLE;

/// `NFT_MSG_GETOBJ_RESET` of `NFNL_SUBSYS_NFTABLES`, and `IPCTNL_MSG_CT_GET` of `NFNL_SUBSYS_CTNETLINK`.
const OBJECTS: u16 = 0x0a15;
const CONNECTIONS: u16 = 0x0101;
/// `IPCTNL_MSG_CT_DELETE`.
const FORGET: u16 = 0x0102;
/// `SOCK_DIAG_BY_FAMILY` and `SOCK_DESTROY`.
const SOCKET: u16 = 20;
const ABORT: u16 = 21;
/// `NLM_F_REQUEST` with `NLM_F_DUMP`, and with `NLM_F_ACK`.
const REQUEST_ALL: u16 = 0x301;
const REQUEST_ONE: u16 = 0x5;
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// The bytes of `struct nlmsghdr` and `struct nfgenmsg`.
const HEADER: usize = 20;
/// The bytes of `struct nlmsghdr`.
const NETLINK_HEADER: usize = 16;
const IPV4: u8 = 2;
const TCP: u8 = 6;
/// `struct nfgenmsg`.
const OF_IPV4: [u8; 4] = [IPV4, 0, 0, 0];

/// From `SYN_SENT` to `CLOSE_WAIT`: at least one side may still send.
const OPEN: std::ops::RangeInclusive<u8> = 1..=5;
/// The states of a socket that may still receive: `ESTABLISHED`, `FIN_WAIT1` and `FIN_WAIT2`.
const RECEIVING: [u8; 3] = [1, 4, 5];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Count {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

/// An open TCP connection whose destination is translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Connection {
    caller: SocketAddrV4,
    pub(super) called: SocketAddrV4,
    pub(super) replica: Ipv4Addr,
    pub(super) is_answered: bool,
}

impl Connection {
    /// Removes it from the tracking, together with its translation.
    pub(super) fn forget(&self) -> io::Result<()> {
        let (from, to) = (self.caller, self.called);
        let addresses = [field(1, &from.ip().octets()), field(2, &to.ip().octets())];
        let ports = [(2, from), (3, to)].map(|(kind, end)| field(kind, &end.port().to_be_bytes()));
        let protocol = [field(1, &[TCP]), ports.concat()];
        let original = nested(1, &[nested(1, &addresses), nested(2, &protocol)]);
        let body = [&OF_IPV4[..], &original].concat();
        ask(netlink::NETFILTER, FORGET, &body).map(drop)
    }

    /// Makes the caller's socket fail. One that has received the end of its answer keeps what it has not read yet.
    pub(super) fn abort(&self) -> io::Result<()> {
        let socket = socket_id(self.caller, self.called);
        let found = ask(netlink::SOCK_DIAG, SOCKET, &socket)?;
        if found.get(1).is_some_and(|state| RECEIVING.contains(state)) {
            ask(netlink::SOCK_DIAG, ABORT, &socket)?;
        }
        Ok(())
    }
}

/// Whether this kernel can abort sockets. It asks for one that cannot exist.
pub(super) fn can_abort() -> bool {
    let nobody = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);
    ask(netlink::SOCK_DIAG, ABORT, &socket_id(nobody, nobody)).is_ok()
}

/// `struct inet_diag_req_v2` for one TCP socket, on any interface and with any cookie.
fn socket_id(from: SocketAddrV4, to: SocketAddrV4) -> [u8; 56] {
    let mut id = [0; 56];
    id[..2].copy_from_slice(&[IPV4, TCP]);
    id[8..10].copy_from_slice(&from.port().to_be_bytes());
    id[10..12].copy_from_slice(&to.port().to_be_bytes());
    id[12..16].copy_from_slice(&from.ip().octets());
    id[28..32].copy_from_slice(&to.ip().octets());
    id[48..].fill(0xff);
    id
}

fn field(kind: u16, content: &[u8]) -> Vec<u8> {
    let length = 4 + content.len();
    let head = [length as u16, kind].map(u16::to_ne_bytes).concat();
    let mut bytes = [&head, content].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

fn nested(kind: u16, fields: &[Vec<u8>]) -> Vec<u8> {
    const NESTED: u16 = 0x8000;
    field(kind | NESTED, &fields.concat())
}

/// Reads the counters of Dunlin's table by name, and resets them.
pub(super) fn take_counters() -> io::Result<BTreeMap<String, Count>> {
    dump(OBJECTS, counter).map(BTreeMap::from_iter)
}

pub(super) fn connections() -> io::Result<Vec<Connection>> {
    dump(CONNECTIONS, connection)
}

/// Reads `NFTA_OBJ_TABLE`, `NFTA_OBJ_NAME`, and the bytes and packets in `NFTA_OBJ_DATA`.
fn counter(object: &[u8]) -> Option<(String, Count)> {
    let text = |kind| str::from_utf8(attribute(object, &[kind])?.strip_suffix(&[0])?).ok();
    let number = |kind| Some(u64::from_be_bytes(value(object, &[4, kind])?));
    let count = Count {
        bytes: number(1)?,
        packets: number(2)?,
    };
    (text(1)? == TABLE).then_some((text(2)?.to_owned(), count))
}

/// Reads both ends in `CTA_TUPLE_ORIG`, the source in `CTA_TUPLE_REPLY`, and the TCP state in `CTA_PROTOINFO`.
fn connection(entry: &[u8]) -> Option<Connection> {
    let [state] = value(entry, &[4, 1, 1])?;
    let end = |address, port| {
        let port = u16::from_be_bytes(value(entry, &[1, 2, port])?);
        let address = Ipv4Addr::from(value::<4>(entry, &[1, 1, address])?);
        Some(SocketAddrV4::new(address, port))
    };
    let found = Connection {
        caller: end(1, 2)?,
        called: end(2, 3)?,
        replica: Ipv4Addr::from(value::<4>(entry, &[2, 1, 1])?),
        is_answered: state != *OPEN.start(),
    };
    (OPEN.contains(&state) && found.replica != *found.called.ip()).then_some(found)
}

fn value<const N: usize>(attributes: &[u8], path: &[u16]) -> Option<[u8; N]> {
    attribute(attributes, path)?.try_into().ok()
}

/// The content of a nested attribute. `path` has its type at each level.
fn attribute<'a>(mut rest: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    const FLAGS: u16 = 0xc000;
    let Some((wanted, below)) = path.split_first() else {
        return Some(rest);
    };
    loop {
        let &[a, b, c, d] = rest.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let content = rest.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & !FLAGS == *wanted {
            return attribute(content, below);
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
}

/// Sends a request, and returns the socket that gets the answer.
fn request(protocol: Protocol, [kind, flags]: [u16; 2], body: &[u8]) -> io::Result<OwnedFd> {
    let (family, protocol) = (AddressFamily::NETLINK, Some(protocol));
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_secs(2)))?;
    let mut request = [&[0; NETLINK_HEADER][..], body].concat();
    request[..4].copy_from_slice(&((NETLINK_HEADER + body.len()) as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&kind.to_ne_bytes());
    request[6..8].copy_from_slice(&flags.to_ne_bytes());
    send(&socket, &request, SendFlags::empty())?;
    Ok(socket)
}

/// The answer to a request about one connection. It is empty after an action, or if the connection has just ended.
fn ask(protocol: Protocol, kind: u16, body: &[u8]) -> io::Result<Vec<u8>> {
    let (socket, mut buffer) = (request(protocol, [kind, REQUEST_ONE], body)?, [0; 1_024]);
    let (length, _) = recv(&socket, &mut buffer, RecvFlags::empty())?;
    let answer = buffer.get(NETLINK_HEADER..length).unwrap_or_default();
    match answer.first_chunk() {
        Some(code) if buffer[4..6] == ERROR.to_ne_bytes() => match -i32::from_ne_bytes(*code) {
            code if code == 0 || code == Errno::NOENT.raw_os_error() => Ok(Vec::new()),
            code => Err(io::Error::from_raw_os_error(code)),
        },
        _ => Ok(answer.to_vec()),
    }
}

fn dump<T>(kind: u16, read: impl Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    let socket = request(netlink::NETFILTER, [kind, REQUEST_ALL], &OF_IPV4)?;
    let (mut all, mut buffer) = (Vec::new(), vec![0; 32 * 1_024]);
    loop {
        let (length, _) = recv(&socket, buffer.as_mut_slice(), RecvFlags::empty())?;
        let mut rest = &buffer[..length];
        while let Some(&[a, b, c, d, e, f]) = rest.first_chunk() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            match (u16::from_ne_bytes([e, f]), rest.get(HEADER..length)) {
                (DONE, _) => return Ok(all),
                (ERROR, _) | (_, None) => {
                    return Err(io::Error::other(
                        "the kernel does not answer a query of netfilter",
                    ));
                }
                (_, Some(attributes)) => all.extend(read(attributes)),
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
