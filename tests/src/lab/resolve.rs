//! Sends DNS queries to the lab's daemons, each from its own host.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::net::{LabError, inside};

/// The DNS address of every lab daemon, on its host's loopback.
pub(super) const SERVER: &str = "127.0.0.1:5300";

/// The address of the lab's own resolver. It is on the bridge, so an unplugged host cannot reach it.
pub(super) const OUTSIDE: &str = "10.98.0.254:5399";

/// Timeout of one query. The server is on the same host, but shares its CPUs with other processes.
const PATIENCE: Duration = Duration::from_secs(2);

/// DNS response codes (RFC 1035, 4.1.1).
const NO_ERROR: u8 = 0;
const NO_SUCH_NAME: u8 = 3;

/// A DNS server's answer for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Said {
    Addresses(BTreeSet<Ipv4Addr>),
    NoSuchName,
    /// The server sent no answer, or an error.
    Trouble,
}

impl Said {
    /// Number of addresses; 0 if the name does not exist.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Addresses(list) => list.len(),
            Self::NoSuchName | Self::Trouble => 0,
        }
    }

    pub(super) fn these(addresses: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        Self::Addresses(addresses.into_iter().collect())
    }
}

/// A DNS client on a host, which queries the host's daemon.
#[derive(Debug)]
pub(super) struct Asker {
    socket: UdpSocket,
    /// The id of the next question.
    next: Cell<u16>,
}

impl Asker {
    pub(super) fn new(namespace: &str) -> Result<Self, LabError> {
        let socket = inside(namespace, || {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            let server: SocketAddr = SERVER.parse().map_err(std::io::Error::other)?;
            socket.connect(server)?;
            socket.set_read_timeout(Some(PATIENCE))?;
            Ok(socket)
        })?;
        Ok(Self {
            socket,
            next: Cell::new(0),
        })
    }

    /// Queries the IPv4 addresses of a name, and retries on failure.
    pub(super) fn ask(&self, name: &str) -> Said {
        let tries = (0..3).map(|_| self.ask_once(name));
        let said = tries.into_iter().find(|said| *said != Said::Trouble);
        said.unwrap_or(Said::Trouble)
    }

    pub(super) fn ask_once(&self, name: &str) -> Said {
        let question = question(name);
        let id = self.next.get();
        self.next.set(id.wrapping_add(1));
        let header = [1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let query = [&id.to_be_bytes()[..], &header, &question].concat();
        let start = Instant::now();
        // Sending fails if no server is listening.
        if self.socket.send(&query).is_err() {
            return Said::Trouble;
        }
        let mut reply = [0; 2_048];
        while start.elapsed() < PATIENCE {
            let Ok(length) = self.socket.recv(&mut reply) else {
                return Said::Trouble;
            };
            // Skips late responses to earlier queries.
            if let Some(said) = read(reply.get(..length).unwrap_or_default(), id, &question) {
                return said;
            }
        }
        Said::Trouble
    }
}

fn question(name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len()).unwrap_or(63));
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.extend_from_slice(&[0, 0, 1, 0, 1]);
    bytes
}

/// Parses a response in which all records have compressed owner names, as the daemons write them.
fn read(reply: &[u8], id: u16, question: &[u8]) -> Option<Said> {
    let header = reply.get(..12)?;
    if header[..2] != id.to_be_bytes() || reply.get(12..12 + question.len())? != question {
        return None;
    }
    match header[3] & 0xf {
        NO_ERROR => {}
        NO_SUCH_NAME => return Some(Said::NoSuchName),
        _other => return Some(Said::Trouble),
    }
    let count = usize::from(u16::from_be_bytes([header[6], header[7]]));
    let (records, _rest) = reply.get(12 + question.len()..)?.as_chunks();
    let address = |&[.., a, b, c, d]: &[u8; 16]| Ipv4Addr::new(a, b, c, d);
    Some(Said::these(records.iter().take(count).map(address)))
}

/// A resolver in the lab's own namespace that knows one address for every name.
#[derive(Debug)]
pub(super) struct Outside {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Outside {
    /// The address with which it answers every query.
    pub(super) const GIVES: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);

    /// Answers until it is dropped.
    pub(super) fn start() -> Result<Self, LabError> {
        let trouble = |e: std::io::Error| LabError::new("start a resolver", e);
        let served = UdpSocket::bind(OUTSIDE).map_err(trouble)?;
        let looks = Duration::from_millis(200);
        served.set_read_timeout(Some(looks)).map_err(trouble)?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut query = [0; 512];
            while !stopped.load(Ordering::Relaxed) {
                if let Ok((length, from)) = served.recv_from(&mut query)
                    && let Some(reply) = reply(query.get(..length).unwrap_or_default())
                {
                    // The client retries if the response is lost.
                    let _lost = served.send_to(&reply, from);
                }
            }
        });
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ended = thread.join();
        }
    }
}

fn reply(query: &[u8]) -> Option<Vec<u8>> {
    let mut end = 12;
    while *query.get(end)? != 0 {
        end += 1 + usize::from(query[end]);
    }
    let mut reply = query.get(..end + 5)?.to_vec();
    reply[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);
    // A TTL of 0, so that every query reaches this resolver.
    reply.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
    reply.extend_from_slice(&Outside::GIVES.octets());
    Some(reply)
}
