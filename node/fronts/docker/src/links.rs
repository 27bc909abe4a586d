//! Connections to the fronts of other nodes.
//!
//! They share one stream of the control plane, by HTTP/2. A peer has few streams, and a log viewer needs one connection
//! for each container. HTTP/2 also has its own flow control: a client that stops reading would otherwise fill the
//! window that all traffic between two nodes shares.

use std::collections::BTreeMap;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{PING_EVERY, SILENCE};
use dunlin_base::streams::{Destination, Stream, StreamRequest, unreachable};
use dunlin_base::{Answer, Caller};
use dunlin_state::model::NodeId;
use dunlin_swarm::{Cluster, Member};
use futures::StreamExt;
use futures::future::select;
use futures::stream::poll_fn;
use h2::client::SendRequest;
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use hyper::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::Docker;
use crate::connection::{self, Access, Origin};

/// Connections that one node may have to another.
const MAX_CONNECTIONS: u32 = 512;
/// Bytes in flight on one connection.
const WINDOW: u32 = 256 * 1024;
const OPEN: Duration = Duration::from_secs(10);

/// It closes with its last connection.
type Link = SendRequest<Bytes>;

#[derive(Default)]
pub(crate) struct Links(Mutex<BTreeMap<NodeId, Arc<Peer>>>);

struct Peer {
    outgoing: Mutex<Weak<Link>>,
    incoming: Arc<Semaphore>,
}

impl Links {
    async fn peer(&self, node: NodeId) -> Arc<Peer> {
        let new = || {
            Arc::new(Peer {
                outgoing: Mutex::default(),
                incoming: Arc::new(Semaphore::new(MAX_CONNECTIONS as usize)),
            })
        };
        Arc::clone(self.0.lock().await.entry(node).or_insert_with(new))
    }
}

impl Docker {
    pub(crate) async fn link(&self, cluster: &Cluster, node: NodeId) -> Answer<Stream> {
        self.link_to(cluster.node(&node.to_string())?).await
    }

    pub(crate) async fn link_to(&self, member: &Member) -> Answer<Stream> {
        let to = Destination::of(&member.register);
        if !member.is_up() {
            return Err(unreachable(&to, &"it is down"));
        }
        let peer = self.links.peer(to.node).await;
        let opening = async {
            // The first try may find the link to a daemon that has stopped since.
            let link = self.shared_link(&peer, &to, &Weak::new()).await?;
            match connect(&link).await {
                Err(error) if error.reason() == Some(Reason::REFUSED_STREAM) => Err(unreachable(
                    &to,
                    &format!("{MAX_CONNECTIONS} requests to its replicas are open"),
                )),
                Err(_stale) => {
                    connect(&self.shared_link(&peer, &to, &Arc::downgrade(&link)).await?)
                        .await
                        .map_err(|error| unreachable(&to, &error))
                }
                Ok(stream) => Ok(stream),
            }
        };
        tokio::time::timeout(OPEN, opening)
            .await
            .map_err(|_elapsed| unreachable(&to, &"it does not answer"))?
    }

    async fn shared_link(
        &self,
        peer: &Peer,
        to: &Destination,
        stale: &Weak<Link>,
    ) -> Answer<Arc<Link>> {
        let mut known = peer.outgoing.lock().await;
        if let Some(link) = known.upgrade().filter(|_| !known.ptr_eq(stale)) {
            return Ok(link);
        }
        let stream = self
            .services
            .streams
            .open(to, StreamRequest::Docker)
            .await?;
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .max_local_error_reset_streams(None)
            .initial_window_size(WINDOW)
            .initial_connection_window_size(2 * WINDOW * MAX_CONNECTIONS)
            .handshake(stream);
        let (link, mut connection) = handshake.await.map_err(|error| unreachable(to, &error))?;
        let silent = Box::pin(silence(connection.ping_pong()));
        tokio::spawn(async {
            drop(select(connection, silent).await);
        });
        let link = Arc::new(link);
        *known = Arc::downgrade(&link);
        Ok(link)
    }
}

