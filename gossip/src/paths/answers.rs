//! Handles what arrives from members, and chooses a path from the answers to pings.

use std::net::SocketAddr;

use dunlin_state::model::NodeId;

use super::message::{Kind, Message};
use super::own::is_private;
use super::peer::{Chosen, Past, Peer, Ping};
use super::search::DOUBTED;
use super::{Effect, Path, Paths, Reach, Wire, short};

/// Least time between two pings to unexpected sources of one member.
const FOLLOW: u64 = 200;

/// A member that answers later than this was stalled, which explains why a connection had to wait.
const PROMPT: u64 = 700;

impl Paths {
    /// A sealed membership datagram has arrived from `node`, which announces `announced`.
    pub fn on_datagram(&mut self, (node, announced): (NodeId, SocketAddr), by: Path, now: u64) {
        let Some(peer) = self.prove(node, by, now) else {
            return;
        };
        peer.announces(announced);
        let (is_tunnelled, is_lost) = (peer.chosen.is_some(), peer.reach == Reach::Lost);
        if !is_tunnelled && peer.is_at_home(by) {
            peer.plain = Some(now);
            // After a lost path, only the answer to a ping shows whether a router lies in between.
            if !is_lost {
                peer.past = Past::Plain;
            }
        } else if !is_tunnelled && peer.check.is_none() {
            // A router translates its address. The pause limits the pings if none is answered.
            peer.check = Some(now.max(peer.pause.until));
        }
        let is_known = self.arrived(node, by, now);
        if is_lost || (is_tunnelled && !is_known) {
            self.follow(node, by, now);
        }
    }

    /// Authenticated packets have arrived from `node`, also those that it has only passed on.
    pub fn on_packets(&mut self, node: NodeId, by: Path, now: u64) {
        let is_known = self.arrived(node, by, now);
        // The member has a reason for the tunnel that this node may have forgotten in a restart.
        let is_unexplained = |peer: &Peer| peer.chosen.is_none() && peer.confirmed.is_none();
        if !is_known || self.peers.get(&node).is_some_and(is_unexplained) {
            self.follow(node, by, now);
        }
    }

    /// Pings a member where it has unexpectedly come from: its router may have given it another address. Seldom,
    /// since anyone can send a recorded packet again.
    fn follow(&mut self, node: NodeId, by: Path, now: u64) {
        let peer = self.peers.get_mut(&node);
        let peer = peer.filter(|peer| matches!(by, Path::Direct(_)) && peer.follow_at <= now);
        if let Some(peer) = peer {
            peer.follow_at = now + FOLLOW;
            self.ping(node, by, Kind::Moved, now);
        }
    }

    /// A sealed message of this protocol has arrived from `node`.
    pub fn on_message(&mut self, node: NodeId, by: Path, bytes: &[u8], now: u64) {
        let me = short(&self.me);
        let message = Message::decode(bytes).filter(|m| m.to.is_none_or(|to| to == me));
        let Some(message) = message else {
            return;
        };
        let Some(peer) = self.prove(node, by, now) else {
            return;
        };
        if let Some(announced) = message.card.local.first() {
            peer.announces(*announced);
        }
        peer.card = message.card;
        let is_current = peer.chosen.is_some_and(|chosen| chosen.back == by);
        if peer.card.no_udp {
            self.effects.push(Effect::NeedsTcp);
        }
        match message.kind {
            Kind::Hello => self.ping(node, by, Kind::Probe, now),
            Kind::Pong(seen) => self.on_pong(node, by, (message.nonce, seen), now),
            kind @ (Kind::Search | Kind::Moved | Kind::Probe | Kind::Back) => {
                let seen = self.peers.get(&node).and_then(|peer| seen_at(peer, by));
                self.send(node, by, (Kind::Pong(seen), message.nonce), now);
                if kind == Kind::Search && matches!(by, Path::Relay(_)) {
                    self.ping_directly(node, now);
                }
                if kind == Kind::Moved || (kind != Kind::Back && !is_current) {
                    self.ping(node, by, Kind::Back, now);
                }
            }
        }
        self.reschedule(node);
    }

    /// Notes a sealed datagram, which proves that its sender is a member.
    fn prove(&mut self, node: NodeId, by: Path, now: u64) -> Option<&mut Peer> {
        self.peer(node, now)?;
        self.proven.entry(short(&node)).or_insert(node);
        let peer = self.peers.get_mut(&node)?;
        match by {
            Path::Direct(Wire::Udp(source)) => peer.source = Some(source),
            Path::Direct(Wire::Tcp(carrier)) => peer.carrier = Some(carrier),
            Path::Relay(_) => {}
        }
        Some(peer)
    }

