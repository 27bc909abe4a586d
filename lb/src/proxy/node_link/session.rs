//! The two ends of a UDP session between nodes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::link::{Inbox, Link};
use super::stream::{RecvStream, SendStream};

pub(crate) struct FarSink {
    link: Arc<Link>,
    session: u64,
    stream: SendStream,
}

/// Receives datagrams that are too large for a QUIC packet.
pub(crate) struct FarStream(RecvStream);

/// Creates a session on this stream: a sink for its datagrams, and receivers for small and for large ones.
pub(crate) fn far(
    link: Arc<Link>,
    send: SendStream,
    recv: RecvStream,
) -> (FarSink, Inbox, FarStream) {
    let session = send.number();
    let inbox = link.listen(session);
    let sink = FarSink {
        link,
        session,
        stream: send,
    };
    (sink, inbox, FarStream(recv))
}

impl FarSink {
    pub(crate) async fn send(&mut self, payload: &[u8]) -> io::Result<()> {
        if self.link.send(self.session, payload) {
            return Ok(());
        }
        let Ok(length) = u16::try_from(payload.len()) else {
            return Ok(());
        };
        self.stream.write_all(&length.to_be_bytes()).await?;
        self.stream.write_all(payload).await?;
        Ok(())
    }

    pub(super) async fn answer(&mut self, answer: u8) -> io::Result<()> {
        self.stream.write_all(&[answer]).await
    }
}

impl FarStream {
    /// Returns `None` when the session has ended.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let length = match self.0.read_u16().await {
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut payload = vec![0; usize::from(length)];
        self.0.read_exact(&mut payload).await?;
        Ok(Some(Bytes::from(payload)))
    }
}
