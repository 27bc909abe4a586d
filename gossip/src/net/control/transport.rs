//! The transports and limits of the control plane.
#![expect(
    unreachable_code,
    reason = "libp2p's derive wraps events that cannot occur"
)]

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::NodeId;
use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::core::Transport;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::transport::{Boxed, ListenerId};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::{self, NetworkBehaviour, Swarm};
use libp2p::{Multiaddr, PeerId, mdns, noise, quic, tcp, yamux};
use tokio_util::task::TaskTracker;

use super::gate::Gate;
use super::rpc::{self, RpcBehaviour};
use super::{StartError, identity};
use super::{admission, flow, messages, streams, tunnelled};
use crate::net::counters::Counters;

/// Time limit for the handshake and the admission of a connection together.
const SETUP_TIME: Duration = Duration::from_secs(5);

/// Milliseconds of silence after which a QUIC connection is closed: three keep-alives.
pub(super) const QUIC_IDLE_MS: u32 = 9_000;

pub(super) const QUIC_KEEP_ALIVE: Duration = Duration::from_secs(3);

/// Bytes in flight on one QUIC stream: 1 MB fills 100 Mbit/s at 80 ms.
pub(super) const QUIC_STREAM_WINDOW: u32 = 1_000_000;

/// Bytes in flight on one QUIC connection. With libp2p's default, a peer could make this node buffer 15 MB
/// before the gate. After it, [`flow`] keeps unread streams from using this window.
pub(super) const QUIC_CONNECTION_WINDOW: u32 = 2_000_000;

/// Streams that a peer may have open: 64 requests, 16 probes, 32 streams, those of messages, that of
/// [`flow`]'s reports, and slack.
pub(super) const MAX_STREAMS: usize = 128;

const MAX_PENDING_OUTGOING: u32 = 64;

/// Connections that members have dialed, most of them leaves. At some 130 kB each, 270 MB at the very worst.
const MAX_INCOMING: u32 = 2_048;

/// Connections with one peer: two when both dial at once, and one more when the peer has lost those
/// and dials again.
pub(super) const MAX_PER_PEER: u32 = 3;

#[derive(NetworkBehaviour)]
#[behaviour(prelude = "libp2p::swarm::derive_prelude")]
pub(super) struct Behaviour {
    limits: connection_limits::Behaviour,
    admission: admission::Behaviour,
    pub(super) messages: messages::Behaviour,
    pub(super) rpc: RpcBehaviour,
    pub(super) probe: RpcBehaviour,
    pub(super) streams: streams::Behaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
}

impl Behaviour {
    pub(super) fn new(local: NodeId, with_mdns: bool, counters: Arc<Counters>) -> Self {
        Self {
            limits: connection_limits::Behaviour::new(limits()),
            admission: admission::Behaviour::new(),
            messages: messages::Behaviour::new(counters),
            rpc: rpc::rpc_behaviour(),
            probe: rpc::probe_behaviour(),
            streams: streams::Behaviour::default(),
            mdns: discovery(with_mdns, identity::peer_id(&local)),
        }
    }
}

/// Transports that this node accepts; it always dials both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::net) enum Listen {
    /// QUIC and TCP.
    Both,
    /// Simulates a firewall that blocks QUIC.
    #[cfg(test)]
    TcpOnly,
}

