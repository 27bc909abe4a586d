//! Concurrency and rate limits for incoming connections that are being set up.
//!
//! A connection is unauthenticated until it passes the gate. The global limit bounds the cost of such connections, and
//! the per-address limits keep one host from exhausting it and locking members out.
//!
//! QUIC and TCP are counted separately. At this check a TCP client has proven that it receives packets at its address,
//! while the first QUIC packet can carry any source. Forged packets can therefore block only QUIC, and members fall
//! back to TCP.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_state::limit::{Limiter, network};
use dunlin_state::model::RateLimit;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::FromSwarm;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent,
    ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId};
use thiserror::Error;
use tokio::time::Instant;

use super::identity;

/// Most connections being set up, per transport, including those of unknown peers. Bounds the cost of a flood.
const MAX_OPENING: usize = 64;

/// Most such connections per address. Several nodes may share an address, behind NAT or in a demo on one host.
const MAX_OF_ADDRESS: usize = 16;

/// How often one address may open a connection. A node waits at least half a second after a failure; the burst allows
/// all nodes of a host or network to start at once.
const RATE: RateLimit = RateLimit {
    per_second: 20,
    burst: 256,
};

#[derive(Debug, Error)]
enum Refusal {
    #[error("{MAX_OPENING} connections are being opened already")]
    Full,
    #[error("{0} is opening {MAX_OF_ADDRESS} connections already")]
    Share(IpAddr),
    #[error("{0} opens connections too often")]
    Rate(IpAddr),
}

/// Connections from one network over one transport share a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    by_tcp: bool,
    network: IpAddr,
}

impl Source {
    fn new((address, by_tcp): (SocketAddr, bool)) -> Self {
        Self {
            by_tcp,
            network: network(address.ip()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Behaviour {
    began: Instant,
    opening: BTreeMap<ConnectionId, Source>,
    rates: Limiter<Source>,
}

impl Behaviour {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            opening: BTreeMap::new(),
            rates: Limiter::new(RATE),
        }
    }

    fn admit(&mut self, id: ConnectionId, from: Source, now: Duration) -> Result<(), Refusal> {
        let opening = self.opening.values();
        let alike = opening.filter(|other| other.by_tcp == from.by_tcp);
        if alike.clone().count() >= MAX_OPENING {
            return Err(Refusal::Full);
        }
        if alike.filter(|other| **other == from).count() >= MAX_OF_ADDRESS {
            return Err(Refusal::Share(from.network));
        }
        if !self.rates.admit(from, now) {
            return Err(Refusal::Rate(from.network));
        }
        self.opening.insert(id, from);
        Ok(())
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        let Some(from) = identity::socket_address(remote).map(Source::new) else {
            return Ok(());
        };
        let admitted = self.admit(id, from, self.began.elapsed());
        admitted.map_err(ConnectionDenied::new)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        _peer: PeerId,
        _local: &Multiaddr,
        _remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.opening.remove(&id);
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _id: ConnectionId,
        _peer: PeerId,
        _address: &Multiaddr,
        _role: Endpoint,
        _port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ListenFailure(failed) = event {
            self.opening.remove(&failed.connection_id);
        }
    }

    fn on_connection_handler_event(
        &mut self,
        _peer: PeerId,
        _id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(
        &mut self,
        _cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn id(n: usize) -> ConnectionId {
        ConnectionId::new_unchecked(n)
    }

    fn tcp(address: &str) -> Source {
        Source::new((SocketAddr::new(address.parse().unwrap(), 9), true))
    }

    fn quic(address: &str) -> Source {
        Source {
            by_tcp: false,
            ..tcp(address)
        }
    }

    #[test]
    fn one_address_cannot_keep_the_others_out() {
        let mut behaviour = Behaviour::new();
        let flooder = tcp("10.0.0.1");
        for n in 0..MAX_OF_ADDRESS {
            assert!(behaviour.admit(id(n), flooder, NOW).is_ok());
        }
        let refused = behaviour.admit(id(100), flooder, NOW);
        assert!(matches!(refused, Err(Refusal::Share(_))));
        assert!(behaviour.admit(id(101), tcp("10.0.0.2"), NOW).is_ok());
        behaviour.opening.remove(&id(0));
        assert!(behaviour.admit(id(102), flooder, NOW).is_ok());
    }

    #[test]
    fn new_connections_of_one_client_are_held_to_a_rate() {
        let mut behaviour = Behaviour::new();
        let flooder = tcp("10.0.0.1");
        let mut opens = |from, now| {
            let admitted = behaviour.admit(id(0), from, now);
            behaviour.opening.remove(&id(0));
            match admitted {
                Ok(()) => true,
                Err(Refusal::Rate(_)) => false,
                Err(other) => panic!("{other}"),
            }
        };
        let mut count = |from, now| (0..RATE.burst * 2).filter(|_| opens(from, now)).count();
        assert_eq!(count(flooder, NOW), RATE.burst as usize);
        assert_eq!(count(tcp("10.0.0.2"), NOW), RATE.burst as usize);
        let later = NOW + Duration::from_secs(1);
        assert_eq!(count(flooder, later), RATE.per_second as usize);
    }

    /// The first packet of QUIC can carry any address, also a member's own.
    // docs/operate/security.md: resource exhaustion
    #[test]
    fn forged_packets_do_not_block_tcp_clients() {
        let mut behaviour = Behaviour::new();
        for n in 0..MAX_OPENING {
            let forged = quic(&format!("10.0.0.{}", n % 8));
            assert!(behaviour.admit(id(n), forged, NOW).is_ok());
        }
        let refused = behaviour.admit(id(100), quic("10.0.1.1"), NOW);
        assert!(matches!(refused, Err(Refusal::Full)));
        assert!(behaviour.admit(id(101), tcp("10.0.0.1"), NOW).is_ok());
    }
}
