//! A local HTTP server for the browser. Opening the link starts a session, and that session's requests are forwarded to
//! the node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::client::{Client, ClientError, Passage};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The most concurrent connections. A browser opens six.
const MAX_CONNECTIONS: usize = 64;

/// The maximum size of a form in bytes. The largest form carries a Compose file.
const MAX_FORM: usize = 4 << 20;

const HEADER_DEADLINE: Duration = Duration::from_secs(30);

/// The path of the link, before its secret.
const ENTER: &str = "/enter/";

/// The name of the session cookie that the node reads.
const SESSION: &str = "dunlin-panel";

/// The request headers that are forwarded to the node.
const PASSED: [HeaderName; 5] = [
    header::ACCEPT_ENCODING,
    header::CONTENT_TYPE,
    HeaderName::from_static("dunlin-live"),
    HeaderName::from_static("dunlin-token"),
    header::USER_AGENT,
];

type Answer = Response<BoxBody<Bytes, hyper::Error>>;

/// The secrets that admit a browser.
pub(super) struct Access {
    address: SocketAddr,
    /// The secret in the link; valid for one session.
    key: String,
    is_used: AtomicBool,
    session: String,
}

impl Access {
    pub(super) fn new(address: SocketAddr, key: String, session: String) -> Self {
        Self {
            address,
            key,
            is_used: AtomicBool::new(false),
            session,
        }
    }

    pub(super) fn link(&self) -> String {
        format!("http://{}{ENTER}{}", self.address, self.key)
    }

    /// The cookie's name. It includes the port, because browsers share cookies among all ports of a host.
    fn cookie(&self) -> String {
        format!("{SESSION}-{}", self.address.port())
    }

    /// Whether the request has the session cookie and names this address as its host: foreign host names can resolve to
    /// it too.
    fn knows(&self, headers: &HeaderMap) -> bool {
        let text = |name| {
            headers
                .get_all(name)
                .iter()
                .filter_map(|value| value.to_str().ok())
        };
        let hosts = [
            self.address.to_string(),
            format!("localhost:{}", self.address.port()),
        ];
        let is_here = text(header::HOST).any(|host| hosts.iter().any(|own| own == host));
        let cookies = text(header::COOKIE).flat_map(|value| value.split(';'));
        let session = format!("{}={}", self.cookie(), self.session);
        is_here && cookies.map(str::trim).any(|cookie| cookie == session)
    }

    /// Exchanges the link for a session, only once.
    fn enter(&self, key: &str) -> Answer {
        if key != self.key || self.is_used.swap(true, Ordering::Relaxed) {
            return refusal(
                StatusCode::FORBIDDEN,
                "This link was used already. Run `dunlin panel` again.",
            );
        }
        let cookie = format!(
            "{}={}; Path=/; HttpOnly; SameSite=Strict",
            self.cookie(),
            self.session
        );
        let answer = Response::builder()
            .status(StatusCode::SEE_OTHER)
            .header(header::LOCATION, "/")
            .header(header::SET_COOKIE, cookie)
            .body(full(""));
        answer
            .unwrap_or_else(|error| refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()))
    }
}

/// Serves until it is dropped.
pub(super) async fn serve(listener: TcpListener, access: Access, client: &Client) {
    let access = Arc::new(access);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(attend(TokioIo::new(stream), Arc::clone(&access), client.passage()));
                }
                // Out of file descriptors: wait for other connections to close.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

async fn attend(stream: TokioIo<tokio::net::TcpStream>, access: Arc<Access>, passage: Passage) {
    let (access, passage) = (&*access, &passage);
    let service = service_fn(|request| async move {
        Ok::<_, std::convert::Infallible>(answer(access, passage, request).await)
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_DEADLINE)
        .serve_connection(stream, service);
    // The browser may disconnect at any time.
    let _ended = served.await;
}

async fn answer(access: &Access, passage: &Passage, request: Request<Incoming>) -> Answer {
    if let Some(key) = request.uri().path().strip_prefix(ENTER) {
        return access.enter(key);
    }
    if !access.knows(request.headers()) {
        let text = "This browser has no session here. Run `dunlin panel`, and open the link that it prints.";
        return refusal(StatusCode::FORBIDDEN, text);
    }
    match pass(access, passage, request).await {
        Ok(answer) => answer.map(|body| body.boxed()),
        Err(error) => refusal(StatusCode::BAD_GATEWAY, &error.to_string()),
    }
}

async fn pass(
    access: &Access,
    passage: &Passage,
    request: Request<Incoming>,
) -> Result<Response<Incoming>, Unpassed> {
    let (head, body) = request.into_parts();
    // The start page is `/panel` itself, with no trailing slash.
    let path = match head.uri.path() {
        "/" => "",
        path => path,
    };
    let query = head
        .uri
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));
    let path = format!("/panel{path}{query}");
    let body = Limited::new(body, MAX_FORM).collect().await;
    let body = body.map_err(|error| Unpassed::Form(error.to_string()))?;
    let mut passed = Request::builder()
        .method(head.method)
        .uri(path)
        .header(header::HOST, "dunlin")
        .header(header::COOKIE, format!("{SESSION}={}", access.session));
    for name in PASSED {
        if let Some(value) = head.headers.get(&name) {
            passed = passed.header(name, value);
        }
    }
    let passed = passed.body(body.to_bytes());
    let passed = passed.map_err(|error| Unpassed::Form(error.to_string()))?;
    Ok(passage.pass(passed).await?)
}

/// Why a request has not reached the node.
#[derive(Debug, thiserror::Error)]
enum Unpassed {
    #[error("the request cannot be passed on: {0}")]
    Form(String),
    #[error(transparent)]
    Node(#[from] ClientError),
}

fn full(text: impl Into<Bytes>) -> BoxBody<Bytes, hyper::Error> {
    Full::new(text.into())
        .map_err(|never| match never {})
        .boxed()
}

fn refusal(status: StatusCode, text: &str) -> Answer {
    let mut answer = Response::new(full(format!("{text}\n")));
    *answer.status_mut() = status;
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}
