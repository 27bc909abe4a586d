//! This node's view of every other node.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_state::model::NodeId;
use foca::{Incarnation, Member, State};
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};

use super::distance::RoundTrips;
use super::identity::WireId;
use super::path::Path;
use super::views::part;
use super::{MemberEvent, MemberState, MemberView};

/// Most queries about suspects in a ping, and most corrections in its answer.
pub(super) const QUESTIONS: usize = 8;

#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) id: WireId,
    pub(super) incarnation: Incarnation,
    pub(super) state: MemberState,
    /// Last first-hand sign of life, or else the time of the first report about the peer, mono ms.
    pub(super) last_heard: u64,
    /// Time of the last confirmed round trip, mono ms.
    pub(super) round_trip: Option<u64>,
    /// Number of the last ping sent.
    pub(super) ping: u8,
    /// This node's own queued suspicion of the peer, if any. Boxed, since it is rare and there may be thousands of
    /// peers.
    pub(super) trial: Option<Box<(WireId, Incarnation, u8)>>,
    /// Its longest recent stall, as the node reports it, in ms.
    pub(super) stall: u64,
    /// Whether the node itself has sent a message under this identity.
    pub(super) first_hand: bool,
    /// Whether the peer itself ever sent a message. Members can fabricate other members.
    pub(super) heard: bool,
    /// When the peer was last pinged to verify a second-hand update, mono ms.
    pub(super) asked: Option<u64>,
    /// A departure that only one member has reported, and that member.
    pub(super) farewell: Option<Box<(NodeId, WireId)>>,
    /// When its current identity became known, mono ms.
    pub(super) since: u64,
    /// Source address and time of its last datagram, if the source differs from its address because of NAT.
    pub(super) seen_at: Option<(SocketAddr, u64)>,
    pub(super) path: Path,
    pub(super) round_trips: RoundTrips,
}

impl Peer {
    /// Whether it counts as a member for probing and gossip.
    pub(super) fn is_active(&self) -> bool {
        match self.state {
            MemberState::Alive | MemberState::Suspect => true,
            MemberState::Down | MemberState::Left => false,
        }
    }

    /// The state that this node gossips about the peer.
    pub(super) fn as_update(&self) -> Member<WireId> {
        let state = match self.state {
            MemberState::Alive => State::Alive,
            MemberState::Suspect => State::Suspect,
            MemberState::Down | MemberState::Left => State::Down,
        };
        Member::new(self.id, self.incarnation, state)
    }
}

/// Converts foca's member state. A member with its departure identity has left, whatever state foca reports.
pub(super) fn state_of(member: &Member<WireId>) -> MemberState {
    if member.id().left {
        return MemberState::Left;
    }
    match member.state() {
        State::Alive => MemberState::Alive,
        State::Suspect => MemberState::Suspect,
        State::Down => MemberState::Down,
    }
}

/// A suspicion raised by this node or by another.
#[derive(Debug, Clone, Copy)]
struct Doubt {
    incarnation: Incarnation,
    /// When this node learned of it, mono ms.
    since: u64,
    /// When the suspect was last chosen for a probe, mono ms.
    asked: u64,
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    pub(super) by_node: BTreeMap<NodeId, Peer>,
    /// All peers in random order, and how many have had their turn. Choosing among thousands must not scan them all.
    order: Vec<NodeId>,
    done: usize,
    suspects: BTreeMap<NodeId, Doubt>,
    active: usize,
    digest: u32,
    changed_at: u64,
}

impl Peers {
    pub(super) fn get(&self, node: &NodeId) -> Option<&Peer> {
        self.by_node.get(node)
    }

    pub(super) fn get_mut(&mut self, node: &NodeId) -> Option<&mut Peer> {
        self.by_node.get_mut(node)
    }

    /// A random member that has been a suspect since before `then`, so this node may have missed its refutation.
    pub(super) fn in_doubt_since(
        &mut self,
        then: u64,
        now: u64,
        rng: &mut impl Rng,
    ) -> Option<&Peer> {
        let suspects = self.suspects.iter_mut();
        let old = suspects.filter(|(_, doubt)| doubt.since.max(doubt.asked) < then);
        let (node, doubt) = old.choose(rng)?;
        doubt.asked = now;
        self.by_node.get(node)
    }

    /// Some members that have been suspects since before `then`, encoded as queries that do not spread the suspicion.
    pub(super) fn questions(&self, then: u64, rng: &mut impl Rng) -> Vec<Member<WireId>> {
        let suspects = self.suspects.iter();
        let old = suspects.filter(|(_, doubt)| doubt.since < then);
        let old = old.filter_map(|(node, _)| self.by_node.get(node));
        let question = |peer: &Peer| Member::new(peer.id, peer.incarnation, State::Alive);
        old.map(question).sample(rng, QUESTIONS)
    }

