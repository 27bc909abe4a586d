//! Sends requests to services outside the cluster. Requests are rare, so each uses a new connection.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_api::Url;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::https;

/// Maximum bytes read of a response, to report why a request was refused.
const MAX_ANSWER: usize = 4_096;

/// Maximum characters of the response that are shown to users.
const SHOWN: usize = 200;

/// Why a delivery failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undelivered {
    pub reason: String,
    /// Whether a retry is pointless.
    pub permanent: bool,
}

impl Undelivered {
    pub fn transient(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            permanent: false,
        }
    }

    pub fn permanent(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            permanent: true,
        }
    }
}

/// A connection, with or without TLS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Posts JSON to a path on a server, with additional headers.
pub async fn json(
    url: &Url,
    path: &str,
    headers: &[(&str, String)],
    body: &Value,
) -> Result<(), Undelivered> {
    let default = if url.scheme == "https" { 443 } else { 80 };
    let (host, port) = host_and_port(&url.host, default)?;
    let stream = connect(&host, port).await?;
    let stream: Box<dyn Connection> = match url.scheme.as_str() {
        "https" => Box::new(secure(&host, stream).await?),
        _ => Box::new(stream),
    };
    let mut request = Request::post(path)
        .header(HOST, &url.host)
        .header(USER_AGENT, "dunlin")
        .header(CONTENT_TYPE, "application/json");
    if let Some((user, password)) = url.login() {
        let login = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
        request = request.header(AUTHORIZATION, format!("Basic {login}"));
    }
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request.body(Full::new(Bytes::from(body.to_string())));
    let request = request.map_err(|error| Undelivered::permanent(error.to_string()))?;
    exchange(&host, stream, request).await
}

async fn exchange(
    host: &str,
    stream: Box<dyn Connection>,
    request: Request<Full<Bytes>>,
) -> Result<(), Undelivered> {
    let lost = |error: hyper::Error| Undelivered::transient(format!("{host}: {error}"));
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(lost)?;
    let asked = async {
        let response = sender.send_request(request).await.map_err(lost)?;
        let status = response.status();
        // The body is only used as the reason for a refusal. A longer body is ignored.
        let answer = Limited::new(response.into_body(), MAX_ANSWER)
            .collect()
            .await;
        let answer = answer.map(|answer| answer.to_bytes()).unwrap_or_default();
        judge(host, status, &answer)
    };
    let mut connection = std::pin::pin!(connection);
    let mut asked = std::pin::pin!(asked);
    tokio::select! {
        done = &mut asked => done,
        ended = &mut connection => match ended {
            Ok(()) => asked.await,
            Err(error) => Err(lost(error)),
        },
    }
}

fn judge(host: &str, status: StatusCode, answer: &[u8]) -> Result<(), Undelivered> {
    if status.is_success() {
        return Ok(());
    }
    let answer = String::from_utf8_lossy(answer);
    let words: String = answer
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(SHOWN)
        .collect();
    let reason = format!("{host} answers {status}: {}", words.trim());
    let reason = reason.trim_end_matches([' ', ':']);
    let may_pass = status.is_server_error()
        || matches!(
            status,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS
        );
    Err(match may_pass {
        true => Undelivered::transient(reason),
        false => Undelivered::permanent(reason),
    })
}

pub async fn connect(host: &str, port: u16) -> Result<TcpStream, Undelivered> {
    let connected = TcpStream::connect((host, port)).await;
    connected
        .map_err(|error| Undelivered::transient(format!("cannot reach {host}:{port}: {error}")))
}

pub async fn secure<S: Connection>(
    host: &str,
    stream: S,
) -> Result<tokio_rustls::client::TlsStream<S>, Undelivered> {
    let config = tokio::task::spawn_blocking(|| https::client_config(None)).await;
    let config = config.map_err(|error| Undelivered::transient(error.to_string()))?;
    let config = config.map_err(Undelivered::permanent)?;
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|error| Undelivered::permanent(format!("{host}: {error}")))?;
    let secured = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await;
    secured.map_err(|error| Undelivered::transient(format!("{host}: {error}")))
}

pub fn host_and_port(host: &str, default: u16) -> Result<(String, u16), Undelivered> {
    let bare = |host: &str| {
        host.trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned()
    };
    match host.rsplit_once(':') {
        // The colons of an IPv6 address are inside its brackets.
        Some((name, port)) if !port.ends_with(']') => {
            let port = port.parse::<u16>();
            let port =
                port.map_err(|_not| Undelivered::permanent(format!("{host} has no port")))?;
            Ok((bare(name), port))
        }
        _ => Ok((bare(host), default)),
    }
}
