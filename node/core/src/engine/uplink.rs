//! A leaf's side of its [session with a full node](crate::wire::uplink).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_gossip::replication::{self, ProposalId, Pushed};
use dunlin_state::desired::{Rejection, Signed, import_parts, short_hash};
use dunlin_state::model::{NodeId, NodeRegister, Version};
use dunlin_state::observed;

use super::{Engine, OWN_PROPOSAL, note};
use crate::cluster::liveness::NodeHealth;
use crate::hashing::{mix, node_hash};
use crate::io::{Changed, Effect};
use crate::wire::PeerMessage;
use crate::wire::uplink::{
    Advice, Down, Excerpt, HEARTBEAT_MS, MAX_HELD, MAX_KNOWN, MAX_STATE_BYTES, Message, Up,
    transfer_ms,
};

/// Milliseconds for an acknowledgement, after which the leaf takes another uplink.
const PATIENCE_MS: u64 = 20_000;

/// Milliseconds for which changes are gathered. A replica passes several phases in that time.
const GATHER_MS: u64 = 300;

/// Bounds of the milliseconds between two calls of full nodes. A call that no node answers costs some 10 kB.
const REDIAL_MS: (u64, u64) = (3_000, 90_000);

#[derive(Debug, Default)]
pub(super) struct Uplink {
    session: Option<Session>,
    pub(super) due: Option<u64>,
    /// Calls since a session last worked.
    calls: u32,
    sessions: u32,
    /// Whether this daemon has called its first choice while it was attached to another node.
    has_tried_first: bool,
    /// The full nodes that this leaf knows, as far as they concern it.
    pub(super) outside: BTreeMap<NodeId, Arc<NodeRegister>>,
    /// Parts of the share that are on their way to the disk.
    imports: BTreeSet<ProposalId>,
}

#[derive(Debug)]
struct Session {
    node: NodeId,
    id: u32,
    sent: u32,
    received: u32,
    /// The deadline for the acknowledgement of the last message.
    awaits: Option<u64>,
    heartbeat_at: u64,
    register: Option<Version>,
    /// The versions of keys that this node has named, and those that it was sent.
    named: BTreeMap<u64, u64>,
    given: BTreeMap<u64, u64>,
    wanted: BTreeSet<u64>,
    /// The document's fingerprint when versions were last named.
    document: [u8; 32],
    advice: Option<Advice>,
}

impl Engine {
    /// The full node that this leaf is attached to.
    pub fn uplink(&self) -> Option<NodeId> {
        self.controller.view().uplink
    }

    pub fn advice(&self) -> Option<&Advice> {
        self.uplink.session.as_ref()?.advice.as_ref()
    }

    fn uplink_due_in(&mut self, millis: u64) {
        let at = self.now.mono + millis;
        self.uplink.due = Some(self.uplink.due.map_or(at, |due| due.min(at)));
    }

    pub(super) fn leaf_changed(&mut self, changed: Changed, out: &mut Vec<Effect>) {
        // The label that makes a node a peer may be among the imports.
        if self.uplink.imports.is_empty() && changed != Changed::default() {
            self.review_site(out);
            if self.uplink.session.is_some() || self.uplink.due.is_none() {
                self.uplink_due_in(if self.controller.view().leaving {
                    0
                } else {
                    GATHER_MS
                });
            }
        }
    }

    /// Tests the uplink now, or calls one: this node's network has changed, or it waits for a proof of contact.
    pub(super) fn test_uplink(&mut self) {
        if self.is_leaf() {
            self.uplink
                .session
                .iter_mut()
                .for_each(|session| session.heartbeat_at = 0);
            self.uplink.calls = 0;
            self.uplink_due_in(0);
        }
    }

    /// The full nodes in the order in which this leaf calls them. The order differs between leaves, which spreads them.
    fn uplinks(&self) -> Vec<NodeId> {
        let view = self.controller.view();
        let able = view
            .roster
            .members()
            .filter(|(_, entry)| !entry.host.is_leaf());
        let mut all = Vec::from_iter(able.map(|(node, _)| node));
        all.sort_by_cached_key(|node| {
            (
                !view.shares_site(*node),
                view.is_roaming(*node),
                mix(node_hash(view.me()), node_hash(*node)),
            )
        });
        all
    }

