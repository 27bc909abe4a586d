//! A minimal HTTPS client, and the root certificates that this host trusts.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dunlin_api::tls::provider;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::BodyStream;
use hyper::body::Body;
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Paths of the system's CA bundle on Debian, Fedora, openSUSE and Alpine.
const BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A TLS client configuration that trusts the certificates in `root`, or else the system's.
pub fn client_config(root: Option<&Path>) -> Result<ClientConfig, String> {
    let path = match root {
        Some(root) => root.to_owned(),
        None => {
            let mut known = BUNDLES.iter().map(PathBuf::from);
            let found = known.find(|path| path.exists());
            found.ok_or("this host trusts no authorities: install the package ca-certificates")?
        }
    };
    let shown = path.display();
    let certificates = CertificateDer::pem_file_iter(&path);
    let certificates = certificates.map_err(|error| format!("cannot read {shown}: {error}"))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.filter_map(Result::ok));
    if roots.is_empty() {
        return Err(format!("{shown} has no certificate"));
    }
    let config = ClientConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions();
    let config = config.map_err(|error| error.to_string())?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

pub type Fault = Box<dyn Error + Send + Sync>;

trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// A body that is read as it comes.
pub type Pieces = BoxStream<'static, Result<Bytes, Fault>>;

/// Sends a request over a new connection to the server in its URI, and reads up to `limit` bytes of the response.
pub async fn ask<B>(
    config: Arc<ClientConfig>,
    request: Request<B>,
    limit: usize,
) -> Result<Response<Bytes>, Fault>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Fault>,
{
    let (parts, pieces) = open(config, request).await?.into_parts();
    Ok(Response::from_parts(parts, whole(pieces, limit).await?))
}

pub async fn whole(mut pieces: Pieces, limit: usize) -> Result<Bytes, Fault> {
    let mut whole = BytesMut::new();
    while let Some(piece) = pieces.next().await {
        whole.extend_from_slice(&piece?);
        if whole.len() > limit {
            return Err("the answer is too long".into());
        }
    }
    Ok(whole.freeze())
}

/// Like [`ask`], but the caller streams the body.
pub async fn open<B>(
    config: Arc<ClientConfig>,
    mut request: Request<B>,
) -> Result<Response<Pieces>, Fault>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Fault>,
{
    let uri = request.uri().clone();
    let authority = uri.authority().ok_or("this URL names no host")?;
    let host = authority.host();
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let is_secure = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let stream = TcpStream::connect((host.as_str(), port)).await?;
    let stream: Box<dyn Connection> = match is_secure {
        true => {
            let name = ServerName::try_from(host)?;
            Box::new(TlsConnector::from(config).connect(name, stream).await?)
        }
        false => Box::new(stream),
    };
    let authority = HeaderValue::try_from(authority.as_str())?;
    request.headers_mut().insert(HOST, authority);
    let path = uri.path_and_query().cloned();
    *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut connection = Box::pin(connection);
    let mut asked = Box::pin(async move { sender.send_request(request).await });
    let answer = tokio::select! {
        answer = &mut asked => answer?,
        ended = &mut connection => match ended {
            Ok(()) => asked.await?,
            Err(error) => return Err(error.into()),
        },
    };
    // Reading the body drives the connection, which so needs no task of its own.
    let driven = stream::once(connection).filter_map(async |_ended| None);
    let pieces = |body| {
        let frames = BodyStream::new(body).map(|frame| match frame {
            Ok(frame) => frame.into_data().ok().map(Ok),
            Err(error) => Some(Err(Fault::from(error))),
        });
        stream::select(frames.filter_map(std::future::ready), driven).boxed()
    };
    Ok(answer.map(pieces))
}
