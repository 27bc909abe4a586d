//! Contacts missing members, at startup and after a partition.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use dunlin_state::model::NodeId;
use rand::{Rng, RngExt};

use super::codec::Packet;
use super::distance::RoundTrips;
use super::identity::{WireId, plain};
use super::machine::{Membership, Turn, note};
use super::peers::Peer;
use super::profile::MAX_MEMBERS;
use super::queue::Task;
use super::{MemberId, MemberState};

/// Most seed addresses to keep. The earliest are kept.
const MAX_SEEDS: usize = 64;
/// Most addresses of members that were down for so long that they were dropped from the list.
const MAX_FORGOTTEN: usize = 64;
/// Calls per contact period of a node that has no members at all.
const LONELY_CALLS: usize = 4;
/// Calls per contact period of a node that has members.
const CALLS: usize = 2;
/// About this many nodes make calls in one contact period, at any cluster size. That is enough to find the other side
/// of a partition soon, without a thousand nodes calling a node that is gone for good.
const CALLERS: usize = 8;
/// Calls made at once when a partition seems to heal.
const HEAL_CALLS: usize = 8;
/// A node without members calls this many times more often.
const LONELY_HASTE: u64 = 4;
/// A node with a metered link calls this many times less often.
const METERED_THRIFT: u64 = 20;
/// A node that is alone at its site calls addresses without a known member in one of so many periods.
const FAR_THRIFT: u32 = 30;
/// How long a down member that this node never heard from stays listed when the list is very long, in ms. Such members
/// are probably fabricated.
const UNHEARD_LISTED: u64 = 60_000;
/// Above this many members, those never heard from are forgotten earlier.
const CROWD: usize = MAX_MEMBERS / 2;
/// Delay before requesting more members, in ms. A shorter delay learns a large cluster sooner; each request costs a
/// datagram.
const EXCHANGE_AGAIN: std::ops::Range<u64> = 50..150;
/// Members that are notified of a new identity at once.
const INTRODUCTIONS: usize = 4;
/// Most members that are notified of a new address at once. Each member keeps using the old address until this node
/// itself reports the new one.
const MOVED_CALLS: usize = 32;

/// Addresses of nodes that are not members: seeds and forgotten nodes.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    seeds: BTreeSet<SocketAddr>,
    forgotten: VecDeque<SocketAddr>,
}

impl Contacts {
    fn add_seed(&mut self, address: SocketAddr) {
        if self.seeds.len() < MAX_SEEDS {
            self.seeds.insert(address);
        }
    }

    /// Keeps the address of a member that was dropped while down.
    pub(super) fn forgotten(&mut self, gone: &Peer) {
        let address = gone.id.member.address;
        if gone.state != MemberState::Down || self.forgotten.contains(&address) {
            return;
        }
        if self.forgotten.len() == MAX_FORGOTTEN {
            self.forgotten.pop_front();
        }
        self.forgotten.push_back(address);
    }
}

impl Membership {
    pub(super) fn join(&mut self, address: SocketAddr, turn: &mut Turn) {
        let address = plain(address);
        self.contacts.add_seed(address);
        self.call(WireId::anyone_at(address), turn);
    }

    /// The periodic task: forgets members that have been down long enough, and calls missing members.
    pub(super) fn contact(&mut self, turn: &mut Turn) {
        self.forget_old(turn);
        let active = self.peers.active();
        let period = match self.distances.metered {
            true => self.timing.contact_period * METERED_THRIFT,
            false => self.timing.contact_period,
        };
        if active == 0 {
            let due = turn.now + period / LONELY_HASTE;
            self.queue.push(due, Task::Contact);
            let all = self.missing(true);
            self.call_some(all, LONELY_CALLS, turn);
            return;
        }
        self.queue.push(turn.now + period, Task::Contact);
        if self.rng.random_range(0..=active) < CALLERS {
            let has_neighbour = self.ring().any(|peer| self.distance(peer).is_none());
            let is_alone = !has_neighbour && !self.distances.of.is_empty();
            let with_unknown = !is_alone || self.rng.random_ratio(1, FAR_THRIFT);
            let all = self.missing(with_unknown);
            self.call_some(all, CALLS, turn);
        }
    }

    /// Calls some of the missing members, since one has come back.
    pub(super) fn heal(&mut self, turn: &mut Turn) {
        self.queue.retain(|task| !matches!(task, Task::Heal));
        let all = self.missing(false);
        // All nodes do this at once, perhaps for a single missing member.
        if self.is_chosen(CALLERS * all.len()) {
            self.call_some(all, HEAL_CALLS, turn);
        }
    }

    /// Announces a new identity to some members. Their answer reactivates foca.
    pub(super) fn introduce(&mut self, turn: &mut Turn) {
        self.queue.retain(|task| !matches!(task, Task::Introduce));
        let active = self.peers.by_node.values().filter(|peer| peer.is_active());
        let all = active.map(|peer| peer.id).collect();
        self.call_some(all, INTRODUCTIONS, turn);
    }

