//! A full node's side of its [sessions with leaves](crate::wire::uplink), and the health of all leaves.
//!
//! Each full node lists its leaves in its register. A leaf is alive while a live node lists it.

mod serve;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_gossip::replication;
use dunlin_state::desired::Fleet;
use dunlin_state::desired::{Catalog, Share};
use dunlin_state::model::{NodeId, Version};

use super::Engine;
use crate::cluster::liveness::NodeHealth;
use crate::io::Effect;
use crate::wire::PeerMessage;
use crate::wire::uplink::{Advice, Excerpt, HEARTBEAT_MS, MAX_HELD, MAX_KNOWN, Message, Up};

/// Leaves of one uplink. One full node can carry a thousand while the others are down.
const MAX_LEAVES: usize = 1_500;

/// Milliseconds of silence after which a session ends.
const SILENCE_MS: u64 = HEARTBEAT_MS + 30_000;

/// Milliseconds for which a leaf that no node lists is only suspect: its daemon may be restarting.
const REATTACH_MS: u64 = 15_000;

/// The same when its uplink has failed, which the leaf notices only with its next heartbeat.
const ORPHAN_MS: u64 = HEARTBEAT_MS + 50_000;

/// Milliseconds in which this node hears of the leaves that have just attached to other full nodes.
const NAME_CHECK_MS: u64 = 2_000;

/// Milliseconds between two looks at the deadlines.
const SWEEP_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Leaves {
    sessions: BTreeMap<NodeId, Session>,
    /// Sessions that were lost with their connection, and the time by which each leaf notices that itself.
    lost: BTreeMap<NodeId, (u32, u64)>,
    presence: BTreeMap<NodeId, Presence>,
    pub(super) due: Option<u64>,
    /// Whether something has happened that a leaf may have to hear of.
    has_news: bool,
    /// With the fingerprint of its document.
    catalog: ([u8; 32], Catalog),
    /// The shares of sites, while desired state and the members stay the same.
    shares: BTreeMap<String, Share>,
    fleet: Arc<Fleet>,
}

#[derive(Debug, Clone, Copy)]
enum Presence {
    /// By this node in this boot epoch.
    Listed(NodeId, u64),
    SuspectUntil(u64),
}

#[derive(Debug, Default)]
struct Session {
    id: u32,
    heard: u64,
    received: u32,
    sent: u32,
    /// The deadline for the acknowledgement of the last message.
    awaits: Option<u64>,
    /// The version that the leaf has of each key. It gets every change of these, also once they are not in its share.
    held: BTreeMap<u64, u64>,
    /// Keys that the leaf has named since the last message.
    named: BTreeSet<u64>,
    /// Whether `held` has been compared with the present share.
    is_current: bool,
    has_offered: bool,
    /// For a leaf that has no state yet and may take another name: when its name is checked.
    name_check: Option<u64>,
    peers: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, Excerpt>,
    registers: BTreeMap<NodeId, Version>,
    advice: Option<Advice>,
}

impl Leaves {
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.sessions.contains_key(&node)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.sessions.is_empty() && self.lost.is_empty() && self.presence.is_empty()
    }

    /// Returns whether the members of sites have changed.
    pub(super) fn follow(&mut self, fleet: &Arc<Fleet>) -> bool {
        let has_changed = !Arc::ptr_eq(&self.fleet, fleet);
        if has_changed {
            self.fleet = Arc::clone(fleet);
            self.shares_changed();
        }
        has_changed
    }

    fn shares_changed(&mut self) {
        self.shares.clear();
        self.sessions
            .values_mut()
            .for_each(|session| session.is_current = false);
    }

    /// Makes the leaves that have sent changes begin anew.
    pub(super) fn ask_again(&mut self) {
        self.sessions.retain(|_, session| !session.has_offered);
    }
}

impl Engine {
    /// The cost of a round grows with the fleet, and so does the time for which changes are gathered.
    pub(super) fn tend_leaves_soon(&mut self) {
        let at = self.now.mono + 20 + self.leaves.presence.len() as u64;
        self.leaves.due = Some(self.leaves.due.map_or(at, |due| due.min(at)));
        self.leaves.has_news = true;
    }

    fn detach_leaf(&mut self, node: NodeId) -> Option<Session> {
        let session = self.leaves.sessions.remove(&node)?;
        self.tend_leaves_soon();
        Some(session)
    }

    /// Ends a leaf's session and notifies the leaf, now or when it reconnects. Otherwise the leaf would notice only with
    /// its next heartbeat, after this node has declared it gone.
    pub(super) fn dismiss_leaf(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        if let Some(session) = self.detach_leaf(node) {
            let noticed = self.now.mono + HEARTBEAT_MS;
            self.leaves.lost.insert(node, (session.id, noticed));
        }
        if self.circle.connected.contains(&node) {
            self.leaf_connected(node, out);
        }
    }

    /// The leaf may have had a second connection all along, and then has seen no interruption. This connection may be
    /// replaced as well, so each one carries the message until the leaf attaches.
    pub(super) fn leaf_connected(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        if let Some(&(id, _)) = self.leaves.lost.get(&node) {
            self.send(node, PeerMessage::Uplink(id, Message::End), out);
        }
    }

    pub(super) fn on_leaf(
        &mut self,
        from: NodeId,
        id: u32,
        message: Message,
        out: &mut Vec<Effect>,
    ) {
        let session = self
            .leaves
            .sessions
            .get_mut(&from)
            .filter(|session| session.id == id);
        match (session, message) {
            (Some(session), Message::Up(number, _)) if number < session.received => {}
            (_, Message::Up(number, up)) => {
                let answer = self
                    .take_up(from, (id, number), *up, out)
                    .map_or(Message::End, |()| Message::Ack(number));
                self.send(from, PeerMessage::Uplink(id, answer), out);
            }
            (Some(session), Message::Ack(number))
                if session.sent.checked_sub(1) == Some(number) =>
            {
                session.awaits = None;
                self.tend_leaves_soon();
            }
            (Some(_), Message::End) => drop(self.detach_leaf(from)),
            _ => {}
        }
    }

