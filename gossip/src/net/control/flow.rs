//! Puts the streams of a QUIC connection under the flow control of [`dunlin_flow`]. Over TCP, yamux has its own.
//!
//! libp2p hides the numbers of streams. QUIC delivers streams in the order in which they were opened, so both nodes
//! count them. Each node's first stream carries its reports, and begins with [`REPORTS`]. A peer without this flow
//! control takes that for a failed negotiation, and drops the stream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dunlin_flow::{Credit, Inflow, Ledger, Source};
use futures::future::BoxFuture;
use futures::io::{ReadHalf, WriteHalf};
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, FutureExt as _};
use libp2p::core::ConnectedPoint;
use libp2p::core::muxing::{
    StreamMuxer, StreamMuxerBox, StreamMuxerEvent, StreamMuxerExt as _, SubstreamBox,
};
use libp2p::multiaddr::Protocol;
use tokio::io::ReadBuf;
use tokio::runtime::Handle;
use tokio_util::compat::{FuturesAsyncReadCompatExt as _, FuturesAsyncWriteCompatExt as _};
use tokio_util::task::AbortOnDropHandle;

/// No negotiation of libp2p begins with this byte.
const REPORTS: u8 = 0;

/// Unread bytes of one connection, near which the windows of its streams shrink.
const BUDGET: usize = 32 << 20;

/// Bytes that are taken from quinn at a time.
const PIECE: usize = 16 << 10;

/// Both nodes must call it when they have used the same streams, which is after the gate.
pub(super) fn control(connection: StreamMuxerBox, point: &ConnectedPoint) -> StreamMuxerBox {
    let mut parts = point.get_remote_address().iter();
    if !parts.any(|part| part == Protocol::QuicV1) {
        return connection;
    }
    StreamMuxerBox::new(Muxer {
        connection,
        ledger: Ledger::new(Handle::current(), BUDGET),
        next_opened: u64::from(point.is_dialer()),
        next_accepted: u64::from(point.is_listener()),
        first: None,
        sending: None,
        following: None,
    })
}

struct Muxer {
    connection: StreamMuxerBox,
    ledger: Arc<Ledger>,
    /// The dialer's streams have odd numbers, and the listener's have even ones.
    next_opened: u64,
    next_accepted: u64,
    /// The peer's first stream, until its first byte has come.
    first: Option<BoxFuture<'static, Accepted>>,
    sending: Option<AbortOnDropHandle<()>>,
    following: Option<AbortOnDropHandle<()>>,
}

struct Accepted {
    number: u64,
    stream: SubstreamBox,
    /// A byte that has been read already.
    head: Option<u8>,
}

impl Muxer {
    fn poll_reporting(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.sending.is_none() {
            let mut stream = ready!(self.connection.poll_outbound_unpin(cx))?;
            count(&mut self.next_opened);
            let ledger = Arc::clone(&self.ledger);
            self.sending = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if stream.write_all(&[REPORTS]).await.is_ok() {
                    ledger.send_reports(stream.compat_write()).await;
                }
            })));
        }
        Poll::Ready(Ok(()))
    }

    fn follow(&mut self, stream: SubstreamBox) {
        let ledger = Arc::clone(&self.ledger);
        let following = async move { ledger.follow_reports(stream.compat()).await };
        self.following = Some(AbortOnDropHandle::new(tokio::spawn(following)));
    }

    fn substream(&self, number: u64, stream: SubstreamBox, head: Option<u8>) -> Substream {
        let (half, writer) = stream.split();
        let (credit, reader) = self.ledger.open(number, QuicSource { head, half });
        Substream {
            reader,
            writer,
            credit,
        }
    }
}

/// Returns the number of a new stream.
fn count(next: &mut u64) -> u64 {
    std::mem::replace(next, *next + 2)
}

async fn read_head(number: u64, mut stream: SubstreamBox) -> Accepted {
    let mut head = [0];
    let read = stream.read_exact(&mut head).await;
    Accepted {
        number,
        stream,
        head: read.is_ok().then_some(head[0]),
    }
}

impl StreamMuxer for Muxer {
    type Substream = Substream;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        loop {
            if let Some(first) = &mut self.first
                && let Poll::Ready(first) = first.poll_unpin(cx)
            {
                self.first = None;
                if first.head != Some(REPORTS) {
                    return Poll::Ready(Ok(self.substream(first.number, first.stream, first.head)));
                }
                self.follow(first.stream);
            }
            let stream = ready!(self.connection.poll_inbound_unpin(cx))?;
            match count(&mut self.next_accepted) {
                number @ (0 | 1) => self.first = Some(read_head(number, stream).boxed()),
                number => return Poll::Ready(Ok(self.substream(number, stream, None))),
            }
        }
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Substream>> {
        ready!(self.poll_reporting(cx))?;
        let stream = ready!(self.connection.poll_outbound_unpin(cx))?;
        let number = count(&mut self.next_opened);
        Poll::Ready(Ok(self.substream(number, stream, None)))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        ready!(self.poll_reporting(cx))?;
        self.connection.poll_unpin(cx)
    }
}

struct QuicSource {
    head: Option<u8>,
    half: ReadHalf<SubstreamBox>,
}

impl Source for QuicSource {
    fn poll_pieces(
        &mut self,
        cx: &mut Context<'_>,
        mut take: impl FnMut(Bytes),
    ) -> Poll<io::Result<bool>> {
        if let Some(head) = self.head.take() {
            take(vec![head].into());
            return Poll::Ready(Ok(true));
        }
        let mut buffer = [0; PIECE];
        let count = ready!(Pin::new(&mut self.half).poll_read(cx, &mut buffer))?;
        if count > 0 {
            take(Bytes::copy_from_slice(&buffer[..count]));
        }
        Poll::Ready(Ok(count > 0))
    }
}

struct Substream {
    reader: Inflow<QuicSource>,
    writer: WriteHalf<SubstreamBox>,
    credit: Credit,
}

impl AsyncRead for Substream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(buffer);
        let reader = Pin::new(&mut self.reader);
        ready!(tokio::io::AsyncRead::poll_read(reader, cx, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl AsyncWrite for Substream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let room = ready!(self.credit.poll_room(cx));
        let part = &bytes[..room.min(bytes.len())];
        let count = ready!(Pin::new(&mut self.writer).poll_write(cx, part))?;
        self.credit.spend(count);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_close(cx)
    }
}
