//! The receiving side: relays peers' streams to this node's own replicas.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dunlin_clients::{Handshake, SessionSocket, Transparent};
use dunlin_model::route::RouteTable;
use dunlin_model::{NodeId, Protocol, ProxyProtocol, SlotId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::holds::NO_PORT;
use super::link::Link;
use super::places::Places;
use super::session::far;
use super::stream::{RecvStream, SendStream};
use super::used::Used;
use super::wire::{Answer, MAX_REQUEST, Request};
use super::{CLOSED, is_stream};
use crate::proxy::counters::{Counters, Open, add};
use crate::proxy::header::header;
use crate::proxy::relay::{Carried, End, Wire, relay};
use crate::proxy::{DEFAULT_CONNECT, DEFAULT_IDLE, Serving, udp};

/// Timeout for a stream's request header, which arrives in the first packet.
const REQUEST_TIME: Duration = Duration::from_secs(5);

/// How long a retired, unused connection stays open, so that streams that the peer has just opened still arrive.
const RETIREMENT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Server {
    pub(super) node: NodeId,
    pub(super) routes: watch::Receiver<Arc<RouteTable>>,
    pub(super) places: Arc<Places>,
    pub(super) counters: Arc<Counters>,
    pub(super) used: Arc<Used>,
    pub(super) transparent: Transparent,
}

struct Local {
    address: SocketAddr,
    proxy_protocol: Option<ProxyProtocol>,
    connect: Duration,
    idle: Duration,
}

impl Server {
    /// Serves one connection until it ends or, after `stop`, until its streams have ended. Every connection of a peer
    /// is closed when that peer is no longer a member.
    pub(super) fn serve(
        self,
        link: Arc<Link>,
        stop: CancellationToken,
        drain: Duration,
    ) -> Serving {
        Box::pin(self.serve_link(link, stop, drain))
    }

    async fn serve_link(self, link: Arc<Link>, stop: CancellationToken, drain: Duration) {
        let mut streams = JoinSet::new();
        let mut removed = pin!(removal(self.routes.clone(), link.node));
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                () = &mut removed => {
                    link.connection.close(CLOSED, b"no member");
                    break;
                }
                stream = link.connection.accept_bi() => match stream {
                    Ok((send, recv)) => {
                        let stream = link.stream(send, recv);
                        streams.spawn(self.clone().stream(Arc::clone(&link), stream, stop.clone()));
                    }
                    Err(error) => {
                        debug!(node = %link.node.short(), %error, "a connection with a node ended");
                        break;
                    }
                },
                Some(ended) = streams.join_next() => {
                    if let Err(error) = ended {
                        warn!(%error, "the task of a stream failed");
                    }
                }
                () = retirement(&link), if streams.is_empty() => {
                    // Streams opened by this side also keep the connection open.
                    if Arc::strong_count(&link) == 1 {
                        link.connection.close(CLOSED, b"superseded");
                        return;
                    }
                }
            }
        }
        let all = async { while streams.join_next().await.is_some() {} };
        if timeout(drain, all).await.is_err() {
            streams.shutdown().await;
        }
    }

    async fn stream(
        self,
        link: Arc<Link>,
        (mut send, mut recv): (SendStream, RecvStream),
        stop: CancellationToken,
    ) {
        let request = match timeout(REQUEST_TIME, read_request(&mut recv)).await {
            Ok(Ok(request)) => request,
            Ok(Err(reason)) => {
                debug!(node = %link.node.short(), reason, "a stream of a node is not understood");
                return;
            }
            Err(_too_slow) => return,
        };
        if request.target == NO_PORT {
            let (service, slot) = (request.service, request.slot);
            // A hold takes no place, since it has no descriptor. Its connections do not need this daemon.
            let _using = self.used.begin(SlotId { service, slot });
            stop.run_until_cancelled(recv.read_u8()).await;
            return;
        }
        let counters = &self.counters;
        add(&counters.connections, 1);
        let _open = Open::count(&counters.active);
        let Some(_place) = self.places.take(link.node) else {
            add(&counters.overflowed, 1);
            return refuse(send, Answer::Busy).await;
        };
        let Some(local) = self.local(&request) else {
            add(&counters.unserved, 1);
            return refuse(send, Answer::Gone).await;
        };
        if !is_stream(request.protocol) {
            let opened =
                self.transparent
                    .open_session(local.address, request.client, request.server);
            let Ok(socket) = opened.await else {
                return refuse(send, Answer::Refused).await;
            };
            return session(link, send, recv, (socket, local.idle)).await;
        }
        let _using = self.used.begin(SlotId {
            service: request.service.clone(),
            slot: request.slot,
        });
        let taking = timeout(local.connect, take(&self.transparent, &request, &local));
        let begun = Instant::now();
        let Ok(Ok(replica)) = taking.await else {
            add(&counters.unserved, 1);
            return refuse(send, Answer::Refused).await;
        };
        counters.connect_took(begun.elapsed());
        if send.write_all(&[Answer::Ready.byte()]).await.is_err() {
            return;
        }
        let (mut client, mut server) = (Wire::NodeLink(send, recv), Wire::Tcp(replica));
        let (carried, never) = (Carried::default(), CancellationToken::new());
        // The peer's proxy counts traffic and enforces the service's timeouts.
        let idle = local.idle.saturating_mul(2);
        let end = relay(&mut client, &mut server, &carried, counters, idle, &never).await;
        match end {
            End::Broken(_reported_by_the_other_side) => add(&counters.broken, 1),
            End::Idle => add(&counters.idle, 1),
            End::Done | End::Cut => {}
        }
    }

    /// The local replica that a request names, if it is ready.
    fn local(&self, request: &Request) -> Option<Local> {
        let table = self.routes.borrow();
        let route = table.services.get(&request.service)?;
        let mut backends = route.backends.iter();
        let backend = backends
            .find(|b| b.node == self.node && b.slot == request.slot && b.epoch == request.epoch)?;
        let mut ends = backend.endpoints.iter();
        let address = ends.find_map(|end| end.at(request.protocol, request.target))?;
        let traffic = &route.traffic;
        let millis = |time: Option<u64>, default| time.map_or(default, Duration::from_millis);
        let idle = match request.protocol {
            Protocol::Tcp => DEFAULT_IDLE,
            Protocol::Udp => udp::IDLE,
        };
        Some(Local {
            address,
            proxy_protocol: traffic.proxy_protocol,
            connect: millis(traffic.connect_timeout_ms, DEFAULT_CONNECT),
            idle: millis(traffic.idle_timeout_ms, idle),
        })
    }
}

