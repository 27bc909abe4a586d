//! A libp2p transport over the tunnel: QUIC with libp2p's TLS. libp2p's own QUIC transport accepts no socket but the
//! kernel's.
//!
//! It dials a member at `/ip6/<its address in the tunnel>/udp/1/quic-v1/p2p-circuit`. A node that is no member yet
//! has no tunnel, and knocks through a carrier at `/ip4/<host>/udp/<control port>/quic-v1/tls`.

mod muxer;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dunlin_state::model::NodeId;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, tls};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::rustls::pki_types::CertificateDer;
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, TransportConfig};

use self::muxer::Muxer;
use super::identity;
use super::transport::{
    MAX_STREAMS, QUIC_CONNECTION_WINDOW, QUIC_IDLE_MS, QUIC_KEEP_ALIVE, QUIC_STREAM_WINDOW,
};
use crate::net::tunnel::{TUNNEL_IDLE, TUNNEL_KEEP_ALIVE, TUNNEL_MTU, Tunnel, member_address};
use crate::paths::short;

/// Time that QUIC and TCP get on the control port before a node knocks through a carrier.
const HEAD_START: Duration = Duration::from_millis(700);

/// Handshakes that may wait to be accepted.
const MAX_INCOMING: usize = 256;

type Connecting = BoxFuture<'static, io::Result<(PeerId, StreamMuxerBox)>>;

pub(super) fn address(node: &NodeId) -> Multiaddr {
    identity::quic_address(member_address(short(node))).with(Protocol::P2pCircuit)
}

pub(super) fn knock_address(control: SocketAddr) -> Multiaddr {
    identity::quic_address(control).with(Protocol::Tls)
}

pub(super) fn is_member(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

pub(super) struct Transport {
    keypair: Keypair,
    tunnel: Tunnel,
    endpoint: Endpoint,
    incoming: BoxStream<'static, quinn::Incoming>,
    listener: Option<(ListenerId, Multiaddr)>,
    /// Whether this node has any control connection, which makes knocking through a carrier needless.
    is_connected: Arc<AtomicBool>,
}

impl Transport {
    pub(super) fn new(
        keypair: &Keypair,
        (tunnel, socket): (Tunnel, Arc<dyn AsyncUdpSocket>),
        mut config: EndpointConfig,
        is_connected: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let crypto = tls::make_server_config(keypair).map_err(io::Error::other)?;
        let crypto = QuicServerConfig::try_from(crypto).map_err(io::Error::other)?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        server.transport_config(settings(TUNNEL_KEEP_ALIVE, TUNNEL_IDLE));
        server.migration(false).max_incoming(MAX_INCOMING);
        let sized = config.max_udp_payload_size(TUNNEL_MTU);
        sized.map_err(io::Error::other)?;
        let runtime = Arc::new(quinn::TokioRuntime);
        let endpoint = Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?;
        let incoming = futures::stream::unfold(endpoint.clone(), async |endpoint| {
            let incoming = endpoint.accept().await?;
            Some((incoming, endpoint))
        });
        Ok(Self {
            keypair: keypair.clone(),
            tunnel,
            endpoint,
            incoming: incoming.fuse().boxed(),
            listener: None,
            is_connected,
        })
    }

    /// Connects to the address that `found` yields.
    fn connect(
        &self,
        peer: Option<PeerId>,
        settings: Arc<TransportConfig>,
        found: impl Future<Output = Option<SocketAddr>> + Send + 'static,
    ) -> Connecting {
        let (keypair, endpoint) = (self.keypair.clone(), self.endpoint.clone());
        let connecting = async move {
            let address = found.await.ok_or(io::ErrorKind::NotConnected)?;
            let crypto = tls::make_client_config(&keypair, peer).map_err(io::Error::other)?;
            let crypto = QuicClientConfig::try_from(crypto).map_err(io::Error::other)?;
            let mut config = quinn::ClientConfig::new(Arc::new(crypto));
            config.transport_config(settings);
            // The name goes unused: the peer is identified by its key.
            let connecting = endpoint.connect_with(config, address, "node");
            identify(connecting.map_err(io::Error::other)?.await?)
        };
        connecting.boxed()
    }
}

fn settings(keep_alive: Duration, idle: Duration) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams((MAX_STREAMS as u32).into())
        .max_concurrent_uni_streams(0_u32.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(QUIC_STREAM_WINDOW.into())
        .receive_window(QUIC_CONNECTION_WINDOW.into())
        .keep_alive_interval(Some(keep_alive))
        .max_idle_timeout(idle.try_into().ok());
    Arc::new(config)
}

fn identify(connection: quinn::Connection) -> io::Result<(PeerId, StreamMuxerBox)> {
    let shown = connection.peer_identity();
    let shown = shown.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
    let first = shown.as_ref().and_then(|all| all.first());
    let certificate = tls::certificate::parse(first.ok_or(io::ErrorKind::InvalidData)?);
    let peer = certificate.map_err(io::Error::other)?.peer_id();
    Ok((peer, StreamMuxerBox::new(Muxer::new(connection))))
}

impl libp2p::Transport for Transport {
    type Output = (PeerId, StreamMuxerBox);
    type Error = io::Error;
    type ListenerUpgrade = Connecting;
    type Dial = Connecting;

    fn listen_on(
        &mut self,
        id: ListenerId,
        at: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        if !is_member(&at) {
            return Err(TransportError::MultiaddrNotSupported(at));
        }
        self.listener = Some((id, at));
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.listener.take_if(|(own, _)| *own == id).is_some()
    }

    fn dial(
        &mut self,
        to: Multiaddr,
        _: DialOpts,
    ) -> Result<Connecting, TransportError<io::Error>> {
        let tunnel = self.tunnel.clone();
        let host = identity::socket_address(&to).map(|(address, _)| address.ip());
        match (to.iter().last(), host) {
            (Some(Protocol::P2p(peer)), _) if is_member(&to) => {
                let found = async move { Some(tunnel.found(identity::node_id(&peer)?).await) };
                let settings = settings(TUNNEL_KEEP_ALIVE, TUNNEL_IDLE);
                Ok(self.connect(Some(peer), settings, found))
            }
            (Some(Protocol::Tls), Some(host)) => {
                let is_connected = Arc::clone(&self.is_connected);
                let found = async move {
                    tokio::time::sleep(HEAD_START).await;
                    match is_connected.load(Ordering::Relaxed) {
                        true => None,
                        false => tunnel.knock(host).await,
                    }
                };
                // No path watches over this connection, so it must notice its end by itself.
                let idle = Duration::from_millis(QUIC_IDLE_MS.into());
                Ok(self.connect(None, settings(QUIC_KEEP_ALIVE, idle), found))
            }
            _ => Err(TransportError::MultiaddrNotSupported(to)),
        }
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Connecting, io::Error>> {
        while let Some(incoming) = ready!(self.incoming.poll_next_unpin(cx)) {
            // Dropping a handshake refuses it.
            let Some((listener_id, local_addr)) = self.listener.clone() else {
                continue;
            };
            let from = incoming.remote_address();
            let send_back_addr = match self.tunnel.host_of(from) {
                Some(host) => knock_address(SocketAddr::new(host, 0)),
                None => identity::quic_address(from).with(Protocol::P2pCircuit),
            };
            return Poll::Ready(TransportEvent::Incoming {
                listener_id,
                upgrade: async move { identify(incoming.await?) }.boxed(),
                local_addr,
                send_back_addr,
            });
        }
        Poll::Pending
    }
}