    /// Takes a new identity with the new address in the same boot epoch, and announces it. Down members are called too,
    /// since this node may have been the one without a network.
    pub(super) fn move_to(&mut self, address: SocketAddr, turn: &mut Turn) {
        let mine = *self.foca.identity();
        let Some(bump) = mine.bump.checked_add(1) else {
            return;
        };
        if mine.member.address == address {
            return;
        }
        let member = MemberId {
            address,
            ..mine.member
        };
        self.me = member;
        for peer in self.peers.by_node.values_mut() {
            peer.round_trips = RoundTrips::default();
        }
        let next = WireId {
            member,
            bump,
            ..mine
        };
        note(self.foca.change_identity(next, &mut turn.rt));
        // foca then considers itself disconnected until it next looks at its members.
        note(
            self.foca
                .apply_many(std::iter::empty(), false, &mut turn.rt),
        );
        self.probes.clear();
        let active = self.peers.by_node.values().filter(|peer| peer.is_active());
        let all = active.map(|peer| peer.id).collect();
        self.call_some(all, MOVED_CALLS, turn);
        let missing = self.missing(true);
        self.call_some(missing, MOVED_CALLS, turn);
    }

    /// A member list with new entries is probably incomplete, since a datagram holds about twenty. Requests more until
    /// a list has no new entries.
    pub(super) fn note_feed(&mut self, packet: &Packet, now: u64) {
        let mut listed = packet.updates.iter();
        if listed.any(|update| self.peers.get(&update.id().member.node).is_none()) {
            let due = now + self.rng.random_range(EXCHANGE_AGAIN);
            self.queue.push(due, Task::Exchange);
        }
    }

    /// Requests a random member's list and schedules the next exchange. Between sites, digests alone repair the lists.
    pub(super) fn exchange(&mut self, turn: &mut Turn) {
        self.queue.retain(|task| !matches!(task, Task::Exchange));
        let due = turn.now + self.timing.exchange_period;
        self.queue.push(due, Task::Exchange);
        let from = self.rng.next_u32();
        let someone = self.peers.active_from(from).next();
        let someone = someone.filter(|peer| self.distance(peer).is_none());
        if let Some(someone) = someone.map(|peer| peer.id) {
            self.call(someone, turn);
        }
    }

    /// Down members, and known addresses that no active member uses.
    fn missing(&self, with_unknown: bool) -> Vec<WireId> {
        let peers = self.peers.by_node.values();
        let down = peers.filter(|peer| peer.state == MemberState::Down);
        let mut all: Vec<WireId> = down.map(|peer| peer.id).collect();
        let extra = self.contacts.seeds.iter().chain(&self.contacts.forgotten);
        if !with_unknown || self.contacts.seeds.len() + self.contacts.forgotten.len() == 0 {
            return all;
        }
        let peers = self.peers.by_node.values();
        let present = peers.filter(|peer| peer.is_active());
        let mut present: BTreeSet<SocketAddr> =
            present.map(|peer| peer.id.member.address).collect();
        present.insert(self.me.address);
        let extra: BTreeSet<&SocketAddr> = extra.filter(|at| !present.contains(at)).collect();
        all.extend(extra.into_iter().map(|at| WireId::anyone_at(*at)));
        all
    }

    fn call_some(&mut self, mut all: Vec<WireId>, wanted: usize, turn: &mut Turn) {
        for _ in 0..wanted.min(all.len()) {
            let chosen = all.swap_remove(self.rng.random_range(0..all.len()));
            self.call(chosen, turn);
        }
    }

    pub(super) fn call(&mut self, to: WireId, turn: &mut Turn) {
        note(self.foca.announce(to, &mut turn.rt));
    }

    fn forget_old(&mut self, turn: &mut Turn) {
        let now = turn.now;
        let peers = &self.peers;
        let crowded = peers.by_node.len() > CROWD;
        let early = now + self.timing.forget_after.saturating_sub(UNHEARD_LISTED);
        let is_over = |node: &NodeId, due: u64| {
            let unheard = || peers.get(node).is_some_and(|peer| !peer.heard);
            due <= now || (crowded && due <= early && unheard())
        };
        let over: Vec<WireId> = self
            .forget
            .extract_if(.., |node, (due, _)| is_over(node, *due))
            .map(|(_, (_, id))| id)
            .collect();
        for id in over {
            self.drop_down(id, turn);
        }
    }

    /// Makes foca forget a member that is down.
    pub(super) fn drop_down(&mut self, id: WireId, turn: &mut Turn) {
        let node = id.member.node;
        turn.touched.insert(node);
        self.forget.remove(&node);
        let timer = foca::Timer::RemoveDown(id);
        note(self.foca.handle_timer(timer, &mut turn.rt));
    }
}
