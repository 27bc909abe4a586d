//! Gives libp2p the streams of a QUIC connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use quinn::{Connection, ConnectionError, RecvStream, SendStream};
use tokio::io::Join;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};

type Streams = BoxStream<'static, Result<(SendStream, RecvStream), ConnectionError>>;
type Substream = Compat<Join<RecvStream, SendStream>>;

pub(super) struct Muxer {
    connection: Connection,
    accepted: Streams,
    opened: Streams,
}

impl Muxer {
    pub(super) fn new(connection: Connection) -> Self {
        let accepted = unfold(connection.clone(), async |on| {
            let stream = on.accept_bi().await;
            Some((stream, on))
        });
        let opened = unfold(connection.clone(), async |on| {
            let stream = on.open_bi().await;
            Some((stream, on))
        });
        Self {
            connection,
            accepted: accepted.boxed(),
            opened: opened.boxed(),
        }
    }
}

fn next(streams: &mut Streams, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
    streams.poll_next_unpin(cx).map(|stream| {
        let (send, recv) = stream.ok_or(io::ErrorKind::NotConnected)??;
        Ok(tokio::io::join(recv, send).compat())
    })
}

impl StreamMuxer for Muxer {
    type Substream = Substream;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        next(&mut self.accepted, cx)
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Substream>> {
        next(&mut self.opened, cx)
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.close(0_u32.into(), b"");
        Poll::Ready(Ok(()))
    }

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        Poll::Pending
    }
}
