//! Tests a silent path, searches for another one, and tries to replace relays with direct paths.

use dunlin_state::model::NodeId;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::message::{Kind, Message};
use super::own::is_private;
use super::peer::{Backoff, KEEP_ALIVE, Past, Peer, Ping, SILENCE};
use super::{Effect, Hop, Path, Paths, Reach, Wire, short};

/// Misses from which any path that answers replaces the one in use.
pub(super) const DOUBTED: u8 = 2;
/// Misses from which relays are tried for a member that has answered at its address, and TCP for any member.
pub(super) const SILENT: u8 = 4;
/// Misses after which a carrier counts as broken.
const HANG_UP: u8 = 8;
/// Misses after which the search ends: at least three seconds.
const LOST: u8 = 12;

/// Relays that are tried in one round.
const RELAYS: usize = 3;

/// Bounds of the pause between searches for a member that does not answer.
const PAUSE: (u64, u64) = (1_000, 30_000);
/// The same on a leaf, which pays for each search through its uplink. A node of its site calls when it is back.
const LEAF_PAUSE: (u64, u64) = (1_000, 900_000);
/// Time after which a path between a leaf and a full node is given up. An open connection sends more often.
const UNUSED: u64 = 300_000;
/// Bounds of the time between attempts to replace a relay.
const UPGRADE: (u64, u64) = (250, 600_000);

impl Paths {
    /// Does what is due for a member.
    pub(super) fn review(&mut self, node: NodeId, now: u64) {
        self.end_detour(node, now);
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if peer.chosen.is_some()
            && peer.card.is_leaf != self.own.is_leaf
            && now > peer.used + UNUSED
        {
            return self.forget(node);
        }
        if let Some(Path::Direct(wire)) = peer.path() {
            if now >= peer.sent + KEEP_ALIVE {
                peer.sent = now;
                self.effects.push(Effect::KeepAlive(Hop { node, wire }));
            }
            if now >= peer.heard + SILENCE {
                peer.check.get_or_insert(now);
            }
        }
        let upgrade = peer.upgrade.as_mut().filter(|next| next.until <= now);
        let upgrades = upgrade.map(|next| next.wait(UPGRADE, now)).is_some();
        if peer.check.is_some_and(|due| due <= now) {
            self.miss(node, now);
        } else if upgrades {
            self.upgrade(node, now);
        }
    }

    fn end_detour(&mut self, node: NodeId, now: u64) {
        let has_lasted = |peer: &&mut Peer| peer.detour_ends().is_some_and(|at| at <= now);
        if let Some(peer) = self.peers.get_mut(&node).filter(has_lasted) {
            peer.past = Past::Parted;
            let reach = peer.tunnelled_reach();
            self.report(node, reach);
        }
    }

