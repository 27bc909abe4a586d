//! Tracks connected peers, dials in progress, and items that wait for a connection. Pure: the caller passes the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::MAX_MESSAGE;
use super::task::Request;

/// Limit of messages and requests that wait for one connection.
const MAX_WAITING: usize = 256;

/// Limit of bytes that wait for one connection: two documents.
const MAX_WAITING_BYTES: usize = 2 * MAX_MESSAGE;

/// Idle time after which a connection closes, unless it was requested as persistent.
const IDLE: Duration = Duration::from_secs(60);

/// Most on-demand connections to keep. Beyond this, the least recently used close.
const MAX_ON_DEMAND: usize = 64;

/// Age at which a duplicate connection closes. By then both sides send on the other one.
const SETTLED: Duration = Duration::from_secs(5);

/// Age from which a connection is probably dead when its peer opens another, for example after a crash. It may also be
/// alive: a dial that began while this node was down can succeed seconds later. Younger connections may have been opened
/// simultaneously, within a few round trips of each other.
pub(in crate::net) const REPLACED: Duration = Duration::from_secs(1);

/// Backoff after a failed dial, during which a plain message does not trigger a new dial.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Opener {
    Us,
    Them,
}

#[derive(Debug)]
pub(super) enum Waiting {
    Message(Bytes),
    Request(Request),
}

impl Waiting {
    fn len(&self) -> usize {
        match self {
            Self::Message(bytes) => bytes.len(),
            Self::Request(request) => request.len(),
        }
    }
}

#[derive(Debug)]
pub(super) enum Route {
    Now(Waiting),
    /// The item is queued, and the caller must dial.
    Dial,
    /// The item is queued until the running dial ends.
    Waits,
    /// The item does not fit, or the last dial has just failed.
    Dropped(Waiting),
}

#[derive(Debug)]
pub(super) struct Up {
    /// Whether this is the first connection, not counting those that it replaces or makes suspect.
    pub(super) first: bool,
    pub(super) waited: Vec<Waiting>,
    /// Older connections without an operation. They are already forgotten, and the caller must close them.
    pub(super) replaced: Vec<ConnectionId>,
    /// Whether an older connection carries an operation. The caller must check it.
    pub(super) has_suspects: bool,
}

/// If both sides have dialed, the connection opened by the smaller node id is kept. Both sides compute the same result.
fn kept_side(local: &NodeId, remote: &NodeId) -> Opener {
    if local < remote {
        Opener::Us
    } else {
        Opener::Them
    }
}

#[derive(Debug, Clone, Copy)]
struct Connection {
    opener: Opener,
    since: Instant,
    /// When it was opened, or last brought the answer to a probe.
    answered: Instant,
    /// The peer has opened another connection, and this one has answered no probe since.
    is_suspect: bool,
}

#[derive(Debug)]
struct Peer {
    connections: BTreeMap<ConnectionId, Connection>,
    wanted: bool,
    dialing: Option<ConnectionId>,
    /// The last dial that began without the peer's address.
    blind_dial: Option<ConnectionId>,
    dial_failed: Option<Instant>,
    waiting: Vec<Waiting>,
    waiting_bytes: usize,
    last_used: Instant,
}

impl Peer {
    fn new(now: Instant) -> Self {
        Self {
            connections: BTreeMap::new(),
            wanted: false,
            dialing: None,
            blind_dial: None,
            dial_failed: None,
            waiting: Vec::new(),
            waiting_bytes: 0,
            last_used: now,
        }
    }

    fn pauses(&self, now: Instant) -> bool {
        let since = |failed| now.duration_since(failed);
        self.dial_failed.is_some_and(|at| since(at) < PAUSE)
    }

    fn is_forgettable(&self, now: Instant) -> bool {
        self.connections.is_empty() && self.dialing.is_none() && !self.wanted && !self.pauses(now)
    }