    /// When the suspicion of a member's current incarnation began, mono ms.
    pub(super) fn suspect_since(&self, member: &WireId) -> Option<u64> {
        let doubt = self.suspects.get(&member.member.node)?;
        Some(doubt.since)
    }

    /// The next active peer in turn. The order is shuffled after each full round.
    pub(super) fn next_in_turn(&mut self, rng: &mut impl Rng) -> Option<&Peer> {
        for _ in 0..self.order.len() {
            if self.done >= self.order.len() {
                self.order.shuffle(rng);
                self.done = 0;
            }
            let node = self.order[self.done];
            self.done += 1;
            if self.by_node.get(&node).is_some_and(Peer::is_active) {
                return self.by_node.get(&node);
            }
        }
        None
    }

    /// The active peers in random order, starting at a position chosen by `random`.
    pub(super) fn active_from(&self, random: u32) -> impl Iterator<Item = &Peer> {
        let from = random as usize % self.order.len().max(1);
        let (before, after) = self.order.split_at(from);
        let all = after.iter().chain(before);
        all.filter_map(|node| self.by_node.get(node))
            .filter(|peer| peer.is_active())
    }

    /// Members that are alive or suspect.
    pub(super) fn active(&self) -> usize {
        self.active
    }

    /// Digest of the active peers; see [`super::views`].
    pub(super) fn digest(&self) -> u32 {
        self.digest
    }

    /// When the digest last changed, mono ms.
    pub(super) fn changed_at(&self) -> u64 {
        self.changed_at
    }

    fn note_doubt(&mut self, member: &Member<WireId>, now: u64) {
        let (node, incarnation) = (member.id().member.node, member.incarnation());
        if state_of(member) != MemberState::Suspect {
            self.suspects.remove(&node);
            return;
        }
        let doubt = Doubt {
            incarnation,
            since: now,
            asked: 0,
        };
        let known = self.suspects.entry(node).or_insert(doubt);
        if known.incarnation != incarnation {
            *known = doubt;
        }
    }

    fn count(&mut self, before: Option<WireId>, after: Option<WireId>, now: u64) {
        if before == after {
            return;
        }
        self.active = self.active + usize::from(after.is_some()) - usize::from(before.is_some());
        self.digest ^= before.as_ref().map_or(0, part) ^ after.as_ref().map_or(0, part);
        self.changed_at = now;
    }

    pub(super) fn views(&self) -> impl Iterator<Item = MemberView> + '_ {
        self.by_node.values().map(|peer| MemberView {
            id: peer.id.member,
            state: peer.state,
            last_heard: peer.last_heard,
        })
    }

    /// Copies foca's state of a member; `path` creates the path of a new node. Returns the event to report, if any.
    #[must_use]
    pub(super) fn update(
        &mut self,
        member: &Member<WireId>,
        now: u64,
        path: impl FnOnce() -> Path,
    ) -> Option<MemberEvent> {
        let state = state_of(member);
        let id = *member.id();
        self.note_doubt(member, now);
        let Some(peer) = self.by_node.get_mut(&id.member.node) else {
            let peer = Peer {
                id,
                incarnation: member.incarnation(),
                state,
                last_heard: now,
                round_trip: None,
                ping: 0,
                trial: None,
                stall: 0,
                first_hand: false,
                heard: false,
                asked: None,
                farewell: None,
                since: now,
                seen_at: None,
                path: path(),
                round_trips: RoundTrips::default(),
            };
            let active = peer.is_active().then_some(id);
            self.count(None, active, now);
            self.by_node.insert(id.member.node, peer);
            self.order.push(id.member.node);
            return Some(MemberEvent::of(state, id.member));
        };
        let before = (peer.id.member, peer.state);
        let was_active = peer.is_active().then_some(peer.id);
        if before.0.boot != id.member.boot {
            peer.path.restart();
            peer.stall = 0;
        }
        if before.0.address != id.member.address {
            peer.round_trips = RoundTrips::default();
        }
        if peer.id != id {
            peer.first_hand = false;
            peer.farewell = None;
            peer.since = now;
            peer.seen_at = None;
        }
        peer.id = id;
        peer.incarnation = member.incarnation();
        peer.state = state;
        let is_active = peer.is_active().then_some(id);
        self.count(was_active, is_active, now);
        (before != (id.member, state)).then(|| MemberEvent::of(state, id.member))
    }

    /// Called when foca has forgotten the node.
    pub(super) fn remove(&mut self, node: &NodeId, now: u64) -> Option<Peer> {
        let peer = self.by_node.remove(node)?;
        self.suspects.remove(node);
        self.order.retain(|other| other != node);
        self.count(peer.is_active().then_some(peer.id), None, now);
        Some(peer)
    }
}
