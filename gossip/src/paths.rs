//! Finds a path to each member that is not reachable at its address: through a hole in the routers, over TCP, or
//! through a member that relays. A deterministic state machine; `docs/internals/paths.md` describes the protocol.
//!
//! The caller asks it for the way of every packet and reports every arrival. It sends nothing of its own as long as
//! members answer from the addresses that they announce, so it costs a cluster on one network no traffic.

mod answers;
mod calls;
mod message;
mod own;
mod peer;
mod relay;
mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use dunlin_state::model::NodeId;
use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;

use calls::Calls;
pub use message::{is_message, reread};
use own::Own;
pub use own::is_private;
use peer::Peer;
use relay::Bucket;
pub use relay::{Load, Refusal};

/// Most members to track, as many as membership keeps.
const MAX_PEERS: usize = 8_192;

/// Pings a second to all members together, so that searches do not add to an overload.
const PINGS: u64 = 200;

/// QUIC packets up to this size may be mere acknowledgements, which get no answer.
const ACKNOWLEDGEMENT: usize = 64;

/// A TCP connection that carries packets, numbered by the caller.
pub type Carrier = u64;

/// Where a packet leaves this host, or where it came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wire {
    Udp(SocketAddr),
    Tcp(Carrier),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    Direct(Wire),
    Relay(NodeId),
}

/// The first step of a path: the member that gets the packet, which is either its receiver or a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    pub node: NodeId,
    pub wire: Wire,
}

/// How a sealed datagram travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Direct(Wire),
    Relayed { relay: Hop, to: NodeId },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Both nodes reach each other at the addresses that they announce.
    Plain,
    /// Through the tunnel, without a router that translates addresses in between.
    Local,
    /// Through the tunnel, across a router that translates addresses, or through a relay.
    Remote,
    /// The tunnel had a path and has none now.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Seal and send a message of this protocol.
    Send {
        way: Way,
        bytes: Bytes,
    },
    /// Send an empty packet, so that routers keep their mapping.
    KeepAlive(Hop),
    /// Open a carrier to this host; report success with [`Paths::carrier_up`].
    Dial(IpAddr),
    HangUp(Carrier),
    Changed(NodeId, Reach),
    /// A port mapping in this host's router might replace a relay.
    NeedsMapping,
    /// A member cannot use UDP, so this node should accept carriers.
    NeedsTcp,
}

/// Why a path is not direct over UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    NoUdpHere,
    NoUdpThere,
    /// Routers that choose another port for each destination: this node's, the member's.
    PortsChange {
        here: bool,
        there: bool,
    },
    NoAnswer,
}

#[derive(Debug)]
pub struct Paths {
    me: NodeId,
    rng: ChaCha8Rng,
    own: Own,
    peers: BTreeMap<NodeId, Peer>,
    /// Members that have proven their key, by [`short`] id.
    proven: BTreeMap<u64, NodeId>,
    timers: BTreeSet<(u64, NodeId)>,
    calls: Calls,
    pings: Bucket,
    relayed: relay::Limits,
    effects: Vec<Effect>,
}

/// The start of a node's key, which names it in packets.
pub fn short(node: &NodeId) -> u64 {
    let start = node.as_bytes().first_chunk().copied();
    u64::from_be_bytes(start.unwrap_or_default())
}

/// All times are milliseconds of the monotonic clock. After each call, take the [`Paths::effects`].
impl Paths {
    /// `relay_limit` is in bytes a second; with 0 this node relays nothing.
    pub fn new(me: NodeId, relay_limit: u64, seed: u64) -> Self {
        Self {
            me,
            rng: ChaCha8Rng::seed_from_u64(seed),
            own: Own::new(relay_limit > 0),
            peers: BTreeMap::new(),
            proven: BTreeMap::new(),
            timers: BTreeSet::new(),
            calls: Calls::default(),
            pings: Bucket::new(PINGS, PINGS),
            relayed: relay::Limits::new(relay_limit),
            effects: Vec::new(),
        }
    }

    pub fn effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// The way of a membership datagram for `node`, which announces `announced`. Without a path it goes to `to`.
    /// `asks` says whether the receiver will answer.
    pub fn datagram(
        &mut self,
        (node, announced): (NodeId, SocketAddr),
        to: SocketAddr,
        asks: bool,
        now: u64,
    ) -> Way {
        if let Some(peer) = self.peer(node, now) {
            // The member's own word counts, once there is any: others may report outdated addresses.
            peer.announced.get_or_insert(announced);
            peer.rumoured = Some(announced).filter(|address| Some(*address) != peer.announced);
            if asks {
                peer.ask(now);
            }
        }
        let chosen = self.peers.get(&node).and_then(Peer::datagram_path);
        let way = chosen.and_then(|path| self.way(node, path, now));
        self.reschedule(node);
        way.unwrap_or(Way::Direct(Wire::Udp(to)))
    }

    /// Starts a search unless the member answers soon, for a connection that waits for a path.
    pub fn want(&mut self, node: NodeId, now: u64) {
        let peer = self.peers.get_mut(&node);
        if let Some(peer) = peer.filter(|peer| peer.wire().is_none()) {
            peer.ask(now);
            self.reschedule(node);
        }
    }

    /// This node is a leaf, and searches now for the path to an uplink. The two exchange no membership datagrams.
    pub fn hail(&mut self, own: SocketAddr, (node, announced): (NodeId, SocketAddr), now: u64) {
        self.own.is_leaf = true;
        if self.own.announced() != Some(own) {
            self.set_addresses(vec![own], now);
        }
        if let Some(peer) = self.peer(node, now).filter(|peer| peer.chosen.is_none()) {
            peer.announces(announced);
            (peer.used, peer.check) = (now, Some(now));
            self.reschedule(node);
        }
    }

