//! Handles nodes that mDNS finds on the local network: unknown peers, and members with a new address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_core::engine::Member;
use dunlin_core::io::Input;
use dunlin_gossip::membership::MemberState;
use dunlin_state::model::NodeId;
use tokio::time::Instant;

use super::{Driver, DriverError, MAX_DISCOVERED};

const KNOCK_AGAIN: Duration = Duration::from_secs(10);

/// Discovered addresses of members that are down or are known at a different address.
#[derive(Debug, Default)]
pub(super) struct Elsewhere(BTreeMap<NodeId, SocketAddr>);

impl Elsewhere {
    /// Records where a node was seen. Returns false if it is already known to be there.
    fn note(&mut self, node: NodeId, address: SocketAddr, members: &[Member]) -> bool {
        let Some(member) = members.iter().find(|member| member.id.node == node) else {
            return true;
        };
        if member.id.address == address && member.state != MemberState::Down {
            return false;
        }
        self.0.insert(node, address);
        true
    }

    /// The addresses at which to call members that are down. Drops the entries of members that have left or are
    /// unknown.
    fn missed(&mut self, members: &[Member]) -> Vec<SocketAddr> {
        let state = |node: &NodeId| {
            let member = members.iter().find(|member| member.id.node == *node);
            member.map(|member| member.state)
        };
        self.0
            .retain(|node, _| !matches!(state(node), None | Some(MemberState::Left)));
        let down = self
            .0
            .iter()
            .filter(|(node, _)| state(node) == Some(MemberState::Down));
        down.map(|(_, address)| *address)
            .take(MAX_DISCOVERED)
            .collect()
    }
}

impl Driver {
    pub(super) fn discovered(
        &mut self,
        node: NodeId,
        control: SocketAddr,
    ) -> Result<(), DriverError> {
        let Some(port) = control.port().checked_sub(1) else {
            return Ok(());
        };
        let mut membership = control;
        membership.set_port(port);
        let members = self.engine.members();
        let is_new = node != self.engine.me().node
            && (self.engine.is_peer(node) || self.trust_manager.is_invited())
            && self.elsewhere.note(node, membership, &members)
            && self.call_limiter.admit(Instant::now());
        if !is_new {
            return Ok(());
        }
        if self.trust_manager.is_invited() {
            self.outbox.control.knock(membership);
            // Datagrams are useless before this node is admitted, so save the address for later.
            if self.discovered.len() < MAX_DISCOVERED && !self.engine.is_leaf() {
                self.discovered.insert(membership);
            }
        }
        self.input(Input::Seen(membership))
    }

    /// A member that has just started may not know the ticket yet, and mDNS reports its address only once.
    pub(super) fn knock_again(&mut self) {
        if self.discovered.is_empty() || self.knocked.elapsed() < KNOCK_AGAIN {
            return;
        }
        self.knocked = Instant::now();
        for address in &self.discovered {
            self.outbox.control.knock(*address);
        }
    }

    /// Calls members that are down at their discovered addresses until they answer. All hosts may have changed address
    /// at once, so that none can send its new address to the others.
    pub(super) fn call_missed(&mut self) -> Result<(), DriverError> {
        if self.elsewhere.0.is_empty() {
            return Ok(());
        }
        let missed = self.elsewhere.missed(&self.engine.members());
        missed
            .into_iter()
            .try_for_each(|address| self.input(Input::Seen(address)))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_core::liveness::NodeHealth;
    use dunlin_gossip::membership::MemberId;

    use super::*;

    fn at(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 7_400))
    }

    fn member(node: u8, address: SocketAddr, state: MemberState) -> Member {
        Member {
            id: MemberId {
                node: NodeId::from_bytes([node; 32]),
                boot: 1,
                address,
            },
            state,
            health: NodeHealth::Alive,
            last_heard: 0,
        }
    }

    #[test]
    fn a_member_that_is_down_is_called_where_it_was_seen_until_it_is_back() {
        let mut seen = Elsewhere::default();
        let node = NodeId::from_bytes([1; 32]);
        let alive = [member(1, at(1), MemberState::Alive)];
        assert!(!seen.note(node, at(1), &alive), "it is where it was");
        assert!(seen.note(node, at(9), &alive));
        assert!(seen.missed(&alive).is_empty());
        let down = [member(1, at(1), MemberState::Down)];
        assert_eq!(seen.missed(&down), [at(9)]);
        assert_eq!(seen.missed(&down), [at(9)], "the first call may be lost");
        let back = [member(1, at(9), MemberState::Alive)];
        assert!(seen.missed(&back).is_empty());
        assert!(seen.missed(&[]).is_empty());
        assert!(seen.0.is_empty(), "it was forgotten with the member");
    }

    #[test]
    fn outsiders_are_called_and_not_kept() {
        let mut seen = Elsewhere::default();
        assert!(seen.note(NodeId::from_bytes([7; 32]), at(7), &[]));
        assert!(seen.0.is_empty());
    }
}