    /// The connections that this node has opened.
    fn ours(&self) -> impl Iterator<Item = (ConnectionId, Connection)> {
        let all = self.connections.iter().map(|(id, open)| (*id, *open));
        all.filter(|(_, open)| open.opener == Opener::Us)
    }

    fn has_theirs(&self) -> bool {
        let mut all = self.connections.values();
        all.any(|open| open.opener == Opener::Them)
    }

    fn take_waiting(&mut self) -> Vec<Waiting> {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }
}

/// All peers that are connected, dialed or wanted.
#[derive(Debug)]
pub(super) struct Peers {
    local: NodeId,
    peers: BTreeMap<NodeId, Peer>,
}

impl Peers {
    pub(super) fn new(local: NodeId) -> Self {
        Self {
            local,
            peers: BTreeMap::new(),
        }
    }

    fn peer(&mut self, node: NodeId, now: Instant) -> &mut Peer {
        self.peers.entry(node).or_insert_with(|| Peer::new(now))
    }

    pub(super) fn route(&mut self, node: NodeId, what: Waiting, now: Instant) -> Route {
        let peer = self.peer(node, now);
        peer.last_used = now;
        if !peer.connections.is_empty() {
            return Route::Now(what);
        }
        let patient = matches!(what, Waiting::Message(_));
        let bytes = peer.waiting_bytes.saturating_add(what.len());
        let full = peer.waiting.len() >= MAX_WAITING || bytes > MAX_WAITING_BYTES;
        if full || (patient && peer.dialing.is_none() && peer.pauses(now)) {
            return Route::Dropped(what);
        }
        peer.waiting_bytes = bytes;
        peer.waiting.push(what);
        if peer.dialing.is_some() {
            Route::Waits
        } else {
            Route::Dial
        }
    }

    /// Marks the connection as wanted; returns true when the caller must dial.
    pub(super) fn want(&mut self, node: NodeId, now: Instant) -> bool {
        let peer = self.peer(node, now);
        peer.wanted = true;
        peer.connections.is_empty() && peer.dialing.is_none()
    }

    /// Returns the connections that the caller must close.
    pub(super) fn unwant(&mut self, node: NodeId) -> Vec<ConnectionId> {
        let Some(peer) = self.peers.get_mut(&node) else {
            return Vec::new();
        };
        peer.wanted = false;
        peer.ours().map(|(id, _)| id).collect()
    }

    pub(super) fn connections(&self, node: NodeId) -> impl Iterator<Item = ConnectionId> {
        let peer = self.peers.get(&node).into_iter();
        peer.flat_map(|peer| peer.connections.keys().copied())
    }

    /// The connection for messages and streams: of two that work, the one that will be kept.
    pub(super) fn preferred(&self, node: NodeId) -> Option<ConnectionId> {
        let kept = kept_side(&self.local, &node);
        let all = self.peers.get(&node)?.connections.iter();
        let best = all.min_by_key(|(_, open)| (open.is_suspect, open.opener != kept));
        best.map(|(id, _)| *id)
    }

    pub(super) fn is_suspect(&self, node: NodeId, id: ConnectionId) -> bool {
        let peer = self.peers.get(&node);
        let open = peer.and_then(|peer| peer.connections.get(&id));
        open.is_some_and(|open| open.is_suspect)
    }

    pub(super) fn answered(&mut self, node: NodeId, id: ConnectionId, now: Instant) {
        if let Some(open) = self
            .peers
            .get_mut(&node)
            .and_then(|peer| peer.connections.get_mut(&id))
        {
            open.answered = now;
            open.is_suspect = false;
        }
    }

    pub(super) fn silent(&self, node: NodeId, since: Instant) -> Vec<ConnectionId> {
        let all = self
            .peers
            .get(&node)
            .into_iter()
            .flat_map(|peer| &peer.connections);
        all.filter_map(|(id, open)| (open.answered < since).then_some(*id))
            .collect()
    }