    /// Searches through relays for a member that is not in this node's membership, such as the leaf of another uplink.
    pub fn seek(&mut self, node: NodeId, now: u64) {
        if !self.peers.contains_key(&node)
            && let Some(peer) = self.peer(node, now)
        {
            peer.check = Some(now);
            self.reschedule(node);
        }
    }

    /// A connection to the member has waited for seconds. If the member answers a ping now, a firewall lets only the
    /// membership port through, and the tunnel takes over.
    pub fn insist(&mut self, node: NodeId, now: u64) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.insisted = Some(now);
        let is_public = |address: &SocketAddr| peer.chosen.is_none() && !is_private(address.ip());
        if let Some(address) = peer.announced.filter(is_public) {
            self.ping(
                node,
                Path::Direct(Wire::Udp(address)),
                message::Kind::Probe,
                now,
            );
        }
    }

    /// The first hop for `bytes` of QUIC packets to a member; `None` while there is no path.
    pub fn packets(&mut self, to: u64, bytes: usize, now: u64) -> Option<(NodeId, Hop)> {
        let node = *self.proven.get(&to)?;
        let peer = self.peers.get_mut(&node)?;
        peer.used = now;
        peer.unanswered = peer.unanswered.saturating_add(1);
        if bytes > ACKNOWLEDGEMENT || peer.unanswered > 2 {
            peer.ask(now);
        }
        let path = peer.path().or(peer.wire().map(Path::Direct));
        let hop = match path.and_then(|path| self.way(node, path, now)) {
            Some(Way::Direct(wire)) => Some(Hop { node, wire }),
            Some(Way::Relayed { relay, .. }) => Some(relay),
            None => None,
        };
        self.reschedule(node);
        Some((node, hop?))
    }

    /// The member with this [`short`] id, if it has proven its key.
    pub fn member(&self, short: u64) -> Option<NodeId> {
        self.proven.get(&short).copied()
    }

    /// The tunnel's path to a member, and why there is no better one.
    pub fn view(&self, node: NodeId, now: u64) -> Option<(Path, Option<Obstacle>)> {
        let peer = self.peers.get(&node)?;
        let path = peer.path()?;
        let (here, there) = (self.own.ports_change(), peer.card.ports_change);
        let obstacle = match path {
            Path::Direct(Wire::Udp(_)) => return Some((path, None)),
            _ if self.calls.lacks_udp(now) => Obstacle::NoUdpHere,
            _ if peer.card.no_udp => Obstacle::NoUdpThere,
            Path::Relay(_) if here || there => Obstacle::PortsChange { here, there },
            Path::Relay(_) | Path::Direct(Wire::Tcp(_)) => Obstacle::NoAnswer,
        };
        Some((path, Some(obstacle)))
    }

    /// Forgets a member that was removed from the cluster.
    pub fn forget(&mut self, node: NodeId) {
        let Some(peer) = self.peers.remove(&node) else {
            return;
        };
        if let Some(due) = peer.scheduled {
            self.timers.remove(&(due, node));
        }
        if self.member(short(&node)) == Some(node) {
            self.proven.remove(&short(&node));
        }
        self.effects.extend(peer.carrier.map(Effect::HangUp));
        if peer.reach != Reach::Plain {
            self.effects.push(Effect::Changed(node, Reach::Plain));
        }
    }

    /// When to call [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<u64> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub fn handle_timeout(&mut self, now: u64) {
        let due = self.timers.iter().take_while(|(due, _)| *due <= now);
        let due: Vec<NodeId> = due.map(|(_, node)| *node).collect();
        for node in due {
            self.review(node, now);
            self.reschedule(node);
        }
    }

    /// The entry of a member. When the table is full, the entry that was heard least recently makes room.
    fn peer(&mut self, node: NodeId, now: u64) -> Option<&mut Peer> {
        if node == self.me {
            return None;
        }
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&node) {
            let oldest = self.peers.iter().min_by_key(|(_, peer)| peer.heard);
            self.forget(*oldest?.0);
        }
        Some(self.peers.entry(node).or_insert_with(|| Peer::new(now)))
    }

    /// Resolves a path, and notes that its first hop is in use.
    fn way(&mut self, to: NodeId, path: Path, now: u64) -> Option<Way> {
        let first = match path {
            Path::Direct(_) => to,
            Path::Relay(relay) => relay,
        };
        let peer = self.peers.get_mut(&first)?;
        let way = match path {
            Path::Direct(wire) if peer.wire() != Some(wire) => return Some(Way::Direct(wire)),
            Path::Direct(wire) => Way::Direct(wire),
            Path::Relay(node) => {
                let wire = peer.wire()?;
                let relay = Hop { node, wire };
                Way::Relayed { relay, to }
            }
        };
        peer.sent = now;
        Some(way)
    }

    fn reschedule(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let due = peer.due();
        if let Some(before) = std::mem::replace(&mut peer.scheduled, due) {
            self.timers.remove(&(before, node));
        }
        self.timers.extend(due.map(|due| (due, node)));
    }

    fn report(&mut self, node: NodeId, reach: Reach) {
        let peer = self.peers.get_mut(&node);
        if peer.is_some_and(|peer| std::mem::replace(&mut peer.reach, reach) != reach) {
            self.effects.push(Effect::Changed(node, reach));
        }
    }
}
