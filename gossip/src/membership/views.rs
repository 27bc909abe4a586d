//! Anti-entropy of the member list.
//!
//! Gossip repeats each update a few times and then drops it, so a node sometimes misses one, and foca's lists of twenty
//! random members repair that slowly in a large cluster. Each datagram therefore carries a digest of the sender's list
//! of active members. If the digests differ although this node's list has been stable for a while, the node sends its
//! whole list over the reliable path. The receiver compares again and sends its own list if they still differ.

use dunlin_state::model::NodeId;
use foca::{Member, Message};

use super::codec::{MAX_LISTED, Packet};
use super::identity::WireId;
use super::machine::{Membership, Turn, note};

/// After this many mismatched digests in a row, this node assumes that its own list is incomplete. If one mismatch were
/// enough, all members would send their lists to the one outdated node.
const ODD: u8 = 3;

/// The hash of one identity; a list's digest is the XOR of these. It is not cryptographic (FNV-1a): members have no
/// reason to hide from each other, and have simpler ways to lie.
pub(super) fn part(id: &WireId) -> u32 {
    let boot = id.member.boot.to_be_bytes();
    let bump = id.bump.to_be_bytes();
    let bytes = id.member.node.as_bytes().iter().chain(&boot).chain(&bump);
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    (hash ^ (hash >> 32)) as u32
}

impl Membership {
    /// The digest of this node's list, itself included.
    pub(super) fn view(&self) -> u32 {
        self.peers.digest() ^ part(self.foca.identity())
    }

    /// Compares a member's digest with this node's. A lasting mismatch means that one of the two lists is incomplete.
    pub(super) fn compare(&mut self, src: &WireId, theirs: u32, is_list: bool, turn: &mut Turn) {
        if theirs == self.view() {
            self.odd = 0;
            return;
        }
        let quiet = turn.now.saturating_sub(self.peers.changed_at());
        let since = turn.now.saturating_sub(self.listed_at);
        let gap = self.timing.view_gap;
        let active = self
            .peers
            .get(&src.member.node)
            .is_some_and(|peer| peer.is_active());
        if quiet < gap || !active {
            return;
        }
        self.odd = self.odd.saturating_add(1);
        if since < gap || (self.odd < ODD && !is_list) {
            return;
        }
        self.listed_at = turn.now;
        self.send_list(src, turn);
    }

    fn send_list(&mut self, to: &WireId, turn: &mut Turn) {
        let fresh = turn.now + self.timing.forget_after / 2;
        let listed: Vec<Member<WireId>> = self
            .peers
            .by_node
            .iter()
            .filter(|(node, peer)| peer.is_active() || self.is_fresh_loss(node, fresh))
            .map(|(_, peer)| peer.as_update())
            .collect();
        for part in listed.chunks(MAX_LISTED) {
            let packet = Packet {
                header: self.header(*to, Message::Feed),
                updates: part.to_vec(),
            };
            self.send_packet_reliably(to, &packet, turn);
        }
    }

    /// Down members are included in lists for only half of the time that they are remembered. Later, a list would
    /// reintroduce them to nodes that have just forgotten them.
    fn is_fresh_loss(&self, node: &NodeId, fresh: u64) -> bool {
        self.forget.get(node).is_some_and(|(due, _)| *due > fresh)
    }

    /// Applies a list from the reliable path, which is too long for foca to accept as a message.
    pub(super) fn take_list(&mut self, packet: &Packet, turn: &mut Turn) {
        let src = packet.header.src;
        let known = self.peers.get(&src.member.node);
        if known.is_some_and(|peer| peer.is_active() && peer.id == src) {
            let update = packet.updates.iter().cloned();
            note(self.foca.apply_many(update, true, &mut turn.rt));
        }
    }
}
