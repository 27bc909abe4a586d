//! Proof of membership, before any protocol sees a connection.
//!
//! QUIC's TLS and TCP's noise authenticate the peer's identity, but not its membership of this cluster. So the first
//! substream of every connection carries one message each way, and only then does the connection reach the swarm. An
//! unknown peer never reaches a protocol handler.
//!
//! [`Gatekeeper`](dunlin_trust::Gatekeeper) builds and verifies the messages. This module transports them,
//! length-prefixed and with size and time limits. The dialer sends first. A listener that refuses sends its reason and
//! keeps the connection open until the dialer has read it.

use std::io;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use dunlin_state::model::NodeId;
use dunlin_trust::{Answered, ChainError, GateError as Verdict, MAX_GATE_MESSAGE, Refusal};
use futures::future::{self, Either};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::PeerId;
use libp2p::core::ConnectedPoint;
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt};
use thiserror::Error;
use tokio::time::Instant;

use super::identity;
use super::lan::{self, Lan};
use super::warnings::WarningLimiter;
use crate::net::counters::Counters;
use crate::net::trust::{Trust, TrustEvent, public, wall_seconds};

/// Time for the whole exchange: one round trip, at most some 600 ms on a bad path.
const DEADLINE: Duration = Duration::from_secs(3);

/// Why a connection was closed before its membership check passed.
#[derive(Debug, Error)]
pub(crate) enum GateError {
    #[error("{node}: {verdict}")]
    Refused { node: NodeId, verdict: Verdict },
    #[error("peer {0} has no ed25519 key, and every node has one")]
    KeyType(PeerId),
    #[error("{0} did not prove its membership within {DEADLINE:?}")]
    TimedOut(NodeId),
    #[error("{0} has only visited")]
    Visited(NodeId),
    #[error("the connection with {node} broke while proving membership: {source}")]
    Io { node: NodeId, source: io::Error },
}

/// Proves this node's membership and checks the other side's.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(super) lan: Arc<Lan>,
    trust: Trust,
    counters: Arc<Counters>,
    warnings: Arc<Mutex<WarningLimiter>>,
}

impl Gate {
    pub(crate) fn new(trust: Trust, counters: Arc<Counters>) -> Self {
        Self {
            trust,
            counters,
            warnings: Arc::default(),
            lan: Arc::default(),
        }
    }

    /// Passes the connection on when both sides have proven their membership.
    pub(crate) async fn admit(
        self,
        peer: PeerId,
        connection: StreamMuxerBox,
        point: ConnectedPoint,
    ) -> Result<(PeerId, StreamMuxerBox), GateError> {
        let admitted = self.exchange(peer, connection, &point).await;
        if let Err(error) = &admitted {
            self.report(error, &point);
        }
        admitted.map(|connection| (peer, connection))
    }

    fn report(&self, error: &GateError, point: &ConnectedPoint) {
        let address = point.get_remote_address();
        match error {
            GateError::Refused { node, verdict } => match verdict {
                // The receiver of the event reports it to the user, once.
                Verdict::RefusedUs(reason) => {
                    tracing::debug!(%address, "refused by the other side: {reason}");
                    let (by, reason) = (*node, reason.clone());
                    let at = identity::membership_address(address);
                    self.trust.report(TrustEvent::Refused { by, at, reason });
                    return;
                }
                Verdict::WasRemoved => self.trust.report(TrustEvent::Removed),
                Verdict::Refused(
                    refusal
                    @ Refusal::Chain(ChainError::Expired { .. } | ChainError::NotYet { .. }),
                ) => {
                    self.counters.outsiders_refused.add_one();
                    let (node, reason) = (*node, refusal.to_string());
                    self.trust.report(TrustEvent::OutOfDate { node, reason });
                }
                Verdict::Refused(_) | Verdict::Foreign | Verdict::Malformed(_) => {
                    self.counters.outsiders_refused.add_one();
                }
            },
            GateError::KeyType(_) => self.counters.outsiders_refused.add_one(),
            GateError::TimedOut(_) | GateError::Visited(_) | GateError::Io { .. } => {
                tracing::debug!(%address, "{error}");
                return;
            }
        }
        let mut warnings = self.warnings.lock().unwrap_or_else(|e| e.into_inner());
        if warnings.may_warn(Instant::now()) {
            tracing::warn!(%address, "connection refused: {error}");
        } else {
            tracing::debug!(%address, "connection refused: {error}");
        }
    }

