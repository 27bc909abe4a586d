//! A stream to a replica, on this node or over the node link, with TLS if the service needs it.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::proxy::node_link::{Link, RecvStream, SendStream};
use crate::proxy::{Path, Wire, was_reset};

#[derive(Debug)]
pub(super) enum Stream {
    Tcp(TcpStream),
    /// Holds the link to keep it open while the stream is in use.
    NodeLink(SendStream, RecvStream, #[allow(dead_code)] Arc<Link>),
    Tls(Box<TlsStream<Stream>>),
}

impl TryFrom<Path> for Stream {
    type Error = io::Error;

    fn try_from(path: Path) -> io::Result<Self> {
        match path {
            Path::Tcp(stream) => Ok(Self::Tcp(stream)),
            Path::NodeLink(link, Wire::NodeLink(send, recv)) => {
                Ok(Self::NodeLink(send, recv, link))
            }
            Path::NodeLink(_, Wire::Tcp(_)) | Path::Direct(..) | Path::Udp(_) => {
                Err(io::ErrorKind::Unsupported.into())
            }
        }
    }
}

impl Stream {
    pub(super) async fn secured(self, tls: &Arc<ClientConfig>, to: IpAddr) -> io::Result<Self> {
        let connector = TlsConnector::from(Arc::clone(tls));
        let stream = connector.connect(ServerName::from(to), self).await?;
        Ok(Self::Tls(Box::new(stream)))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::NodeLink(send, recv, _) => {
                let before = buffer.filled().len();
                ready!(AsyncRead::poll_read(Pin::new(recv), cx, buffer))?;
                match buffer.filled().len() == before && was_reset(send, cx) {
                    true => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                    false => Poll::Ready(Ok(())),
                }
            }
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::NodeLink(send, _, _) => AsyncWrite::poll_write(Pin::new(send), cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::NodeLink(send, _, _) => {
                AsyncWrite::poll_write_vectored(Pin::new(send), cx, slices)
            }
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Tcp(_) | Self::Tls(_))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::NodeLink(send, _, _) => AsyncWrite::poll_flush(Pin::new(send), cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::NodeLink(send, _, _) => AsyncWrite::poll_shutdown(Pin::new(send), cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