    fn take_up(
        &mut self,
        from: NodeId,
        (id, number): (u32, u32),
        up: Up,
        out: &mut Vec<Effect>,
    ) -> Option<()> {
        if number == 0
            && (self.leaves.has(from) || self.leaves.sessions.len() < MAX_LEAVES)
            && !self.controller.view().leaving
        {
            self.leaves.lost.remove(&from);
            let peers = up.peers.iter().copied().take(MAX_KNOWN).collect();
            self.leaves.sessions.insert(
                from,
                Session {
                    id,
                    peers,
                    name_check: (up.may_rename && up.have.is_empty())
                        .then_some(self.now.mono + NAME_CHECK_MS),
                    ..Session::default()
                },
            );
            self.review_connection(from, out);
        }
        if number == 0 || !up.have.is_empty() {
            self.tend_leaves_soon();
        }
        let session = self
            .leaves
            .sessions
            .get_mut(&from)
            .filter(|session| session.id == id)?;
        (session.heard, session.received) = (self.now.mono, number.saturating_add(1));
        session.has_offered |= !up.state.is_empty();
        for (key, version) in up.have {
            if session.held.len() < MAX_HELD || session.held.contains_key(&key) {
                session.held.insert(key, version);
                session.named.insert(key);
                session.is_current = false;
            }
        }
        if let Some(pushed) = up.register {
            let (_, version) = pushed.head().ok().filter(|(node, _)| *node == from)?;
            self.replication_input(
                replication::Input::Relayed {
                    from,
                    registers: vec![pushed],
                },
                out,
            );
            if !self
                .register(from)
                .is_some_and(|known| known.version >= version && known.report.is_leaf())
            {
                self.detach_leaf(from);
                self.review_connection(from, out);
                return None;
            }
            if self.is_outdated(from) {
                self.detach_leaf(from);
                self.turn_away(from, out);
                return None;
            }
        }
        if let Some(address) = self.address_of(from).filter(|_| number == 0) {
            // This node may have opened the connection itself, and would close it as unused.
            out.push(Effect::Connect {
                node: from,
                address,
            });
        }
        self.import(up.state, out);
        Some(())
    }

    pub(super) fn tend_leaves(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.mono;
        if self.leaves.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        let is_over = |node: &NodeId, session: &mut Session| {
            now > session.heard + SILENCE_MS
                || session.awaits.is_some_and(|deadline| now > deadline)
                || self.removed.contains(node)
        };
        out.extend(
            self.leaves
                .sessions
                .extract_if(.., is_over)
                .map(|(node, _)| Effect::Disconnect(node)),
        );
        self.leaves.lost.retain(|_, (_, noticed)| now < *noticed);
        let requests = self
            .controller
            .set_leaves(self.leaves.sessions.keys().copied().collect(), self.now);
        self.carry_out(requests, out);
        self.review_presence(out);
        if std::mem::take(&mut self.leaves.has_news) && !self.leaves.sessions.is_empty() {
            self.serve_leaves(out);
        }
        if !self.leaves.is_idle() {
            self.leaves.due.get_or_insert(now + SWEEP_MS);
        }
    }

    fn review_presence(&mut self, out: &mut Vec<Effect>) {
        let (cluster, now) = (self.controller.cluster(), self.now.mono);
        let uplinks = cluster
            .peers()
            .filter(|(_, node)| node.health.holds_claims())
            .filter_map(|(_, node)| node.register.as_ref());
        let listed = BTreeMap::from_iter(uplinks.flat_map(|uplink| {
            uplink
                .report
                .leaves
                .iter()
                .take(MAX_LEAVES)
                .map(|leaf| (*leaf, Presence::Listed(uplink.node, uplink.version.boot)))
        }));
        let is_same = |uplink, boot| {
            cluster.health(uplink) == NodeHealth::Alive
                && cluster
                    .register(uplink)
                    .is_some_and(|of| of.version.boot == boot)
        };
        let (before, mut health) = (std::mem::take(&mut self.leaves.presence), Vec::new());
        for leaf in cluster
            .registers()
            .filter(|register| register.report.is_leaf())
        {
            let presence =
                listed
                    .get(&leaf.node)
                    .copied()
                    .unwrap_or_else(|| match before.get(&leaf.node) {
                        Some(Presence::Listed(uplink, boot)) if !is_same(*uplink, *boot) => {
                            Presence::SuspectUntil(now + ORPHAN_MS)
                        }
                        Some(Presence::Listed(..)) | None => {
                            Presence::SuspectUntil(now + REATTACH_MS)
                        }
                        Some(suspect) => *suspect,
                    });
            self.leaves.presence.insert(leaf.node, presence);
            health.push((
                leaf.node,
                match presence {
                    _ if leaf.report.left || self.removed.contains(&leaf.node) => NodeHealth::Left,
                    Presence::Listed(..) => NodeHealth::Alive,
                    Presence::SuspectUntil(until) if now < until => NodeHealth::Suspect,
                    Presence::SuspectUntil(_) => NodeHealth::Gone,
                },
            ));
        }
        let requests = self.controller.set_outsiders(health, self.now);
        self.carry_out(requests, out);
        // That gives their registers room in the table.
        for leaf in listed
            .into_keys()
            .filter(|leaf| !matches!(before.get(leaf), Some(Presence::Listed(..))))
        {
            self.replication_input(replication::Input::Heard(leaf), out);
        }
    }
}
