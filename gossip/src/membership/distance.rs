//! Adapts probing to each member's link: slow links get more time, and links between sites get fewer probes.

use std::collections::BTreeMap;

use dunlin_state::model::NodeId;
use rand::RngExt as _;

use super::identity::WireId;
use super::machine::{Membership, Turn};
use super::peers::Peer;
use super::{Effect, MemberState};

/// A member whose fastest answer takes longer than this is at another site, in ms.
const NEAR: u64 = 30;
/// Answers that are needed to say so. A busy host is slow for some, but hardly for all.
const ENOUGH: u8 = 8;
/// Recent answers, of which the fastest counts as the time that the path takes.
const RECENT: usize = 4;
/// Answers are steady if they differ by at most one part in this many. Those of a busy host differ by more.
const STEADY: u64 = 10;
/// Bounds of the extra time for a member at another site, in ms. The least covers the change to another relay.
const LAG: (u64, u64) = (150, 2_000);

/// Silence after which a member at another site is probed, in ms. With the time to confirm a death, its replicas move
/// within six seconds; with a metered link, within a minute.
const FAR_PERIOD: u64 = 2_000;
const METERED_PERIOD: u64 = 40_000;
/// Probes at random reach such a member once in so many periods.
const RANDOM: u64 = 8;

/// A link to another site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Distance {
    Far,
    /// One of the two nodes pays for each byte.
    Metered,
}

/// The members at other sites.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Distances {
    pub of: BTreeMap<NodeId, Distance>,
    /// Whether this node's own link is metered.
    pub metered: bool,
}

/// The round trips to one member.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RoundTrips {
    recent: [u16; RECENT],
    count: u8,
    is_near: Option<bool>,
}

impl RoundTrips {
    /// Returns whether the member is near, when that has just become known.
    fn add(&mut self, took: u64) -> Option<bool> {
        self.recent.rotate_right(1);
        self.recent[0] = u16::try_from(took).unwrap_or(u16::MAX);
        self.count = self.count.saturating_add(1);
        let verdict = match took <= NEAR {
            true => Some(true),
            false => self.is_near.or((self.count >= ENOUGH).then_some(false)),
        };
        verdict.filter(|_| std::mem::replace(&mut self.is_near, verdict) != verdict)
    }

    fn fastest(&self) -> u64 {
        let known = self.recent.iter().take(self.count.into());
        known.min().copied().unwrap_or(0).into()
    }

    /// Whether the member has never been fast, and its last two answers took about as long as each other.
    fn are_steadily_slow(&self) -> bool {
        let (last, before) = (u64::from(self.recent[0]), u64::from(self.recent[1]));
        self.is_near != Some(true) && last.abs_diff(before) <= last / STEADY
    }
}

impl Distance {
    fn period(self) -> u64 {
        match self {
            Self::Far => FAR_PERIOD,
            Self::Metered => METERED_PERIOD,
        }
    }
}

impl Membership {
    pub(super) fn distance(&self, peer: &Peer) -> Option<Distance> {
        self.distances.of.get(&peer.id.member.node).copied()
    }

    /// Records the time that a member took to answer a probe.
    pub(super) fn measured(&mut self, member: &WireId, took: u64, turn: &mut Turn) {
        let node = member.member.node;
        let peer = self.peers.get_mut(&node).filter(|peer| peer.id == *member);
        if let Some(is_near) = peer.and_then(|peer| peer.round_trips.add(took)) {
            turn.out.push(Effect::Measured { node, is_near });
        }
    }

    /// The time that the path to a member at another site takes, in ms; 0 for other members, whose delays are load.
    /// Steady delays count as the path before the sites are known, or a host alone at its site would take itself for
    /// overloaded during its first minutes.
    pub(super) fn path_time(&self, member: &WireId) -> u64 {
        let peer = self.peers.get(&member.member.node);
        let far = peer
            .filter(|peer| self.distance(peer).is_some() || peer.round_trips.are_steadily_slow());
        far.map_or(0, |peer| peer.round_trips.fastest())
    }

    /// The extra time that a member gets for a round trip, in ms. A member that has never been fast gets it before it
    /// is known to be at another site.
    pub(super) fn lag(&self, member: &WireId) -> u64 {
        let Some(peer) = self.peers.get(&member.member.node) else {
            return 0;
        };
        let fastest = peer.round_trips.fastest();
        let is_slow = fastest > self.timing.prompt && peer.round_trips.is_near != Some(true);
        match is_slow || self.distance(peer).is_some() {
            true => fastest.clamp(LAG.0, LAG.1),
            false => 0,
        }
    }

    /// The members at other sites that this node watches and that have been silent for their period: its successor
    /// in the order of keys, and the successors of metered members, which watch theirs too seldom.
    pub(super) fn silent_far_away(&self, now: u64) -> Vec<NodeId> {
        let mut silent = Vec::new();
        for peer in self.ring() {
            let Some(distance) = self.distance(peer) else {
                break;
            };
            let is_probed = self.probes.iter().any(|probe| probe.member == peer.id);
            if !is_probed && now >= peer.last_heard + distance.period() {
                silent.push(peer.id.member.node);
            }
            if distance == Distance::Far || self.distances.metered {
                break;
            }
        }
        silent
    }

    /// Whether to leave out a probe at random, because it would cross a link between sites.
    pub(super) fn spares(&mut self, node: &NodeId) -> bool {
        let alive = self
            .peers
            .get(node)
            .filter(|p| p.state == MemberState::Alive);
        let Some(distance) = alive.and_then(|peer| self.distance(peer)) else {
            return false;
        };
        self.rng.random_range(0..RANDOM * distance.period()) >= self.timing.probe_period
    }
}
