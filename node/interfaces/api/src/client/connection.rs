//! One request on one connection: plain over a Unix socket, with TLS over TCP.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::{Client, ClientError, Host, Lines, dial, ssh};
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
    let mut link = Link::open(client).await?;
    let answer = link.call(method, path, body).await;
    if let Host::Ssh { .. } = client.host {
        client.idle.0.lock().await.push((Instant::now(), link));
    }
    answer
}

/// Connections over ssh between two calls. A deploy makes dozens of calls, and a login for each would take seconds.
#[derive(Debug, Default)]
pub(super) struct Idle(Mutex<Vec<(Instant, Link)>>);

impl Idle {
    /// Half of the time after which a node closes an idle connection.
    const FRESH: Duration = Duration::from_secs(5);

    async fn take(&self) -> Option<Link> {
        let (since, mut link) = self.0.lock().await.pop()?;
        (since.elapsed() < Self::FRESH && link.is_ready().await).then_some(link)
    }
}

/// Posts a body that is not JSON.
pub(super) async fn upload(
    client: &Client,
    path: &str,
    kind: &str,
    body: Vec<u8>,
) -> Result<Bytes, ClientError> {
    let mut link = Link::open(client).await?;
    let body = Full::new(Bytes::from(body)).boxed_unsync();
    let sent = link.send_content("POST", path, Some(kind), body);
    let response = sent.await?;
    answer(&client.host, response).await
}

/// A connection, used for a single request or for several in sequence.
#[derive(Debug)]
pub(super) struct Link {
    host: Host,
    sender: http1::SendRequest<Content>,
    driver: Driver,
    bearer: Option<HeaderValue>,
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
            Host::Ssh {
                destination,
                socket,
            } => {
                if let Some(link) = client.idle.take().await {
                    return Ok(link);
                }
                let stream = ssh::connect(destination, socket).await;
                let stream = stream.map_err(|source| ClientError::from_connect(host, source))?;
                Self::begin(host, stream, None).await
            }
            Host::Https(authority) => {
                let bearer = client.credentials()?.bearer();
                let link = Self::begin(host, dial::site(client, authority).await?, None).await?;
                Ok(Self { bearer, ..link })
            }
            Host::Tcp(_) => {
                let stream = dial::node(client).await?;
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
            bearer: None,
            server,
        })
    }

    pub(super) async fn call(
        &mut self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Bytes, ClientError> {
        let host = self.host.clone();
        let response = self.send(method, path, body).await?;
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
    let mut link = Link::open(client).await?;
    let response = link.send("GET", path, None).await?;
    let status = response.status();
    if status.is_success() {
        return Ok(Lines::new(host.clone(), response.into_body(), link.driver));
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
    let mut link = Link::open(client).await?;
    let response = link.send_content("POST", path, Some(kind), body).await?;
    let status = response.status();
    if status.is_success() {
        return Ok((response, link.driver));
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
        mut request: Request<Content>,
    ) -> Result<Response<Incoming>, ClientError> {
        if let Host::Https(authority) = &self.host {
            let name = HeaderValue::try_from(authority.trim_end_matches(":443")).ok();
            let headers = request.headers_mut();
            headers.remove(HOST);
            headers.extend(name.map(|name| (HOST, name)));
            headers.extend(self.bearer.clone().map(|bearer| (AUTHORIZATION, bearer)));
        }
        let response = self.sender.send_request(request).await;
        response.map_err(|error| ClientError::broken(&self.host, error))
    }

    async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Response<Incoming>, ClientError> {
        let kind = body.is_some().then_some("application/json");
        let body = Full::new(Bytes::from(body.unwrap_or_default()));
        self.send_content(method, path, kind, body.boxed_unsync())
            .await
    }

    async fn send_content(
        &mut self,
        method: &str,
        path: &str,
        kind: Option<&str>,
        body: Content,
    ) -> Result<Response<Incoming>, ClientError> {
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
        self.request(request).await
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
