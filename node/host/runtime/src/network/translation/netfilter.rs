//! Reads counters and tracked connections of the calling thread's network namespace.
//!
//! It asks by netlink, since each scrape of the metrics would otherwise start two programs for each container.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

use super::script::TABLE;

/// `NFT_MSG_GETOBJ_RESET` of `NFNL_SUBSYS_NFTABLES`, and `IPCTNL_MSG_CT_GET` of `NFNL_SUBSYS_CTNETLINK`.
const OBJECTS: u16 = 0x0a15;
const CONNECTIONS: u16 = 0x0101;
/// `NLM_F_REQUEST` and `NLM_F_DUMP`.
const REQUEST_ALL: u16 = 0x301;
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// The bytes of `struct nlmsghdr` and `struct nfgenmsg`.
const HEADER: usize = 20;
const IPV4: u8 = 2;

/// From `SYN_SENT` to `CLOSE_WAIT`: at least one side may still send.
const OPEN: std::ops::RangeInclusive<u8> = 1..=5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Count {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

/// An open TCP connection whose destination is translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Connection {
    pub(super) called: SocketAddrV4,
    pub(super) replica: Ipv4Addr,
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

/// Reads the destination in `CTA_TUPLE_ORIG`, the source in `CTA_TUPLE_REPLY`, and the TCP state in `CTA_PROTOINFO`.
fn connection(entry: &[u8]) -> Option<Connection> {
    let [state] = value(entry, &[4, 1, 1])?;
    let port = u16::from_be_bytes(value(entry, &[1, 2, 3])?);
    let called = SocketAddrV4::new(Ipv4Addr::from(value::<4>(entry, &[1, 1, 2])?), port);
    let replica = Ipv4Addr::from(value::<4>(entry, &[2, 1, 1])?);
    (OPEN.contains(&state) && replica != *called.ip()).then_some(Connection { called, replica })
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

fn dump<T>(kind: u16, read: impl Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::NETFILTER));
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_secs(2)))?;
    let mut request = [0; HEADER];
    request[..4].copy_from_slice(&(HEADER as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&kind.to_ne_bytes());
    request[6..8].copy_from_slice(&REQUEST_ALL.to_ne_bytes());
    request[16] = IPV4;
    send(&socket, &request, SendFlags::empty())?;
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