    fn call(&self, node: NodeId, out: &mut Vec<Effect>) {
        if let Some(address) = self
            .roster()
            .get(&node)
            .and_then(|entry| entry.host.address)
        {
            out.extend([
                Effect::Hail(node, address),
                Effect::Connect { node, address },
            ]);
        }
    }

    pub(super) fn uplink_connected(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        if !self.is_leaf()
            || self
                .roster()
                .get(&node)
                .is_some_and(|entry| entry.host.is_leaf())
        {
            return;
        }
        match self
            .uplink
            .session
            .as_ref()
            .map(|session| (session.node, session.id))
        {
            Some((present, id))
                if present != node
                    && self.uplinks().first() == Some(&node)
                    && self.uplink.calls == 0 =>
            {
                self.send(present, PeerMessage::Uplink(id, Message::End), out);
                out.push(Effect::Disconnect(present));
                self.attach(node, out);
            }
            Some((present, _)) if present != node => {}
            Some(_) | None => self.attach(node, out),
        }
    }

    pub(super) fn uplink_disconnected(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        if self
            .uplink
            .session
            .take_if(|session| session.node == node)
            .is_some()
        {
            // All leaves of a failed node notice it at about the same time.
            let pause = match self.uplink.calls {
                0 => 100 + node_hash(self.me().node) % 1_000,
                _ => self.redial_ms(),
            };
            self.uplink.due = Some(self.now.mono + pause);
            let requests = self
                .controller
                .uplink_changed(None, BTreeMap::new(), self.now);
            self.carry_out(requests, out);
        }
    }

    /// Each full node is called twice before the pauses grow.
    fn redial_ms(&self) -> u64 {
        let rounds = self
            .uplink
            .calls
            .saturating_sub(2 * self.uplinks().len() as u32)
            / 2;
        (REDIAL_MS.0 << rounds.min(8)).min(REDIAL_MS.1)
    }

    fn attach(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        self.uplink.sessions += 1;
        self.uplink.session = Some(Session {
            node,
            // Short on the wire, and unlike those of the last daemon.
            id: u32::from(mix(self.me().boot, self.uplink.sessions.into()) as u16),
            sent: 0,
            received: 0,
            awaits: None,
            heartbeat_at: 0,
            register: None,
            named: BTreeMap::new(),
            given: BTreeMap::new(),
            wanted: BTreeSet::new(),
            document: [0; 32],
            advice: None,
        });
        self.send_up(out);
    }

    pub(super) fn mind_uplink(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.mono;
        if self.uplink.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        match self
            .uplink
            .session
            .as_ref()
            .map(|session| (session.node, session.awaits))
        {
            Some((node, Some(deadline))) if deadline <= now => {
                self.circle.connected.remove(&node);
                out.push(Effect::Disconnect(node));
                self.uplink_disconnected(node, out);
            }
            Some((_, Some(deadline))) => self.uplink.due = Some(deadline),
            Some((_, None)) => self.send_up(out),
            None => self.call_next(out),
        }
    }

    fn call_next(&mut self, out: &mut Vec<Effect>) {
        let mut all = self.uplinks();
        // A new leaf knows only the node that has admitted it.
        all.extend(
            self.circle
                .connected
                .iter()
                .filter(|node| !self.roster().contains_key(node)),
        );
        // Calls to services go on while the leaf merely changes its uplink.
        if self.uplink.calls as usize >= all.len() {
            let requests = self.controller.set_outsiders(
                self.uplink
                    .outside
                    .keys()
                    .map(|node| (*node, NodeHealth::Gone)),
                self.now,
            );
            self.carry_out(requests, out);
        }
        let next = all.get(self.uplink.calls as usize % all.len().max(1));
        self.uplink.calls = self.uplink.calls.saturating_add(1);
        self.uplink.due = Some(self.now.mono + self.redial_ms());
        if let Some(&node) = next {
            self.call(node, out);
            if self.circle.connected.contains(&node) {
                self.attach(node, out);
            }
        }
    }

