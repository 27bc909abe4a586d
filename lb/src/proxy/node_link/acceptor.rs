//! Limits for incoming handshakes and for connections per node.
//!
//! The first packet of a connection can carry any source address. Until a sender has validated its address by returning
//! a token (RFC 9000, 8.1.2), its handshake counts against a small shared limit. When that limit is reached, the
//! acceptor demands a token, which costs this node no memory. Validated handshakes are counted per address, so a forger
//! cannot use up another address's share.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::NodeId;
use dunlin_model::limit::network;
use dunlin_model::route::RouteTable;
use quinn::Incoming;
use tokio::runtime::Handle;
use tokio::task::{Id, JoinSet};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::link::Link;
use super::{CLOSED, tls};

/// Time for a handshake: two round trips, also on a bad path and on a slow host.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// Most concurrent handshakes with unvalidated addresses. That is the usual case, since validation takes an extra round
/// trip.
const MAX_UNPROVEN: usize = 32;

/// Most concurrent handshakes with validated addresses. Beyond this, only members' addresses are accepted.
const MAX_PROVEN: usize = 256;

/// Most such handshakes per address or IPv6 /64 network, which several nodes may share.
const MAX_OF_ADDRESS: usize = 16;

/// Most connections opened by one node. It needs one, two when both sides dial at once, and briefly more when it
/// restarts repeatedly.
const MAX_OF_NODE: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Begin,
    Prove,
    Refuse,
}

#[derive(Default)]
pub(super) struct Acceptor {
    tasks: JoinSet<Result<Arc<Link>, String>>,
    /// Running handshakes, each with the peer's network if its address is validated.
    handshakes: HashMap<Id, Option<IpAddr>>,
    /// Tasks that serve a connection, each with the node that opened it.
    links: HashMap<Id, NodeId>,
}

impl Acceptor {
    /// Starts a handshake, demands address validation first, or refuses the connection.
    pub(super) fn meet(&mut self, incoming: Incoming, table: &RouteTable) {
        let address = network(incoming.remote_address().ip());
        let proven = incoming.remote_address_validated().then_some(address);
        let is_member = || {
            let mut addresses = table.nodes.values().filter_map(|node| node.address);
            addresses.any(|known| network(known.ip()) == address)
        };
        match judge(self.handshakes.values(), proven, is_member) {
            Verdict::Begin => {
                let task = self.tasks.spawn(shake(incoming));
                self.handshakes.insert(task.id(), proven);
            }
            Verdict::Prove => {
                if let Err(error) = incoming.retry() {
                    debug!(%error, "a connection of a node was not taken");
                }
            }
            Verdict::Refuse => incoming.refuse(),
        }
    }

    /// The next connection that is ready; `None` when no handshake is under way. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Arc<Link>> {
        loop {
            let (id, done) = match self.tasks.join_next_with_id().await? {
                Ok(ended) => ended,
                Err(error) => {
                    warn!(%error, "the task of a handshake between nodes failed");
                    self.handshakes.remove(&error.id());
                    continue;
                }
            };
            self.handshakes.remove(&id);
            match done {
                Ok(link) if self.has_room(link.node) => return Some(link),
                Ok(link) => link.connection.close(CLOSED, b"too many connections"),
                Err(error) => debug!(error, "a connection of a node was not taken"),
            }
        }
    }

    fn has_room(&self, node: NodeId) -> bool {
        let own = self.links.values().filter(|of| **of == node);
        own.count() < MAX_OF_NODE
    }

    /// Counts a connection that a node has opened, until its task has ended.
    pub(super) fn took(&mut self, node: NodeId, task: Id) {
        self.links.insert(task, node);
    }

    pub(super) fn ended(&mut self, task: Id) {
        self.links.remove(&task);
    }
}

/// Decides how to treat a first packet, given the running handshakes. `proven` is the sender's address if it is
/// validated.
fn judge<'a>(
    under_way: impl Iterator<Item = &'a Option<IpAddr>> + Clone,
    proven: Option<IpAddr>,
    is_member: impl FnOnce() -> bool,
) -> Verdict {
    let Some(address) = proven else {
        let unproven = under_way.filter(|other| other.is_none()).count();
        return match unproven < MAX_UNPROVEN {
            true => Verdict::Begin,
            false => Verdict::Prove,
        };
    };
    let proven = under_way.flatten();
    let own = proven.clone().filter(|other| **other == address).count();
    let begins = own < MAX_OF_ADDRESS && (proven.count() < MAX_PROVEN || is_member());
    match begins {
        true => Verdict::Begin,
        false => Verdict::Refuse,
    }
}

async fn shake(incoming: Incoming) -> Result<Arc<Link>, String> {
    let connection = match timeout(HANDSHAKE, incoming).await {
        Ok(connection) => connection.map_err(|error| error.to_string())?,
        Err(_elapsed) => return Err("its handshake took too long".to_owned()),
    };
    let node = tls::peer(&connection).ok_or("it showed no key")?;
    Ok(Link::new(node, connection, false, Handle::current()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: usize) -> Option<IpAddr> {
        Some(std::net::Ipv4Addr::from_bits(n as u32).into())
    }

    fn judged(under_way: &[Option<IpAddr>], from: Option<IpAddr>) -> Verdict {
        judge(under_way.iter(), from, || false)
    }

    #[test]
    fn unproven_clients_take_no_place_of_proven_ones() {
        let mut under_way = vec![None; MAX_UNPROVEN - 1];
        under_way.extend((0..MAX_PROVEN - 1).map(address));
        assert_eq!(judged(&under_way, None), Verdict::Begin);
        under_way.push(None);
        assert_eq!(judged(&under_way, None), Verdict::Prove);
        assert_eq!(judged(&under_way, address(0)), Verdict::Begin);
    }

    #[test]
    fn one_address_and_many_outsiders_leave_members_their_places() {
        let one = vec![address(1); MAX_OF_ADDRESS];
        assert_eq!(judged(&one, address(1)), Verdict::Refuse);
        assert_eq!(judged(&one, address(2)), Verdict::Begin);
        assert_eq!(judge(one.iter(), address(1), || true), Verdict::Refuse);
        let many: Vec<_> = (0..MAX_PROVEN).map(address).collect();
        assert_eq!(judged(&many, address(MAX_PROVEN)), Verdict::Refuse);
        let member = judge(many.iter(), address(MAX_PROVEN), || true);
        assert_eq!(member, Verdict::Begin);
    }
    #[tokio::test]
    async fn a_node_has_a_bounded_number_of_connections() {
        let (one, other) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let (mut acceptor, mut tasks) = (Acceptor::default(), JoinSet::new());
        let ids: Vec<_> = (0..MAX_OF_NODE)
            .map(|_| tasks.spawn(async {}).id())
            .collect();
        for id in &ids {
            assert!(acceptor.has_room(one));
            acceptor.took(one, *id);
        }
        assert!(!acceptor.has_room(one) && acceptor.has_room(other));
        acceptor.ended(ids[0]);
        assert!(acceptor.has_room(one));
    }
}
