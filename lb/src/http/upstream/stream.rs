//! A stream to a replica, on this node or over the node link, with TLS if the service needs it.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::proxy::node_link::Link;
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
            Path::NodeLink(_, Wire::Tcp(_)) | Path::Udp(_) => {
                Err(io::ErrorKind::Unsupported.into())
            }
        }
    }
}

/// Accepts every certificate. Traffic to a replica stays on this host or uses the encrypted node link, so its
/// certificate, usually self-signed by its image, would prove nothing more.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end: &CertificateDer<'_>,
        _between: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// TLS to replicas, for one protocol.
pub(super) fn tls(protocol: &[u8]) -> Option<Arc<ClientConfig>> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let any = Arc::new(AnyCertificate(Arc::clone(&provider)));
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().ok()?;
    let config = config.dangerous().with_custom_certificate_verifier(any);
    let mut config = config.with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Some(Arc::new(config))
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
