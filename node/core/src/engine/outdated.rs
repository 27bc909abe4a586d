//! Keeps out the members whose program is too old to work with this one.
//!
//! Such a member would misread the desired state, and take part in auctions by other rules. So this node treats it as
//! if it were away, a case that every part of the cluster is made for: its data stays its own, and its changes merge
//! once it has been upgraded. Only registers pass between the two, because only its register shows that upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dunlin_gossip::membership::{self, MemberEvent};
use dunlin_gossip::replication::{self, Pushed};
use dunlin_state::model::previous_release::{UPGRADE_FIRST, is_too_old};
use dunlin_state::model::{Level, NodeId, Problem};

use super::Engine;
use super::agreement::problem;
use crate::io::Effect;
use crate::verdict::{rule, some};
use crate::wire::PeerMessage;

/// Milliseconds between two requests for the register of a member that keeps sending datagrams.
const ASK_INTERVAL_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Outdated {
    /// When each member may be asked for its register again.
    next_ask: BTreeMap<NodeId, u64>,
    /// Members that have shown their version themselves. For the others, the roster may be behind.
    turned_away: BTreeSet<NodeId>,
}

impl Engine {
    /// Whether the member's last known version is too old.
    pub(super) fn is_outdated(&self, node: NodeId) -> bool {
        let entry = self.roster().get(&node);
        entry.is_some_and(|entry| is_too_old(&entry.host.dunlin_version))
    }

    pub(super) fn on_outdated_datagram(
        &mut self,
        node: NodeId,
        address: SocketAddr,
        out: &mut Vec<Effect>,
    ) {
        let next_ask = self.outdated.next_ask.entry(node).or_default();
        if *next_ask <= self.now.mono {
            *next_ask = self.now.mono + ASK_INTERVAL_MS;
            self.addresses.insert(node, address);
            self.exchange_registers(node, out);
        }
    }

    /// Asks for the member's register. This node sends its own too, since the member may take it for outdated as well.
    pub(super) fn exchange_registers(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        let own = self.replication.observed().sealed(self.me().node);
        if let Some(own) = own.filter(|_| self.recall.is_none()) {
            let registers = replication::Message::Registers(vec![Pushed::to(own, None)]);
            self.send(node, PeerMessage::Replication(registers), out);
        }
        let want = replication::Message::Want(vec![(node, None)]);
        self.send(node, PeerMessage::Replication(want), out);
    }

    /// Takes the sender's own register out of a message, and drops all else.
    pub(super) fn on_outdated_message(
        &mut self,
        from: NodeId,
        message: PeerMessage,
        out: &mut Vec<Effect>,
    ) {
        let PeerMessage::Replication(replication::Message::Registers(mut registers)) = message
        else {
            return;
        };
        registers.retain(|pushed| pushed.head().is_ok_and(|(node, _)| node == from));
        let Some((_, version)) = registers.last().and_then(|pushed| pushed.head().ok()) else {
            return;
        };
        self.replication_input(replication::Input::Relayed { from, registers }, out);
        // A delta without its base shows nothing.
        let is_read = self
            .register(from)
            .is_some_and(|known| known.version >= version);
        if is_read && self.is_outdated(from) {
            self.turn_away(from, out);
        }
    }

    pub(super) fn turn_away(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        self.outdated.turned_away.insert(node);
        out.push(Effect::TurnAway(node));
    }

    /// A member that heard this node's probes would take it for alive, and send it traffic.
    pub(super) fn is_turned_away_at(&self, address: SocketAddr) -> bool {
        let mut nodes = self.outdated.turned_away.iter();
        nodes.any(|node| self.is_outdated(*node) && self.addresses.get(node) == Some(&address))
    }

    /// A new report has shown that the member is too old, or that it no longer is.
    pub(super) fn on_release_changed(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        self.outdated.turned_away.remove(&node);
        self.outdated.next_ask.remove(&node);
        if !self.is_peer(node) {
            return;
        }
        let known = self.membership.members().find(|one| one.id.node == node);
        if let Some(known) = known {
            self.on_member_event(MemberEvent::of(known.state, known.id), out);
        }
        if self.is_outdated(node) {
            if self.circle.connected.contains(&node) {
                self.exchange_registers(node, out);
            }
        } else if let Some(address) = self.address_of(node) {
            self.membership_input(membership::Input::Call { address }, out);
        }
    }

    /// The members that must be upgraded or removed before this program is installed, each with its version. A device
    /// that is away may stay away for months, and so does not count.
    pub fn upgrade_blockers(&self) -> Option<String> {
        self.name_outdated(|node| self.is_back(node) || !self.is_roaming(node))
    }

    pub(super) fn outdated_problem(&self) -> Option<Problem> {
        let nodes = self.name_outdated(|node| self.is_back(node))?;
        let text = format!(
            "{} does not work with {nodes}: the version is too old",
            self.config.name
        );
        let next = format!("{UPGRADE_FIRST}: install that version on each of these hosts");
        Some(problem(rule::NODE_REFUSED, &text, Level::Degraded, &next))
    }

    /// A leaf is alive if another hub serves it.
    fn is_back(&self, node: NodeId) -> bool {
        self.outdated.turned_away.contains(&node) || self.controller.view().is_alive(node)
    }

    fn name_outdated(&self, counts: impl Fn(NodeId) -> bool) -> Option<String> {
        let members = self.controller.view().roster.members();
        let names = some(
            members
                .filter(|(node, _)| self.is_outdated(*node) && counts(*node))
                .map(|(_, entry)| format!("{} ({})", entry.host.name, entry.host.dunlin_version)),
        );
        (!names.is_empty()).then_some(names)
    }
}
