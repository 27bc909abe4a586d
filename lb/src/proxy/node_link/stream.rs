//! The halves of a stream between nodes, under the flow control of [`dunlin_flow`].

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use dunlin_flow::{Credit, Inflow, Ledger, Source};
use quinn::{ClosedStream, Connection, StoppedError, VarInt, WriteError};
use tokio::io::AsyncWrite;

/// Most pieces, one for each packet, that are taken from quinn under one lock.
const PIECES: usize = 16;

pub(crate) type RecvStream = Inflow<QuicSource>;

pub(crate) struct QuicSource(quinn::RecvStream);

#[derive(Debug)]
pub(crate) struct SendStream {
    stream: quinn::SendStream,
    credit: Credit,
}

pub(super) fn open(
    ledger: &Arc<Ledger>,
    stream: quinn::SendStream,
    recv: quinn::RecvStream,
) -> (SendStream, RecvStream) {
    let (credit, recv) = ledger.open(stream.id().into(), QuicSource(recv));
    (SendStream { stream, credit }, recv)
}

/// Exchanges reports on one unidirectional stream each way, until the connection ends. A peer without this flow
/// control allows no such stream, and opens none.
pub(super) async fn exchange_reports(connection: Connection, ledger: Arc<Ledger>) {
    let send = async {
        if let Ok(stream) = connection.open_uni().await {
            // The peer's writers wait for the reports, so they go before this node's data.
            let _closed = stream.set_priority(1);
            ledger.send_reports(stream).await;
        }
    };
    let follow = async {
        if let Ok(stream) = connection.accept_uni().await {
            ledger.follow_reports(stream).await;
        }
    };
    tokio::select! {
        () = send => {}
        () = follow => {}
    }
}

/// Tells the peer to stop writing. Returns `false` if the stream has ended already.
pub(crate) fn stop(recv: &mut RecvStream, code: VarInt) -> bool {
    recv.with_source(|source| source.0.stop(code)) == Some(Ok(()))
}

impl Source for QuicSource {
    fn poll_pieces(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnMut(Bytes),
    ) -> Poll<io::Result<bool>> {
        let mut pieces = [const { Bytes::new() }; PIECES];
        let count = ready!(pin!(self.0.read_chunks(&mut pieces)).poll(cx))?;
        pieces.into_iter().take(count.unwrap_or(0)).for_each(take);
        Poll::Ready(Ok(count.is_some()))
    }
}

impl SendStream {
    pub(crate) fn number(&self) -> u64 {
        self.stream.id().into()
    }

    /// Writes all of `bytes` without a copy. An `async fn` would add its state to every connection of the proxy.
    pub(crate) fn write_chunk(
        &mut self,
        mut bytes: Bytes,
    ) -> impl Future<Output = Result<(), WriteError>> {
        poll_fn(move |cx| {
            while !bytes.is_empty() {
                let room = ready!(self.credit.poll_room(cx));
                let count = if room >= bytes.len() {
                    ready!(self.poll_write_some(cx, &mut bytes))?
                } else {
                    let count = ready!(self.poll_write_some(cx, &mut bytes.slice(..room)))?;
                    bytes.advance(count);
                    count
                };
                self.credit.spend(count);
            }
            Poll::Ready(Ok(()))
        })
    }

    /// Takes bytes from the start of `bytes`, and returns how many.
    fn poll_write_some(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<usize, WriteError>> {
        let write = pin!(self.stream.write_chunks(std::slice::from_mut(bytes)));
        write.poll(cx).map_ok(|written| written.bytes)
    }

    pub(crate) fn finish(&mut self) -> Result<(), ClosedStream> {
        self.stream.finish()
    }

    pub(crate) fn reset(&mut self, code: VarInt) -> Result<(), ClosedStream> {
        self.stream.reset(code)
    }

    pub(crate) fn stopped(
        &self,
    ) -> impl Future<Output = Result<Option<VarInt>, StoppedError>> + use<> {
        self.stream.stopped()
    }
}

impl AsyncWrite for SendStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let room = ready!(self.credit.poll_room(cx));
        let part = &bytes[..room.min(bytes.len())];
        let count = ready!(Pin::new(&mut self.stream).poll_write(cx, part))?;
        self.credit.spend(count);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