    /// Returns whether something has come by the path in use, which then works.
    fn arrived(&mut self, node: NodeId, by: Path, now: u64) -> bool {
        if let Path::Direct(Wire::Udp(source)) = by {
            self.calls.heard(source.ip(), now);
        }
        let Some(peer) = self.peers.get_mut(&node) else {
            return false;
        };
        if let Some(chosen) = &mut peer.chosen
            && matches!((chosen.path, by), (Path::Relay(_), Path::Relay(_)))
            && node < self.me
            && peer.misses == 0
        {
            // With the same relay in both directions, traffic shows that the path works and pings are not needed.
            (chosen.path, chosen.back) = (by, by);
        }
        let is_known = match peer.chosen {
            Some(chosen) => chosen.back == by,
            None => peer.plain.is_some() && peer.is_at_home(by),
        };
        if is_known {
            peer.answered(now);
        }
        self.reschedule(node);
        is_known
    }

    fn on_pong(&mut self, node: NodeId, by: Path, answer: (u64, Option<SocketAddr>), now: u64) {
        let (nonce, seen) = answer;
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let at = peer.pings.iter().position(|ping| ping.nonce == nonce);
        let Some(ping) = at.and_then(|at| peer.pings.remove(at)) else {
            return;
        };
        if matches!(ping.path, Path::Direct(Wire::Udp(_))) {
            self.effects.extend(peer.carrier.take().map(Effect::HangUp));
        }
        let is_new = seen.is_some() && std::mem::replace(&mut peer.sees_us_at, seen) != seen;
        let is_untranslated =
            peer.rank(ping.path) == 0 && seen.is_some() && seen == self.own.announced();
        // A public address that has needed the tunnel may be behind a firewall, in which only this port has a hole.
        let is_blocked = peer.insisted == Some(ping.at) && now < ping.at + PROMPT;
        let is_open = (peer.chosen.is_none() && !is_blocked)
            || peer.announced.is_some_and(|at| is_private(at.ip()));
        // The keep-alives of a plain connection would cost a leaf ten times as much as the tunnel.
        if is_untranslated && is_open && peer.card.is_leaf == self.own.is_leaf {
            (peer.chosen, peer.upgrade) = (None, None);
            (peer.plain, peer.confirmed, peer.past) = (Some(now), Some(by), Past::Plain);
            peer.pings.clear();
            peer.answered(now);
            return self.report(node, Reach::Plain);
        }
        let had_wire = peer.wire().is_some();
        if is_better(peer, &ping) {
            if peer.chosen.is_none() {
                peer.used = now;
            }
            let is_local = is_untranslated
                || matches!(ping.path, Path::Direct(Wire::Udp(to)) if peer.is_local(to))
                    && seen.is_some_and(|seen| self.own.is_local(seen));
            let chosen = Chosen {
                path: ping.path,
                back: by,
                round_trip: now.saturating_sub(ping.at),
                is_local,
            };
            peer.choose(chosen, now);
            let reach = peer.tunnelled_reach();
            self.report(node, reach);
        }
        if let Some(seen) = seen {
            self.own.is_seen_at(seen);
        }
        if is_new || (!had_wire && matches!(ping.path, Path::Direct(_))) {
            self.retry_direct(now);
        }
    }
}

/// The address that a member is known by here: the announced one if that works, whichever one it sends from.
fn seen_at(peer: &Peer, by: Path) -> Option<SocketAddr> {
    let Path::Direct(Wire::Udp(source)) = by else {
        return None;
    };
    let works = peer.confirmed == Some(by)
        || peer
            .chosen
            .is_some_and(|c| peer.rank(c.path) == 0 && c.back == by);
    peer.announced.filter(|_| works).or(Some(source))
}

/// Whether the path of an answered ping should be used.
fn is_better(peer: &Peer, ping: &Ping) -> bool {
    let rank = peer.rank(ping.path);
    let Some(current) = peer.path() else {
        let is_silent = |heard| heard < ping.at && peer.misses >= DOUBTED;
        return rank == 0 || peer.plain.is_none_or(is_silent);
    };
    let has_moved = matches!(ping.path, Path::Direct(_)) && peer.heard < ping.at;
    current == ping.path
        || peer.misses >= DOUBTED
        || rank < peer.rank(current)
        || (rank == peer.rank(current) && has_moved)
}