    fn send_up(&mut self, out: &mut Vec<Effect>) {
        let (view, now) = (self.controller.view(), self.now.mono);
        let Some(session) = &mut self.uplink.session else {
            return;
        };
        let mut up = Up::default();
        if session.sent == 0 {
            up.may_rename = self.config.may_rename;
            up.peers = view
                .roster
                .members()
                .map(|(node, _)| node)
                .filter(|node| view.is_peer(*node))
                .collect();
        }
        let own = self
            .replication
            .observed()
            .sealed(view.me())
            .filter(|own| self.recall.is_none() && Some(own.version()) != session.register);
        up.register = own.map(|own| Pushed::to(own, session.register.replace(own.version())));
        let document = self.replication.document();
        let has_news = session.document != document.fingerprint() || !session.wanted.is_empty();
        if has_news && (self.uplink.imports.is_empty() || session.sent == 0) {
            session.document = document.fingerprint();
            let (mut room, wanted) = (MAX_STATE_BYTES, std::mem::take(&mut session.wanted));
            for (id, listed) in document.catalog().all() {
                let is_given = session.given.get(id) == Some(&listed.version);
                if session.named.insert(*id, listed.version) != Some(listed.version) && !is_given {
                    up.have.insert(*id, listed.version);
                }
                // The full nodes have all other registers, or have dropped them on purpose.
                if wanted.contains(id)
                    && !is_given
                    && listed.author().is_none_or(|author| view.is_peer(author))
                {
                    match room {
                        0 => drop(session.wanted.insert(*id)),
                        _ => drop(up.state.insert(listed.key.clone(), listed.bytes.clone())),
                    }
                    room = room.saturating_sub(listed.bytes.len());
                }
            }
        }
        if up == Up::default() && now < session.heartbeat_at {
            self.uplink.due = Some(session.heartbeat_at);
            return;
        }
        session.heartbeat_at = now + HEARTBEAT_MS;
        session.awaits = Some(now + PATIENCE_MS + transfer_ms(&up.state));
        self.uplink.due = session.awaits;
        let (to, message) = (
            session.node,
            PeerMessage::Uplink(session.id, Message::Up(session.sent, Box::new(up))),
        );
        session.sent += 1;
        self.send(to, message, out);
    }

    pub(super) fn on_uplink(
        &mut self,
        from: NodeId,
        id: u32,
        message: Message,
        out: &mut Vec<Effect>,
    ) {
        let session = self
            .uplink
            .session
            .as_mut()
            .filter(|session| (session.node, session.id) == (from, id));
        match (session, message) {
            (Some(session), Message::Ack(number))
                if session.sent.checked_sub(1) == Some(number) =>
            {
                session.awaits = None;
                self.recall_from(from);
                self.uplink_due_in(GATHER_MS);
            }
            (Some(session), Message::Down(number, down)) if number == session.received => {
                session.received += 1;
                session.wanted.extend(
                    down.want
                        .iter()
                        .take(MAX_HELD.saturating_sub(session.wanted.len())),
                );
                if session.given.len() > MAX_HELD {
                    session.given.clear();
                }
                session.given.extend(
                    down.state
                        .iter()
                        .map(|(key, bytes)| (short_hash(key.as_bytes()), short_hash(bytes))),
                );
                session.advice = down.advice.clone().or(session.advice.take());
                self.send(from, PeerMessage::Uplink(id, Message::Ack(number)), out);
                self.take_down(from, *down, number == 0, out);
            }
            (Some(_), Message::End) => self.uplink_disconnected(from, out),
            (None, Message::Up(..) | Message::Down(..)) => {
                self.send(from, PeerMessage::Uplink(id, Message::End), out)
            }
            _ => {}
        }
    }

    /// The nodes and their data come before desired state, so that no replica starts beside another or with an empty volume.
    fn take_down(&mut self, from: NodeId, mut down: Down, is_first: bool, out: &mut Vec<Effect>) {
        if is_first {
            // An uplink that has just started may not know all peers of this leaf, so those stay.
            for node in self.roster().keys().filter(|node| !self.is_peer(**node)) {
                down.nodes.entry(*node).or_insert(None);
            }
        }
        for (node, excerpt) in down.nodes {
            self.take_excerpt(node, excerpt, out);
        }
        for bytes in down.registers.iter().take(MAX_KNOWN) {
            self.take_signed(from, bytes, out);
        }
        self.import(down.state, out);
        let turns = self
            .advice()
            .map(|advice| advice.turns.clone())
            .unwrap_or_default();
        let requests = self.controller.uplink_changed(Some(from), turns, self.now);
        self.carry_out(requests, out);
        self.uplink_due_in(GATHER_MS);
        if is_first {
            self.uplink.calls = 0;
            self.call(from, out);
            let first = self
                .uplinks()
                .first()
                .copied()
                .filter(|first| *first != from && self.health(*first) == NodeHealth::Alive);
            if let Some(first) = first
                && !std::mem::replace(&mut self.uplink.has_tried_first, true)
            {
                self.call(first, out);
            }
        }
    }

