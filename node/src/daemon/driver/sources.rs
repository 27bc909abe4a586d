//! Tracks the source address of each member's datagrams. When it changes, as when a router assigns a new address,
//! connections to that member may be dead, and neither side would notice for seconds. The same holds when a member
//! restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_base::sources::KnownSources;
use dunlin_core::engine::{Engine, Member};
use dunlin_gossip::net::Control;
use dunlin_state::model::NodeId;
use tokio::task::JoinSet;

/// A member can announce boots without end.
const MAX_CHECKS: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Sources {
    known: KnownSources,
    checks: JoinSet<NodeId>,
    checked: Vec<NodeId>,
    boots: BTreeMap<NodeId, u64>,
}

impl Sources {
    pub(super) fn new(known: KnownSources) -> Self {
        Self {
            known,
            ..Self::default()
        }
    }

    /// Checks the connections with members that have restarted.
    pub(super) fn note_boots(&mut self, engine: &Engine, control: &Control) {
        let before = std::mem::take(&mut self.boots);
        for Member { id, .. } in engine.members() {
            self.boots.insert(id.node, id.boot);
            let has_restarted = before.get(&id.node).is_some_and(|boot| *boot < id.boot);
            if has_restarted
                && self.checks.len() < MAX_CHECKS
                && engine.connected().contains(&id.node)
            {
                let control = control.clone();
                self.checks.spawn(async move {
                    control.drop_dead(id.node, id.address).await;
                    id.node
                });
            }
        }
    }

    /// Records a datagram's source. If the source has changed, probes the connection to the sender and closes it if the
    /// probe fails. The peer learns of that with its next packet on the connection.
    pub(super) fn note(&mut self, sender: NodeId, from: SocketAddr, control: &Control) {
        while let Some(done) = self.checks.try_join_next() {
            self.checked
                .retain(|node| !matches!(&done, Ok(done) if done == node));
        }
        if !self.known.has_changed(sender, from) || self.checked.contains(&sender) {
            return;
        }
        self.checked.push(sender);
        let control = control.clone();
        self.checks.spawn(async move {
            if !control.probe(sender, from).await {
                control.expel(sender);
            }
            sender
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_change_once() {
        let sources = KnownSources::default();
        let node = NodeId::from_bytes([1; 32]);
        let [one, two] = [1, 2].map(|n| SocketAddr::from(([10, 0, 0, n], 7400)));
        let changes = [one, one, two, two].map(|from| sources.has_changed(node, from));
        assert_eq!(changes, [false, false, true, false]);
        assert_eq!(sources.of(node), Some(two));
    }
}
