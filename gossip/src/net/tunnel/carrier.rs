//! Carriers: TCP connections with the packets that would otherwise go over UDP, each after its length in two bytes.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_state::limit::network;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::{Dialer, Duplex, Tunnel};
use crate::paths::Carrier;

/// Most carriers, and most of them that have not shown a member yet: in all, and for each address or IPv6 /64.
const MAX_CARRIERS: usize = 512;
const MAX_UNPROVEN: usize = 64;
const MAX_OF_ADDRESS: usize = 8;

/// Time for a carrier to show a member. It is also enough to join.
const PROOF_TIME: Duration = Duration::from_secs(15);

/// Silence after which a carrier closes. One in use has a packet every 25 s.
const IDLE: Duration = Duration::from_secs(90);

const DIAL_TIME: Duration = Duration::from_secs(5);
const MAX_DIALS: usize = 16;

/// Largest packet: a relayed datagram, with room to spare.
const MAX_PACKET: usize = 1_500;

/// Transmissions that may wait for a carrier, and how many of these places are kept for single packets. A longer
/// queue would delay probes behind bulk traffic.
const QUEUE: usize = 64;
const RESERVED: usize = 24;

/// Packets of all carriers that may wait for the task.
const RECEIVED: usize = 256;

pub(in crate::net) enum Order {
    Accept(Box<dyn Duplex>, IpAddr),
    Knock(IpAddr, oneshot::Sender<Carrier>),
}

pub(in crate::net) enum Came {
    Packet(Carrier, Vec<u8>),
    /// A dial for the paths has succeeded.
    Up(IpAddr, Carrier),
    Down(Carrier),
}

/// The sending side of a carrier.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) host: IpAddr,
    frames: mpsc::Sender<Vec<u8>>,
}

impl Queue {
    pub(super) fn send(&self, packets: &[u8], stride: usize) -> io::Result<()> {
        let full = || io::Error::from(io::ErrorKind::WouldBlock);
        if packets.len() > stride && self.frames.capacity() <= RESERVED {
            return Err(full());
        }
        let mut frames = Vec::with_capacity(packets.len() + packets.len() / stride * 2 + 2);
        for packet in packets.chunks(stride) {
            frames.extend_from_slice(&(packet.len() as u16).to_be_bytes());
            frames.extend_from_slice(packet);
        }
        self.frames.try_send(frames).map_err(|_no_room| full())
    }
}

struct Open {
    task: AbortHandle,
    /// Its host's network and its deadline, until a member has sent on it.
    unproven: Option<(IpAddr, Instant)>,
}

type Dialed = (IpAddr, Option<oneshot::Sender<Carrier>>, Box<dyn Duplex>);

/// Owns the tasks of all carriers.
pub(in crate::net) struct Carriers {
    tunnel: Tunnel,
    dialer: Option<Dialer>,
    orders: mpsc::Receiver<Order>,
    dials: JoinSet<Option<Dialed>>,
    tasks: JoinSet<()>,
    open: BTreeMap<Carrier, Open>,
    last: Carrier,
    packets: (mpsc::Sender<Came>, mpsc::Receiver<Came>),
}

impl Carriers {
    pub(in crate::net) fn new(
        tunnel: Tunnel,
        dialer: Option<Dialer>,
        orders: mpsc::Receiver<Order>,
    ) -> Self {
        Self {
            tunnel,
            dialer,
            orders,
            dials: JoinSet::new(),
            tasks: JoinSet::new(),
            open: BTreeMap::new(),
            last: 0,
            packets: mpsc::channel(RECEIVED),
        }
    }