/// Returns when `node` is no longer a member.
async fn removal(mut routes: watch::Receiver<Arc<RouteTable>>, node: NodeId) {
    let gone = routes.wait_for(|table| !table.nodes.contains_key(&node));
    if gone.await.is_err() {
        // The sender is gone: this node stops.
        std::future::pending().await
    }
}

async fn retirement(link: &Link) {
    link.retired().await;
    sleep(RETIREMENT).await;
}

async fn take(
    transparent: &Transparent,
    request: &Request,
    local: &Local,
) -> io::Result<TcpStream> {
    let ends = (request.client, request.server);
    let replica = transparent.connect(local.address, ends, Handshake::Complete);
    let mut replica = replica.await?;
    if let Some(version) = local.proxy_protocol {
        let header = header(version, request.client, request.server);
        replica.write_all(&header).await?;
    }
    Ok(replica)
}

async fn read_request(recv: &mut RecvStream) -> Result<Request, String> {
    let text = |error: io::Error| error.to_string();
    let mut length = [0; 2];
    recv.read_exact(&mut length).await.map_err(text)?;
    let length = usize::from(u16::from_be_bytes(length));
    if length > MAX_REQUEST {
        return Err(format!("a request of {length} bytes"));
    }
    let mut bytes = vec![0; length];
    recv.read_exact(&mut bytes).await.map_err(text)?;
    Request::decode(&bytes).map_err(|error| error.to_string())
}

async fn session(
    link: Arc<Link>,
    send: SendStream,
    recv: RecvStream,
    (socket, idle): (SessionSocket, Duration),
) {
    let (mut sink, inbox, stream) = far(link, send, recv);
    if sink.answer(Answer::Ready.byte()).await.is_ok() {
        udp::serve_far(sink, inbox, stream, socket, idle.saturating_mul(2)).await;
    }
}

async fn refuse(mut send: SendStream, answer: Answer) {
    // The requester may be gone.
    if send.write_all(&[answer.byte()]).await.is_ok() {
        let _gone = send.finish();
    }
}
