//! One request on one connection: plain over a Unix socket, with TLS over TCP.

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{IpAddr, Ipv4Addr, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::{Client, ClientError, Host, Lines};
use crate::tls::Presented;
use crate::{ErrorBody, ErrorCode};

/// Maximum response size in bytes. A list of 100,000 replicas takes about 60 MB. The limit protects this process from a
/// server that is not a Dunlin daemon.
const MAX_ANSWER: usize = 128 << 20;

pub(super) type Content = UnsyncBoxBody<Bytes, std::convert::Infallible>;

/// The task that drives a connection's I/O. It is aborted on drop.
#[derive(Debug)]
pub(super) struct Driver(JoinHandle<()>);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) async fn call(
    client: &Client,
    method: &str,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<Bytes, ClientError> {
    let link = Link::open(client).await?;
    link.call(method, path, body).await
}

/// Posts a body that is not JSON.
pub(super) async fn upload(
    client: &Client,
    path: &str,
    kind: &str,
    body: Vec<u8>,
) -> Result<Bytes, ClientError> {
    let link = Link::open(client).await?;
    let body = Full::new(Bytes::from(body)).boxed_unsync();
    let sent = link.send_content("POST", path, Some(kind), body);
    let (response, _driver) = sent.await?;
    answer(&client.host, response).await
}

/// A connection, used for a single request or for several in sequence.
#[derive(Debug)]
pub(super) struct Link {
    host: Host,
    sender: http1::SendRequest<Content>,
    driver: Driver,
    /// The server's verified identity; `None` on a Unix socket.
    pub(super) server: Option<Presented>,
}

impl Link {
    /// Connects, and over TCP checks that the node belongs to the expected cluster.
    pub(super) async fn open(client: &Client) -> Result<Self, ClientError> {
        let host = &client.host;
        match host {
            #[cfg(windows)]
            Host::Unix(_) => Err(ClientError::NotRunning { host: host.clone() }),
            #[cfg(unix)]
            Host::Unix(socket) => {
                let stream = tokio::net::UnixStream::connect(socket).await;
                let stream = stream.map_err(|source| ClientError::from_connect(host, source))?;
                Self::begin(host, stream, None).await
            }
            Host::Tcp(authority) => {
                let credentials = client.credentials.as_ref();
                let credentials =
                    credentials.ok_or_else(|| ClientError::NoCredentials { host: host.clone() })?;
                let stream = TcpStream::connect(authority).await;
                let stream = stream.map_err(|source| ClientError::from_connect(host, source))?;
                // No host name is sent or checked: the certificate identifies the server.
                let name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0])));
                let stream = credentials.connector().connect(name, stream).await;
                let stream = stream.map_err(|error| ClientError::from_tls(host, error))?;
                let (_, session) = stream.get_ref();
                let shown = session.peer_certificates().and_then(<[_]>::first);
                let server = shown.and_then(|der| Presented::read(der).ok());
                Self::begin(host, stream, server).await
            }
        }
    }

    async fn begin<S>(
        host: &Host,
        stream: S,
        server: Option<Presented>,
    ) -> Result<Self, ClientError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| ClientError::broken(host, error))?;
        let driver = Driver(tokio::spawn(async move {
            // A connection error surfaces in the request or the response body.
            let _ = connection.await;
        }));
        Ok(Self {
            host: host.clone(),
            sender,
            driver,
            server,
        })
    }

    pub(super) async fn call(
        self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Bytes, ClientError> {
        let host = self.host.clone();
        let (response, _driver) = self.send(method, path, body).await?;
        answer(&host, response).await
    }
}

async fn answer(host: &Host, response: Response<Incoming>) -> Result<Bytes, ClientError> {
    let success = response.status().is_success();
    let status = response.status();
    let bytes = collect(host, response.into_body()).await?;
    if success {
        Ok(bytes)
    } else {
        Err(refusal(host, status, &bytes))
    }
}

/// Sends a GET request and returns the response as a stream of JSON lines.
pub(super) async fn open<T>(client: &Client, path: &str) -> Result<Lines<T>, ClientError> {
    let host = &client.host;
    let link = Link::open(client).await?;
    let (response, driver) = link.send("GET", path, None).await?;
    let status = response.status();
    if status.is_success() {
        return Ok(Lines::new(host.clone(), response.into_body(), driver));
    }
    let bytes = collect(host, response.into_body()).await?;
    Err(refusal(host, status, &bytes))
}

/// Sends a POST request that keeps streaming its body while the response arrives. An error status becomes an `Err`.
pub(super) async fn converse(
    client: &Client,
    path: &str,
    kind: &str,
    body: Content,
) -> Result<(Response<Incoming>, Driver), ClientError> {
    let link = Link::open(client).await?;
    let (response, driver) = link.send_content("POST", path, Some(kind), body).await?;
    let status = response.status();
    if status.is_success() {
        return Ok((response, driver));
    }
    let bytes = collect(&client.host, response.into_body()).await?;
    Err(refusal(&client.host, status, &bytes))
}

impl Link {
    /// Whether another request can follow the last one.
    pub(super) async fn is_ready(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request and keeps the connection open for more.
    pub(super) async fn request(
        &mut self,
        request: Request<Content>,
    ) -> Result<Response<Incoming>, ClientError> {
        let response = self.sender.send_request(request).await;
        response.map_err(|error| ClientError::broken(&self.host, error))
    }

    async fn send(
        self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<(Response<Incoming>, Driver), ClientError> {
        let kind = body.is_some().then_some("application/json");
        let body = Full::new(Bytes::from(body.unwrap_or_default()));
        self.send_content(method, path, kind, body.boxed_unsync())
            .await
    }

    async fn send_content(
        mut self,
        method: &str,
        path: &str,
        kind: Option<&str>,
        body: Content,
    ) -> Result<(Response<Incoming>, Driver), ClientError> {
        let host = &self.host;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "dunlin")
            .header("user-agent", concat!("dunlin/", env!("CARGO_PKG_VERSION")));
        if let Some(kind) = kind {
            request = request.header("content-type", kind);
        }
        let request = request.body(body).map_err(|error| ClientError::Garbled {
            host: host.clone(),
            detail: format!("the path {path} cannot be asked for: {error}"),
        })?;
        let response = self.sender.send_request(request).await;
        let response = response.map_err(|error| ClientError::broken(host, error))?;
        Ok((response, self.driver))
    }
}

async fn collect(host: &Host, body: Incoming) -> Result<Bytes, ClientError> {
    match Limited::new(body, MAX_ANSWER).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(source) if source.is::<LengthLimitError>() => Err(ClientError::Garbled {
            host: host.clone(),
            detail: format!("it is larger than {MAX_ANSWER} bytes"),
        }),
        Err(source) => Err(ClientError::Broken {
            host: host.clone(),
            source,
        }),
    }
}

/// Parses an error body. Any other body, such as a proxy's error page, becomes an internal error that includes the
/// status.
fn refusal(host: &Host, status: hyper::StatusCode, bytes: &[u8]) -> ClientError {
    let body = serde_json::from_slice(bytes).unwrap_or_else(|_not_ours| {
        let text: String = String::from_utf8_lossy(bytes).chars().take(200).collect();
        let message = format!("{host} answered {status}: {}", text.trim());
        ErrorBody::new(ErrorCode::Internal, message)
    });
    ClientError::Answered(body)
}