/// Ends when the other node no longer answers. A connection in the tunnel would wait minutes for another path.
async fn silence(pings: Option<PingPong>) {
    let Some(mut pings) = pings else {
        return;
    };
    while let Ok(Ok(_)) = tokio::time::timeout(SILENCE, pings.ping(Ping::opaque())).await {
        tokio::time::sleep(PING_EVERY).await;
    }
}

async fn connect(link: &Arc<Link>) -> Result<Stream, h2::Error> {
    let request = Request::post("http://node/").body(()).unwrap_or_default();
    let (response, send) = Link::clone(link)
        .ready()
        .await?
        .send_request(request, false)?;
    Ok(Box::new(Pipe {
        send,
        receive: response.await?.into_body(),
        unread: Bytes::new(),
        _link: Some(Arc::clone(link)),
    }))
}

/// Serves another node's link in a task of its own: it lasts as long as a client listens, and must not take a place
/// from moves and backups. The control plane limits the streams of a peer.
pub fn serve(front: Docker, node: NodeId, stream: Stream, stop: CancellationToken) {
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let peer = front.links.peer(node).await;
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(2 * MAX_CONNECTIONS)
            // Many clients that leave at once must not end the link.
            .max_pending_accept_reset_streams(2 * MAX_CONNECTIONS as usize)
            .max_local_error_reset_streams(None)
            .max_header_list_size(1_024)
            .initial_window_size(WINDOW)
            .initial_connection_window_size(2 * WINDOW * MAX_CONNECTIONS)
            .handshake(stream);
        let Ok(Ok(mut link)) = tokio::time::timeout(OPEN, handshake).await else {
            return;
        };
        let mut connections = JoinSet::new();
        let silent = silence(link.ping_pong());
        let mut requests = pin!(poll_fn(|task| link.poll_accept(task)).take_until(silent));
        while let Some(Ok((request, mut respond))) = requests.next().await {
            while connections.try_join_next().is_some() {}
            let Ok(place) = Arc::clone(&peer.incoming).try_acquire_owned() else {
                respond.send_reset(Reason::REFUSED_STREAM);
                continue;
            };
            let Ok(send) = respond.send_response(Response::new(()), false) else {
                continue;
            };
            let pipe = Pipe {
                send,
                receive: request.into_body(),
                unread: Bytes::new(),
                _link: None,
            };
            let access = Access {
                caller: Caller::member(),
                origin: Origin::Peer(node),
                has_engine: false,
            };
            let served = connection::serve(front.clone(), access, Box::new(pipe));
            connections.spawn(async move {
                served.await;
                drop(place);
            });
        }
    }));
}

struct Pipe {
    send: SendStream<Bytes>,
    receive: RecvStream,
    unread: Bytes,
    _link: Option<Arc<Link>>,
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.receive.poll_data(task)) {
                Some(Ok(piece)) => self.unread = piece,
                Some(Err(error)) if error.reason() != Some(Reason::NO_ERROR) => {
                    return Poll::Ready(Err(io::Error::other(error)));
                }
                _ => return Poll::Ready(Ok(())),
            }
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(length));
        let _closed = self.receive.flow_control().release_capacity(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let closed = Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        if bytes.is_empty() {
            return if self.send.poll_reset(task).is_ready() {
                closed
            } else {
                Poll::Ready(Ok(0))
            };
        }
        self.send.reserve_capacity(bytes.len());
        while self.send.capacity() == 0 {
            let Some(Ok(_)) = ready!(self.send.poll_capacity(task)) else {
                return closed;
            };
        }
        let length = self.send.capacity().min(bytes.len());
        let sent = self
            .send
            .send_data(Bytes::copy_from_slice(&bytes[..length]), false);
        sent.map_or(closed, |()| Poll::Ready(Ok(length)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _closed = self.send.send_data(Bytes::new(), true);
        Poll::Ready(Ok(()))
    }
}