impl Listen {
    /// Binds the ports at `address`. Unlike the membership socket, each transport socket has one address family, so the
    /// IPv6 wildcard also binds the IPv4 wildcard.
    pub(super) fn bind(
        self,
        swarm: &mut Swarm<Behaviour>,
        address: SocketAddr,
    ) -> Result<Vec<ListenerId>, StartError> {
        let mut places = vec![address];
        if address.ip() == Ipv6Addr::UNSPECIFIED {
            places.push((Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        // UDP first: unlike libp2p's TCP it never shares a port, so a second daemon on the same
        // one gets its error here.
        let quic = places.iter().copied().map(identity::quic_address);
        let tcp = places.iter().copied().map(identity::tcp_address);
        let mut addresses: Vec<Multiaddr> = match self {
            Self::Both => quic.chain(tcp).collect(),
            #[cfg(test)]
            Self::TcpOnly => tcp.collect(),
        };
        addresses.push(tunnelled::address(&NodeId::from_bytes([0; 32])));
        let listen = |address: Multiaddr| {
            let listening = swarm.listen_on(address.clone());
            listening.map_err(|source| StartError::Listen {
                address: address.to_string(),
                source: match source {
                    libp2p::TransportError::Other(source) => source,
                    unsupported => io::Error::other(unsupported),
                },
            })
        };
        addresses.into_iter().map(listen).collect()
    }
}

/// `tasks` holds every task that the swarm spawns.
pub(super) fn swarm(
    keypair: &Keypair,
    (gate, tunnel): (Gate, tunnelled::Transport),
    behaviour: Behaviour,
    tasks: TaskTracker,
) -> Result<Swarm<Behaviour>, StartError> {
    let transport = transport(keypair, gate, tunnel).map_err(StartError::Noise)?;
    let spawn = move |task| drop(tasks.spawn(task));
    let config = swarm::Config::with_executor(spawn)
        // The dialer knows that the listener supports the protocol, so negotiation needs no round trip.
        .with_substream_upgrade_protocol_override(Version::V1Lazy)
        .with_max_negotiating_inbound_streams(MAX_STREAMS)
        // QUIC first; TCP a moment later unless QUIC has answered.
        .with_smart_dial();
    let local = PeerId::from(keypair.public());
    Ok(Swarm::new(transport, behaviour, local, config))
}

fn transport(
    keypair: &Keypair,
    gate: Gate,
    tunnel: tunnelled::Transport,
) -> Result<Boxed<(PeerId, StreamMuxerBox)>, noise::Error> {
    let gated = tunnel
        .or_transport(plain(keypair)?)
        .map(|connection, _| connection.into_inner())
        .and_then(move |(peer, connection), point| Box::pin(gate.admit(peer, connection, point)))
        .map(|(peer, connection), point| (peer, flow::control(connection, &point)));
    Ok(TransportTimeout::new(gated, SETUP_TIME).boxed())
}

/// QUIC and TCP transports without admission checks: any node can connect.
pub(super) fn plain(keypair: &Keypair) -> Result<Boxed<(PeerId, StreamMuxerBox)>, noise::Error> {
    let mut quic = quic::Config::new(keypair);
    quic.handshake_timeout = SETUP_TIME;
    quic.max_idle_timeout = QUIC_IDLE_MS;
    quic.keep_alive_interval = QUIC_KEEP_ALIVE;
    quic.max_concurrent_stream_limit = MAX_STREAMS as u32;
    quic.max_stream_data = QUIC_STREAM_WINDOW;
    quic.max_connection_data = QUIC_CONNECTION_WINDOW;
    let quic = quic::tokio::Transport::new(quic)
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));

    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(MAX_STREAMS);
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keypair)?)
        .multiplex(yamux)
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));

    let either = quic.or_transport(tcp);
    Ok(either.map(|connection, _| connection.into_inner()).boxed())
}

/// [`admission`] limits the incoming connections that are being set up.
fn limits() -> ConnectionLimits {
    ConnectionLimits::default()
        .with_max_pending_outgoing(Some(MAX_PENDING_OUTGOING))
        .with_max_established_incoming(Some(MAX_INCOMING))
        .with_max_established_per_peer(Some(MAX_PER_PEER))
}

/// A network without multicast must not prevent startup. A ticket then names the peers.
fn discovery(enabled: bool, local: PeerId) -> Toggle<mdns::tokio::Behaviour> {
    let start = || {
        mdns::tokio::Behaviour::new(mdns::Config::default(), local)
            .inspect_err(|error| tracing::warn!(%error, "no discovery on the local network"))
            .ok()
    };
    Toggle::from(enabled.then(start).flatten())
}