    fn take_excerpt(&mut self, node: NodeId, excerpt: Option<Excerpt>, out: &mut Vec<Effect>) {
        let is_known = self.roster().contains_key(&node);
        let has_own_word = self.replication.observed().version(node).is_some();
        if node == self.me().node
            || self.removed.contains(&node)
            || !is_known && self.roster().len() >= MAX_KNOWN
        {
            return;
        }
        let Some(Excerpt {
            boot,
            is_alive,
            report,
        }) = excerpt
        else {
            if !self.is_peer(node) {
                self.uplink.outside.remove(&node);
                self.drop_node(node, out);
                self.controller.roster_mut().remove(node);
            }
            return;
        };
        let seq = self
            .uplink
            .outside
            .get(&node)
            .map_or(0, |known| known.version.seq + 1);
        let register = Arc::new(NodeRegister {
            node,
            version: Version { boot, seq },
            report,
        });
        if observed::check(&register).is_err()
            || has_own_word && self.health(node) == NodeHealth::Alive
        {
            return;
        }
        self.controller.enrol(&register, self.now);
        self.changed = Changed {
            members: true,
            observed: true,
            ..self.changed
        };
        if register.report.is_leaf() {
            self.uplink.outside.remove(&node);
            return self.call_peer_again(node);
        }
        register
            .report
            .address
            .into_iter()
            .for_each(|address| self.remember_peer(address));
        self.uplink.outside.insert(node, Arc::clone(&register));
        let mut requests = self.controller.registers_changed([&register], self.now);
        requests.append(self.controller.set_outsiders(
            [(
                node,
                if is_alive {
                    NodeHealth::Alive
                } else {
                    NodeHealth::Gone
                },
            )],
            self.now,
        ));
        self.carry_out(requests, out);
    }

    fn take_signed(&mut self, from: NodeId, bytes: &Bytes, out: &mut Vec<Effect>) {
        let is_of_site = |node| {
            self.roster()
                .get(&node)
                .is_some_and(|entry| entry.host.is_leaf())
        };
        match self
            .open_holder(bytes)
            .filter(|register| is_of_site(register.node()))
        {
            Some(register) => self.replication_input(
                replication::Input::Relayed {
                    from,
                    registers: vec![Pushed::to(&register, None)],
                },
                out,
            ),
            None => self.hear_of_holder(from, bytes, out),
        }
    }

    pub(super) fn import(&mut self, state: Signed, out: &mut Vec<Effect>) {
        for registers in import_parts(state) {
            self.next_proposal = self.next_proposal.wrapping_add(1) | OWN_PROPOSAL;
            let id = ProposalId(self.next_proposal);
            self.uplink.imports.insert(id);
            self.replication_input(replication::Input::Import { id, registers }, out);
        }
    }

    pub(super) fn is_import(&self, id: ProposalId) -> bool {
        self.uplink.imports.contains(&id)
    }

    /// After a failure both sides have to compare again.
    pub(super) fn imported(
        &mut self,
        id: ProposalId,
        result: Result<bool, Rejection>,
        out: &mut Vec<Effect>,
    ) {
        self.uplink.imports.remove(&id);
        self.changed.members = true;
        let Err(rejection) = result else { return };
        out.push(note(
            self.me().node,
            true,
            format!("state from across the uplink was not saved: {rejection}"),
        ));
        self.leaves.ask_again();
        if let Some(node) = self.uplink.session.as_ref().map(|session| session.node) {
            self.uplink_disconnected(node, out);
            self.uplink.due = Some(self.now.mono + REDIAL_MS.1);
        }
    }
}