    async fn exchange(
        &self,
        peer: PeerId,
        mut connection: StreamMuxerBox,
        point: &ConnectedPoint,
    ) -> Result<StreamMuxerBox, GateError> {
        let dialer = point.is_dialer();
        let node = identity::node_id(&peer).ok_or(GateError::KeyType(peer))?;
        let exchange = async {
            let mut stream = future::poll_fn(|cx| {
                if dialer {
                    connection.poll_outbound_unpin(cx)
                } else {
                    connection.poll_inbound_unpin(cx)
                }
            })
            .await
            .map_err(|source| GateError::Io { node, source })?;
            let spoken = {
                let speak = std::pin::pin!(self.speak(node, &mut stream, point));
                match future::select(speak, drive(&mut connection)).await {
                    Either::Left((spoken, _)) => spoken,
                    Either::Right((source, _)) => Err(GateError::Io { node, source }),
                }
            };
            if spoken.is_err() && !dialer {
                // The refusal must arrive before the connection is dropped; the dialer drops it on
                // reading that.
                let read = &mut [0];
                future::select(stream.read(read), drive(&mut connection)).await;
            }
            spoken
        };
        match tokio::time::timeout(DEADLINE, exchange).await {
            Ok(spoken) => spoken.map(|()| connection),
            Err(_elapsed) => Err(GateError::TimedOut(node)),
        }
    }

    async fn speak<S>(
        &self,
        node: NodeId,
        stream: &mut S,
        point: &ConnectedPoint,
    ) -> Result<(), GateError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let broke = |source| GateError::Io { node, source };
        if point.is_dialer() {
            let hello = self.trust.lock().hello(&public(&node));
            write(stream, &hello).await.map_err(broke)?;
            let answer = read(stream).await.map_err(broke)?;
            self.judge(node, answer.as_deref())?;
        } else {
            let hello = read(stream).await.map_err(broke)?;
            let hello = hello.unwrap_or_default();
            if let Some(message) = hello.strip_prefix(lan::MAGIC) {
                let from = identity::socket_address(point.get_remote_address());
                let from = from.and_then(|(from, is_tcp)| is_tcp.then(|| from.ip().to_canonical()));
                let answer = self.lan.answer(node, from, message).await;
                write(stream, &answer.unwrap_or_default())
                    .await
                    .map_err(broke)?;
                return Err(GateError::Visited(node));
            }
            let heard = self
                .trust
                .lock()
                .hear(&hello, &public(&node), wall_seconds());
            write(stream, &heard.answer).await.map_err(broke)?;
            let used = heard
                .verdict
                .map_err(|verdict| GateError::Refused { node, verdict })?;
            if let Some(redeemed) = used {
                self.trust.report(TrustEvent::Admitted { node, redeemed });
            }
        }
        stream.close().await.map_err(broke)
    }

    /// Acts on the listener's answer. A welcome takes effect at once, so that the next connection is made as a member.
    /// If this node crashes before the welcome is on disk, the ticket admits the same node again.
    fn judge(&self, node: NodeId, answer: Option<&[u8]>) -> Result<(), GateError> {
        let answer = answer.unwrap_or_default();
        let now = wall_seconds();
        let judged = self.trust.lock().judge(answer, &public(&node), now);
        match judged.map_err(|verdict| GateError::Refused { node, verdict })? {
            Answered::Accepted => {}
            Answered::NewKeyring(keyring) => self.trust.report(TrustEvent::NewKeyring(keyring)),
            Answered::Welcomed(welcome) => {
                self.trust.update(|gatekeeper| {
                    gatekeeper.set_admission(dunlin_trust::Admission::Member {
                        root: welcome.root,
                        chain: welcome.node.clone(),
                        keyring: welcome.keyring.clone(),
                    });
                });
                self.trust.report(TrustEvent::Welcomed(welcome));
            }
        }
        Ok(())
    }
}

pub(super) async fn write<S: AsyncWrite + Unpin>(stream: &mut S, message: &[u8]) -> io::Result<()> {
    let len = u32::try_from(message.len()).unwrap_or(u32::MAX);
    stream.write_all(&len.to_be_bytes()).await?;
    stream.write_all(message).await?;
    stream.flush().await
}

/// Reads a message. Returns `None`, without reading the body, if it is too long.
pub(super) async fn read<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Option<Vec<u8>>> {
    let mut len = [0; 4];
    stream.read_exact(&mut len).await?;
    let len = usize::try_from(u32::from_be_bytes(len)).unwrap_or(usize::MAX);
    if len > MAX_GATE_MESSAGE {
        return Ok(None);
    }
    let mut message = vec![0; len];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

/// Polls a connection until it breaks. yamux moves data only while the whole connection is polled; QUIC does so by
/// itself.
pub(super) fn drive(connection: &mut StreamMuxerBox) -> impl Future<Output = io::Error> + Unpin {
    future::poll_fn(|cx| {
        loop {
            match connection.poll_unpin(cx) {
                Poll::Ready(Ok(_address_change)) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Pending => return Poll::Pending,
            }
        }
    })
}