    /// Goes on after a member has not answered in time.
    fn miss(&mut self, node: NodeId, now: u64) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.misses = peer.misses.saturating_add(1);
        peer.check = Some(now + peer.patience());
        let (misses, announced) = (peer.misses, peer.announced);
        let trusted = if peer.plain.is_some() {
            SILENT
        } else {
            DOUBTED
        };
        let current = peer.path().or(peer.wire().map(Path::Direct));
        if let Some(path) = current.filter(|_| misses < trusted) {
            return self.ping(node, path, Kind::Probe, now);
        }
        if misses == HANG_UP {
            self.effects.extend(peer.carrier.map(Effect::HangUp));
        }
        if misses >= LOST {
            // From now on a search is one round, and only when something is sent.
            peer.check = None;
            peer.pause.wait(
                if self.own.is_leaf && peer.announced.is_some_and(|at| is_private(at.ip())) {
                    LEAF_PAUSE
                } else {
                    PAUSE
                },
                now,
            );
            (peer.plain, peer.upgrade) = (None, None);
            if peer.detour_ends().is_some() {
                peer.past = Past::Plain;
            }
            if peer.chosen.take().is_some() {
                self.report(node, Reach::Lost);
            }
        }
        self.ping_directly(node, now);
        for relay in self.relays(node, misses) {
            self.ping(node, Path::Relay(relay), Kind::Search, now);
        }
        if let Some(address) = announced.filter(|_| misses >= SILENT) {
            self.dial_silent(address.ip(), now);
        }
    }

    /// Makes both nodes ping each other's addresses at about the same time, which opens their routers. On a detour over
    /// UDP, only the announced address is better.
    fn upgrade(&mut self, node: NodeId, now: u64) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        let announced = peer.announced;
        if matches!(peer.path(), Some(Path::Direct(Wire::Udp(_)))) {
            // Answers on further paths would each show a new address of this node, and start the attempts anew.
            if let Some(address) = announced.filter(|address| self.own.may_ping(*address)) {
                self.ping(node, Path::Direct(Wire::Udp(address)), Kind::Probe, now);
            }
            return;
        }
        if let Some(relay @ Path::Relay(_)) = peer.path() {
            self.ping(node, relay, Kind::Search, now);
            if let Some(address) = announced {
                self.dial_relayed(address.ip(), now);
            }
            if self.own.is_translated() {
                self.effects.push(Effect::NeedsMapping);
            }
        }
        self.ping_directly(node, now);
    }

    /// Tries at once to replace relays and to find lost members, since this node has a new address or neighbour.
    pub(super) fn retry_direct(&mut self, now: u64) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            if let Some(peer) = self.peers.get_mut(&node) {
                peer.upgrade = peer.upgrade.map(|_| Backoff::at(now));
                peer.pause = Backoff::default();
                peer.check = peer.check.map(|due| due.min(now + peer.patience()));
            }
            self.reschedule(node);
        }
    }

    pub(super) fn ping_directly(&mut self, node: NodeId, now: u64) {
        let wires = self.peers.get(&node).map(Peer::candidates);
        for wire in wires.unwrap_or_default() {
            if !matches!(wire, Wire::Udp(address) if !self.own.may_ping(address)) {
                self.ping(node, Path::Direct(wire), Kind::Probe, now);
            }
        }
    }

    /// Some members that this node reaches directly. Those with a public address are the most likely to reach `node`
    /// too; every third round gives the others their chance.
    fn relays(&mut self, node: NodeId, round: u8) -> Vec<NodeId> {
        let usable = self.peers.iter().filter(|(relay, peer)| {
            **relay != node && peer.misses < SILENT && !peer.card.no_relay && peer.wire().is_some()
        });
        let is_hidden = |peer: &Peer| peer.announced.is_none_or(|at| is_private(at.ip()));
        let mut all: Vec<(bool, NodeId)> = usable
            .map(|(relay, peer)| (!round.is_multiple_of(3) && is_hidden(peer), *relay))
            .collect();
        all.shuffle(&mut self.rng);
        all.sort_by_key(|(hidden, _)| *hidden);
        all.into_iter().take(RELAYS).map(|(_, id)| id).collect()
    }

    pub(super) fn ping(&mut self, node: NodeId, path: Path, kind: Kind, now: u64) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let is_repeated = kind != Kind::Search && peer.is_pinging(path, now);
        if is_repeated || !self.pings.take(1, now) {
            return;
        }
        let nonce = self.rng.random();
        peer.pinged(Ping {
            nonce,
            path,
            at: now,
        });
        self.send(node, path, (kind, nonce), now);
    }

    pub(super) fn send(&mut self, node: NodeId, path: Path, (kind, nonce): (Kind, u64), now: u64) {
        let message = Message {
            to: Some(short(&node)),
            nonce,
            kind,
            card: self.own.card(self.calls.lacks_udp(now)),
        };
        if let Some((way, bytes)) = self.way(node, path, now).zip(message.encode()) {
            self.effects.push(Effect::Send { way, bytes });
        }
    }
}
