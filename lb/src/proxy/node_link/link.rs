//! One connection with another node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{BufMut as _, Bytes, BytesMut};
use dunlin_flow::Ledger;
use dunlin_model::NodeId;
use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::SendDatagramError;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::packets;
use super::stream::{self, RecvStream, SendStream};
use super::transport::UNREAD;

/// UDP datagrams of one session that wait to be passed on; further ones are dropped, as a socket's
/// buffer would.
const QUEUE: usize = 128;

/// Bytes before a datagram that say which session it belongs to.
const SESSION_BYTES: usize = 8;
/// Most datagrams that are read in one go.
const BATCH: usize = 256;

#[derive(Debug)]
pub(crate) struct Link {
    pub(super) node: NodeId,
    pub(super) connection: quinn::Connection,
    pub(super) dialed: bool,
    pub(super) packets: Mutex<packets::Sender>,
    ledger: Arc<Ledger>,
    retired: CancellationToken,
    /// The UDP sessions on it, by the number of their stream.
    sessions: Mutex<BTreeMap<u64, mpsc::Sender<Bytes>>>,
}

impl Link {
    /// `runtime` is the one that drives the connection.
    pub(super) fn new(
        node: NodeId,
        connection: quinn::Connection,
        dialed: bool,
        runtime: Handle,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            connection,
            dialed,
            ledger: Ledger::new(runtime, UNREAD),
            retired: CancellationToken::new(),
            sessions: Mutex::default(),
            packets: Mutex::default(),
        })
    }

    /// Puts a new stream of this connection under its flow control.
    pub(super) fn stream(
        &self,
        send: quinn::SendStream,
        recv: quinn::RecvStream,
    ) -> (SendStream, RecvStream) {
        stream::open(&self.ledger, send, recv)
    }

    /// Runs the flow control until the connection ends. That does not count as a use of the link.
    pub(super) fn exchange_reports(&self) -> impl Future<Output = ()> + use<> {
        stream::exchange_reports(self.connection.clone(), Arc::clone(&self.ledger))
    }

    /// Whether it uses the tunnel, whose addresses have ports that no node link has.
    pub(super) fn is_tunnelled(&self) -> bool {
        self.connection.remote_address().port() < super::PORT_OFFSET
    }

    /// Whether new streams may be opened on it.
    pub(super) fn is_live(&self) -> bool {
        !self.is_retired() && self.connection.close_reason().is_none()
    }

    /// Stops using the connection for new streams. It closes once its open streams have ended.
    pub(super) fn retire(&self) {
        self.retired.cancel();
    }

    pub(super) async fn retired(&self) {
        self.retired.cancelled().await;
    }

    fn is_retired(&self) -> bool {
        self.retired.is_cancelled()
    }

    /// Sends a datagram of a session. Returns `false` if it is too large for a packet and must use the session's
    /// stream.
    pub(crate) fn send(&self, session: u64, payload: &[u8]) -> bool {
        let mut datagram = BytesMut::with_capacity(SESSION_BYTES + payload.len());
        datagram.put_u64(session);
        datagram.put_slice(payload);
        match self.connection.send_datagram(datagram.freeze()) {
            Ok(()) => true,
            Err(SendDatagramError::TooLarge) => false,
            Err(SendDatagramError::UnsupportedByPeer | SendDatagramError::Disabled) => false,
            // The session detects the loss through its stream.
            Err(SendDatagramError::ConnectionLost(_)) => true,
        }
    }

    /// Passes on datagrams until the connection ends. That does not count as a use of the link.
    pub(super) fn read_datagrams(
        self: &Arc<Self>,
        ports: packets::Ports,
    ) -> BoxFuture<'static, ()> {
        let (link, connection) = (Arc::downgrade(self), self.connection.clone());
        let mut receiver = packets::Receiver::new(self.node, ports);
        Box::pin(async move {
            while let Ok(first) = connection.read_datagram().await {
                let more = std::iter::from_fn(|| connection.read_datagram().now_or_never()?.ok());
                for datagram in std::iter::once(first).chain(more).take(BATCH) {
                    if packets::is_packet(&datagram) {
                        receiver.take(datagram);
                    } else if let Some(link) = link.upgrade() {
                        link.dispatch(datagram);
                    }
                }
                receiver.flush();
                tokio::task::consume_budget().await;
            }
        })
    }

    /// Passes a datagram to its session. Drops it if the session is unknown or its queue is full.
    fn dispatch(&self, mut datagram: Bytes) {
        let Some((head, _payload)) = datagram.split_first_chunk::<SESSION_BYTES>() else {
            return;
        };
        let session = u64::from_be_bytes(*head);
        let payload = datagram.split_off(SESSION_BYTES);
        if let Some(queue) = self.lock().get(&session) {
            let _full = queue.try_send(payload);
        }
    }

    pub(crate) fn listen(self: &Arc<Self>, session: u64) -> Inbox {
        let (sender, datagrams) = mpsc::channel(QUEUE);
        self.lock().insert(session, sender);
        Inbox {
            link: Arc::clone(self),
            session,
            datagrams,
        }
    }

    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, mpsc::Sender<Bytes>>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Receives the datagrams of one session until it is dropped.
#[derive(Debug)]
pub(crate) struct Inbox {
    link: Arc<Link>,
    session: u64,
    pub(crate) datagrams: mpsc::Receiver<Bytes>,
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.link.lock().remove(&self.session);
    }
}