    pub(super) fn may_dial(&self, node: NodeId, now: Instant) -> bool {
        let peer = self.peers.get(&node);
        peer.is_none_or(|peer| peer.dialing.is_none() && !peer.pauses(now))
    }

    pub(super) fn dialing(&mut self, node: NodeId, id: ConnectionId, now: Instant) {
        self.peer(node, now).dialing = Some(id);
    }

    /// A dial without an address fails only at its time limit. Nothing waits for it once the address is known.
    pub(super) fn note_address(&mut self, node: NodeId, is_known: bool) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|_| is_known) {
            peer.dialing.take_if(|id| peer.blind_dial == Some(*id));
        }
    }

    pub(super) fn dialing_blindly(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.blind_dial = peer.dialing;
        }
    }

    /// `busy` holds the connections that carry operations.
    pub(super) fn connected(
        &mut self,
        node: NodeId,
        id: ConnectionId,
        opener: Opener,
        busy: &BTreeSet<ConnectionId>,
        now: Instant,
    ) -> Up {
        let peer = self.peer(node, now);
        if peer.dialing == Some(id) {
            peer.dialing = None;
        }
        peer.dial_failed = None;
        peer.last_used = now;
        let lost = |open: &Connection| {
            opener == Opener::Them && now.duration_since(open.since) >= REPLACED
        };
        let first = peer.connections.values().all(lost);
        let idle = |id: &ConnectionId, open: &mut Connection| lost(open) && !busy.contains(id);
        let old = peer.connections.extract_if(.., idle);
        let replaced = old.map(|(id, _)| id).collect();
        let mut has_suspects = false;
        for open in peer.connections.values_mut().filter(|open| lost(open)) {
            open.is_suspect = true;
            has_suspects = true;
        }
        let since = now;
        peer.connections.insert(
            id,
            Connection {
                opener,
                since,
                answered: now,
                is_suspect: false,
            },
        );
        Up {
            first,
            waited: peer.take_waiting(),
            replaced,
            has_suspects,
        }
    }

    /// Returns true when this was the last connection to the node.
    pub(super) fn disconnected(&mut self, node: NodeId, id: ConnectionId) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else {
            return false;
        };
        let was_open = peer.connections.remove(&id).is_some();
        let last = was_open && peer.connections.is_empty();
        // The caller gets the disconnect event and requests the connection again if it needs it.
        peer.wanted &= !last;
        last
    }

    /// Records a failed dial. Returns the items that waited for it, unless another connection is up.
    pub(super) fn dial_failed(
        &mut self,
        node: NodeId,
        id: ConnectionId,
        now: Instant,
    ) -> Option<Vec<Waiting>> {
        let peer = self.peers.get_mut(&node)?;
        if peer.dialing != Some(id) {
            return None;
        }
        peer.dialing = None;
        if !peer.connections.is_empty() {
            return None;
        }
        peer.dial_failed = Some(now);
        // The caller gets the failure event and requests the connection again if it needs it.
        peer.wanted = false;
        Some(peer.take_waiting())
    }

    pub(super) fn used(&mut self, node: &NodeId, now: Instant) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.last_used = now;
        }
    }

    /// Removes stale peers, and returns the unneeded connections for closing.
    pub(super) fn sweep(&mut self, now: Instant) -> Vec<ConnectionId> {
        self.peers.retain(|_, peer| !peer.is_forgettable(now));
        let mut closing = self.doubles(now);
        let mut on_demand: Vec<(Instant, ConnectionId)> = Vec::new();
        for peer in self.peers.values().filter(|peer| !peer.wanted) {
            on_demand.extend(peer.ours().map(|(id, _)| (peer.last_used, id)));
        }
        on_demand.retain(|(_, id)| !closing.contains(id));
        on_demand.sort_unstable();
        let excess = on_demand.len().saturating_sub(MAX_ON_DEMAND);
        for (index, (last_used, id)) in on_demand.into_iter().enumerate() {
            if index < excess || now.duration_since(last_used) >= IDLE {
                closing.push(id);
            }
        }
        closing
    }

    /// This node's connections that duplicate one opened by the peer, where the peer's is the one to keep.
    fn doubles(&self, now: Instant) -> Vec<ConnectionId> {
        let settled = |open: &Connection| now.duration_since(open.since) >= SETTLED;
        let mut doubles = Vec::new();
        for (node, peer) in &self.peers {
            if peer.has_theirs() && kept_side(&self.local, node) == Opener::Them {
                doubles.extend(peer.ours().filter(|(_, open)| settled(open)));
            }
        }
        doubles.into_iter().map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: NodeId = NodeId::from_bytes([100; 32]);
    const A: NodeId = NodeId::from_bytes([1; 32]);
    const NONE: &BTreeSet<ConnectionId> = &BTreeSet::new();

    fn id(n: usize) -> ConnectionId {
        ConnectionId::new_unchecked(n)
    }

    fn message(len: usize) -> Waiting {
        Waiting::Message(Bytes::from(vec![0; len]))
    }

    #[test]
    fn messages_wait_for_the_first_connection_and_then_flow() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        assert!(matches!(peers.route(A, message(1), now), Route::Dial));
        peers.dialing(A, id(1), now);
        assert!(matches!(peers.route(A, message(1), now), Route::Waits));
        let up = peers.connected(A, id(1), Opener::Us, NONE, now);
        assert!(up.first);
        assert_eq!(up.waited.len(), 2);
        assert!(matches!(peers.route(A, message(1), now), Route::Now(_)));
    }

    #[test]
    fn what_waits_is_bounded_in_number_and_bytes() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        peers.dialing(A, id(1), now);
        for _ in 0..MAX_WAITING {
            assert!(matches!(peers.route(A, message(1), now), Route::Waits));
        }
        assert!(matches!(peers.route(A, message(1), now), Route::Dropped(_)));

        let mut peers = Peers::new(LOCAL);
        peers.dialing(A, id(1), now);
        for _ in 0..2 {
            let route = peers.route(A, message(MAX_MESSAGE), now);
            assert!(matches!(route, Route::Waits));
        }
        assert!(matches!(peers.route(A, message(1), now), Route::Dropped(_)));
    }

    #[test]
    fn a_failed_dial_drops_what_waited_and_pauses_messages() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        let _ = peers.route(A, message(1), now);
        peers.dialing(A, id(1), now);
        assert_eq!(peers.dial_failed(A, id(1), now).map(|w| w.len()), Some(1));
        assert!(matches!(peers.route(A, message(1), now), Route::Dropped(_)));
        assert!(peers.want(A, now), "a wanted connection is dialed at once");
        let later = now + PAUSE;
        assert!(matches!(peers.route(A, message(1), later), Route::Dial));
    }

    #[test]
    fn a_failed_dial_is_no_loss_when_the_peer_has_dialed_meanwhile() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        let _ = peers.route(A, message(1), now);
        peers.dialing(A, id(1), now);
        let up = peers.connected(A, id(2), Opener::Them, NONE, now);
        assert!(up.first && up.waited.len() == 1);
        assert!(peers.dial_failed(A, id(1), now).is_none());
    }

    #[test]
    fn only_the_first_and_the_last_connection_are_reported() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        assert!(peers.connected(A, id(1), Opener::Us, NONE, now).first);
        assert!(!peers.connected(A, id(2), Opener::Them, NONE, now).first);
        assert!(!peers.disconnected(A, id(1)));
        assert!(
            !peers.disconnected(A, id(1)),
            "a second report changes nothing"
        );
        assert!(peers.disconnected(A, id(2)));
        assert!(!peers.disconnected(A, id(2)));
    }

    #[test]
    fn a_peer_that_dials_again_has_lost_its_older_connections() {
        for opener in [Opener::Us, Opener::Them] {
            let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
            peers.connected(A, id(1), opener, NONE, now);
            let young = peers.connected(A, id(2), Opener::Them, NONE, now + REPLACED / 2);
            assert!(!young.first && young.replaced.is_empty(), "dialed at once");
            let up = peers.connected(A, id(3), Opener::Them, NONE, now + REPLACED);
            assert_eq!((up.first, up.replaced), (false, vec![id(1)]));
            let up = peers.connected(A, id(4), Opener::Them, NONE, now + 3 * REPLACED);
            assert_eq!((up.first, up.replaced), (true, vec![id(2), id(3)]));
            assert!(!peers.disconnected(A, id(3)), "it was forgotten");
            assert!(peers.disconnected(A, id(4)));
        }
    }

    #[test]
    fn an_older_connection_with_an_operation_stays_and_is_avoided_until_it_answers() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        let (larger, later) = (NodeId::from_bytes([200; 32]), now + REPLACED);
        peers.connected(larger, id(1), Opener::Us, NONE, now);
        let up = peers.connected(larger, id(2), Opener::Them, &[id(1)].into(), later);
        assert!(up.first && up.has_suspects && up.replaced.is_empty());
        assert_eq!(peers.preferred(larger), Some(id(2)));
        peers.answered(larger, id(1), later);
        assert_eq!(peers.preferred(larger), Some(id(1)));
    }

    #[test]
    fn what_this_node_dials_replaces_nothing() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        peers.connected(A, id(1), Opener::Them, NONE, now);
        let up = peers.connected(A, id(2), Opener::Us, NONE, now + REPLACED);
        assert!(!up.first && up.replaced.is_empty());
    }

    #[test]
    fn idle_connections_close_unless_wanted_or_dialed_by_the_peer() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        let nodes = [1, 2, 3].map(|n| NodeId::from_bytes([n; 32]));
        peers.connected(nodes[0], id(1), Opener::Us, NONE, now);
        peers.connected(nodes[1], id(2), Opener::Us, NONE, now);
        peers.connected(nodes[2], id(3), Opener::Them, NONE, now);
        assert!(!peers.want(nodes[1], now));
        assert!(peers.sweep(now + IDLE / 2).is_empty());
        assert_eq!(peers.sweep(now + IDLE), [id(1)]);
        peers.used(&nodes[0], now + IDLE / 2);
        assert!(peers.sweep(now + IDLE).is_empty());
    }

    #[test]
    fn the_least_recently_used_close_beyond_the_limit() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        for n in 0..MAX_ON_DEMAND + 2 {
            let node = NodeId::from_bytes([n as u8; 32]);
            let at = now + Duration::from_millis(n as u64);
            peers.connected(node, id(n), Opener::Us, NONE, at);
        }
        let later = now + Duration::from_secs(1);
        assert_eq!(peers.sweep(later), [id(0), id(1)]);
    }

    #[test]
    fn of_two_connections_the_smaller_nodes_stays_and_the_other_closes_its_own() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        let larger = NodeId::from_bytes([200; 32]);
        for (node, n) in [(A, 0), (larger, 10)] {
            peers.connected(node, id(n + 1), Opener::Us, NONE, now);
            peers.connected(node, id(n + 2), Opener::Them, NONE, now);
            assert!(!peers.want(node, now));
        }
        assert!(peers.sweep(now).is_empty(), "not settled yet");
        assert_eq!(peers.sweep(now + SETTLED), [id(1)]);
        assert!(
            !peers.disconnected(A, id(1)),
            "the other one is still there"
        );
        assert!(peers.sweep(now + SETTLED).is_empty());
    }

    #[test]
    fn unwanted_peers_are_forgotten_once_they_are_gone() {
        let (mut peers, now) = (Peers::new(LOCAL), Instant::now());
        peers.connected(A, id(1), Opener::Us, NONE, now);
        assert!(peers.disconnected(A, id(1)));
        peers.sweep(now);
        assert!(peers.peers.is_empty());
    }
}
