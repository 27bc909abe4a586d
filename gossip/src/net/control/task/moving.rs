//! Moves the connection with a member into the tunnel once the member needs it.

use dunlin_state::model::NodeId;
use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::super::tunnelled;
use super::ControlTask;
use crate::paths::Reach;

impl ControlTask {
    /// Replaces other connections with one in the tunnel, which survives changes of the path, and closes those in the
    /// tunnel that have lost their path. Connections that carry streams are replaced later.
    pub(super) fn follow_paths(&mut self) {
        let reaches = self.reaches.borrow_and_update().clone();
        let busy = self.swarm.behaviour().streams.busy();
        for (node, reach) in reaches {
            let (inside, outside) = self.connections_with(node);
            if reach == Reach::Lost {
                for id in inside {
                    self.severed.insert(node);
                    self.swarm.close_connection(id);
                }
            } else if !inside.is_empty() {
                // A request must not keep a connection whose path may be gone.
                for id in outside.into_iter().filter(|id| !busy.contains(id)) {
                    // A clean TCP close may take minutes, and no message may go there meanwhile.
                    self.abandon(node, id);
                    self.on_disconnected(node, id);
                }
            } else if !outside.is_empty()
                && !outside.iter().any(|id| busy.contains(id))
                && self.peers.may_dial(node, Instant::now())
            {
                self.dial_at(node, vec![tunnelled::address(&node)]);
            }
        }
    }

    /// Dials a member once when its path is back. It has not heard that its connection was closed, and a leaf would rely
    /// on that connection until a heartbeat fails.
    pub(super) fn redial_severed(&mut self, now: Instant) {
        for node in std::mem::take(&mut self.severed) {
            let reach = self.reaches.borrow().get(&node).copied();
            let is_connected = self.peers.connections(node).next().is_some();
            match reach {
                None | Some(Reach::Plain) => {}
                Some(Reach::Local | Reach::Remote) if is_connected => {}
                Some(Reach::Local | Reach::Remote) if self.peers.may_dial(node, now) => {
                    self.dial_at(node, vec![tunnelled::address(&node)]);
                }
                Some(Reach::Local | Reach::Remote | Reach::Lost) => {
                    self.severed.insert(node);
                }
            }
        }
    }

    /// The connections with a member: those in the tunnel, and the others.
    pub(super) fn connections_with(&self, node: NodeId) -> (Vec<ConnectionId>, Vec<ConnectionId>) {
        let all = self.peers.connections(node);
        all.partition(|id| self.tunnelled.contains(id))
    }
}
