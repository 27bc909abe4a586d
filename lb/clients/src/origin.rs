//! The origin of a connection, as far as this node knows it. Network isolation is based on it.

use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use dunlin_model::rules::lists_callers;
use dunlin_model::{Networks, Protocol, share_network};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub protocol: Protocol,
    pub from: SocketAddr,
    pub to: SocketAddr,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Replica(Arc<Networks>),
    /// A client such as a container that Dunlin has not started: it is not a replica, and not a program of this host.
    /// Only services with `callers` treat it differently from [`Self::Other`].
    Foreign,
    /// Any other client: users and programs on this host that are not replicas, or that cannot be distinguished from
    /// such.
    Other,
}

impl Origin {
    /// Whether the origin may connect to services in these networks. Networks isolate only services from each other;
    /// a list of callers also refuses foreign clients.
    pub fn reaches(&self, networks: &Networks) -> bool {
        match self {
            Self::Replica(own) => share_network(own, networks),
            Self::Foreign => !lists_callers(networks),
            Self::Other => true,
        }
    }
}

pub trait Origins: fmt::Debug + Send + Sync {
    /// The origin of a connection to a service in these networks, if it is known without a lookup. On `None`, call
    /// [`Self::find`].
    fn known(&self, peer: &Peer, target: &Networks) -> Option<Origin>;

    fn find(
        &self,
        peer: Peer,
        target: Arc<Networks>,
    ) -> Pin<Box<dyn Future<Output = Origin> + Send + '_>>;
}

/// Looks up the origin only if it is not already known.
pub async fn origin(origins: &dyn Origins, peer: Peer, target: &Arc<Networks>) -> Origin {
    match origins.known(&peer, target) {
        Some(origin) => origin,
        None => origins.find(peer, Arc::clone(target)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_hold_back_replicas_and_callers_foreign_clients_too() {
        let networks = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Networks>();
        let replica = |names| Origin::Replica(Arc::new(networks(names)));
        let db = networks(&["shop/back"]);
        assert!(replica(&["shop/back", "shop/front"]).reaches(&db));
        assert!(!replica(&["shop/front"]).reaches(&db));
        assert!(!replica(&[]).reaches(&db));
        assert!(Origin::Other.reaches(&db) && Origin::Foreign.reaches(&db));
        for callers in [networks(&["@web.shop"]), networks(&[])] {
            assert!(Origin::Other.reaches(&callers) && !Origin::Foreign.reaches(&callers));
        }
    }
}