    /// Cancel safe.
    pub(in crate::net) async fn next(&mut self) -> Came {
        loop {
            let mut deadlines = self.open.iter();
            let first = deadlines.find_map(|(id, open)| Some((*id, open.unproven?.1)));
            let late = async {
                let (carrier, deadline) = first?;
                tokio::time::sleep_until(deadline).await;
                Some(carrier)
            };
            tokio::select! {
                Some(came) = self.packets.1.recv() => return came,
                Some(order) = self.orders.recv() => match order {
                    Order::Accept(stream, host) => self.accept(stream, host),
                    Order::Knock(host, reply) => self.dial(host, Some(reply)),
                },
                Some(dialed) = self.dials.join_next() => {
                    let Ok(Some((host, reply, stream))) = dialed else { continue };
                    let carrier = self.serve(stream, host);
                    match reply {
                        // A carrier that is no longer needed closes at its deadline.
                        Some(reply) => _ = reply.send(carrier),
                        None => return Came::Up(host, carrier),
                    }
                }
                Some(ended) = self.tasks.join_next_with_id() => {
                    let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                    let ended = self.open.extract_if(.., |_, open| open.task.id() == id).next();
                    if let Some((carrier, _)) = ended {
                        self.tunnel.0.lock().carriers.remove(&carrier);
                        return Came::Down(carrier);
                    }
                }
                Some(carrier) = late => {
                    self.proven(carrier);
                    self.hang_up(carrier);
                }
            }
        }
    }

    pub(in crate::net) fn dial(&mut self, host: IpAddr, reply: Option<oneshot::Sender<Carrier>>) {
        let has_room = self.dials.len() < MAX_DIALS && self.open.len() < MAX_CARRIERS;
        let Some(dial) = self.dialer.as_ref().filter(|_| has_room) else {
            return;
        };
        let dialing = timeout(DIAL_TIME, dial(host));
        self.dials.spawn(async move {
            let stream = dialing.await.unwrap_or_else(|late| Err(late.into()));
            let failed = |error: &io::Error| tracing::debug!(%host, %error, "no carrier");
            Some((host, reply, stream.inspect_err(failed).ok()?))
        });
    }

    /// Notes that a member has sent on the carrier.
    pub(in crate::net) fn proven(&mut self, carrier: Carrier) {
        if let Some(open) = self.open.get_mut(&carrier) {
            open.unproven = None;
        }
    }

    pub(in crate::net) fn hang_up(&self, carrier: Carrier) {
        if let Some(open) = self.open.get(&carrier) {
            open.task.abort();
        }
    }

    fn accept(&mut self, stream: Box<dyn Duplex>, host: IpAddr) {
        let unproven = self.open.values().filter_map(|open| open.unproven);
        let alike = unproven.clone().filter(|(of, _)| *of == network(host));
        let has_room = self.open.len() < MAX_CARRIERS
            && unproven.count() < MAX_UNPROVEN
            && alike.count() < MAX_OF_ADDRESS;
        match has_room {
            true => _ = self.serve(stream, host),
            false => self.tunnel.0.counters.connections_failed.add_one(),
        }
    }

    fn serve(&mut self, stream: Box<dyn Duplex>, host: IpAddr) -> Carrier {
        self.last += 1;
        let carrier = self.last;
        let (frames, queued) = mpsc::channel(QUEUE);
        let received = self.packets.0.clone();
        let task = self.tasks.spawn(async move {
            if let Err(error) = carry(stream, carrier, queued, received).await {
                tracing::debug!(%host, %error, "a carrier has closed");
            }
        });
        let unproven = Some((network(host), Instant::now() + PROOF_TIME));
        self.open.insert(carrier, Open { task, unproven });
        let queue = Queue { host, frames };
        self.tunnel.0.lock().carriers.insert(carrier, queue);
        carrier
    }
}

async fn carry(
    stream: Box<dyn Duplex>,
    carrier: Carrier,
    mut queued: mpsc::Receiver<Vec<u8>>,
    received: mpsc::Sender<Came>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = BufReader::new(reader);
    let read = async {
        loop {
            let packet = timeout(IDLE, read_packet(&mut reader)).await??;
            if received.send(Came::Packet(carrier, packet)).await.is_err() {
                return Ok(());
            }
        }
    };
    let write = async {
        while let Some(frames) = queued.recv().await {
            writer.write_all(&frames).await?;
            if queued.is_empty() {
                writer.flush().await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = read => ended,
        ended = write => ended,
    }
}

async fn read_packet(reader: &mut (impl tokio::io::AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = usize::from(reader.read_u16().await?);
    if length > MAX_PACKET {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut packet = vec![0; length];
    reader.read_exact(&mut packet).await?;
    Ok(packet)
}
