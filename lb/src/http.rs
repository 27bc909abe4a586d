//! The HTTP proxy: routes requests to services by host and path.
//!
//! Every node runs one, and each reaches all replicas. Replicas on other nodes are reached over the node link, with the
//! same balancing, ejection and draining as published ports. The caller accepts each stream and, for HTTPS, decrypts
//! it: this module opens no listener and holds no key. The certificate manager is reached through [`Tls`].
//!
//! Bodies are streamed, never buffered whole, and a slow reader applies backpressure to the writer.

mod batch;
mod begun;
mod body;
mod counters;
mod gzip;
mod headers;
mod identity;
mod inside;
mod password;
mod path;
mod replay;
mod router;
mod serve;
mod simple;
mod site;
mod steps;
mod sticky;
mod tasks;
mod three;
mod two;
mod upstream;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use dunlin_model::route::RouteTable;
use dunlin_model::{Cidr, HttpStep, ServiceKey};
use hyper::body::Incoming;
use hyper::header::{ALT_SVC, CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use self::begun::Begun;
use self::body::{Answer, BodyError, Upload};
use self::counters::Counters;
pub use self::counters::{ANSWER_BUCKETS, RouteTally};
use self::password::Passwords;
pub use self::router::{AmbiguousPath, Asked, Entry, Found, Headers, Router};
pub use self::serve::Arrival;
use self::simple::Next;
use self::site::Hosted;
pub use self::site::{Site, SiteAnswer, SiteBody};
use self::steps::Steps;
use self::tasks::Tasks;
use self::upstream::Upstreams;
use crate::FINISH;
use crate::proxy::Serving;
use crate::publish::{Publisher, Views};

/// Timeout for a request head, and for idle time between requests. nginx uses 60 and 75 s. Shorter in tests, which wait
/// for it.
const HEAD: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 60 });

/// Largest request head in bytes. Typical backends accept 8 to 64 kB; single sign-on cookies need about 16.
const MAX_HEAD: usize = 64 * 1024;

/// Most concurrent requests on one HTTP/2 connection, as in nginx.
const STREAMS: u32 = 128;

/// Time for a client to send one more request when the proxy stops. A request that crossed the end of its connection
/// would be lost, so the answer announces that end instead.
const FIRST: Duration = Duration::from_secs(1);

pub trait Tls: fmt::Debug + Send + Sync {
    /// The port at which clients reach this host by HTTPS, if there is a certificate for it.
    fn port(&self, host: &str) -> Option<u16>;

    /// The port of HTTPS, whatever certificate a host has.
    fn any_port(&self) -> Option<u16> {
        None
    }

    /// The answer to a certificate authority's challenge with this token for this host.
    fn challenge(&self, host: &str, token: &str) -> Proof<'_>;
}

/// The answer to a certificate authority's challenge, if it is known.
pub type Proof<'a> = Pin<Box<dyn Future<Output = Option<String>> + Send + 'a>>;

#[derive(Debug)]
pub struct HttpProxy {
    views: Views,
    upstreams: Arc<Upstreams>,
    tls: Arc<dyn Tls>,
    site: RwLock<Option<Hosted>>,
    /// Upstream proxies that are trusted to report their clients' addresses.
    trusted: Vec<Cidr>,
    routes: RwLock<Arc<RouteTable>>,
    table: RwLock<Arc<Table>>,
    kept: Mutex<BTreeMap<RouteKey, Arc<State>>>,
    passwords: Passwords,
    /// The `Alt-Svc` value that advertises HTTP/3 to HTTPS clients.
    quic: RwLock<Option<HeaderValue>>,
    tasks: Tasks,
    /// Counts upgraded connections, such as WebSockets.
    upgrades: TaskTracker,
    places: Arc<tokio::sync::Semaphore>,
}

/// The service, host and path of a route.
type RouteKey = (ServiceKey, String, String);

#[derive(Debug, Default)]
struct Table {
    router: Router,
    /// Indexed by entry number.
    states: Vec<Arc<State>>,
}

/// A route's state, which survives changes to other routes.
#[derive(Debug, Default)]
struct State {
    counters: Arc<Counters>,
    steps: Arc<Steps>,
    /// The configuration that `steps` was built from.
    source: Vec<HttpStep>,
}

impl State {
    /// The state for a route with these steps. Keeps the old counters, and the limits too if the steps are unchanged.
    fn with(old: Option<&Arc<Self>>, steps: &[HttpStep]) -> Arc<Self> {
        match old {
            Some(old) if old.source == steps => Arc::clone(old),
            _ => Arc::new(Self {
                counters: old.map(|old| Arc::clone(&old.counters)).unwrap_or_default(),
                steps: Arc::new(Steps::new(steps)),
                source: steps.to_vec(),
            }),
        }
    }
}

/// A client's connection, decrypted if it came by TLS.
pub trait Client: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Client for T {}

impl HttpProxy {
    /// Uses the same replicas and connection limit as the publisher's ports. Clients in `trusted` networks are proxies,
    /// and the client addresses that they report are believed.
    pub fn new(publisher: &Publisher, tls: Arc<dyn Tls>, trusted: Vec<Cidr>) -> Arc<Self> {
        let (tasks, shared) = (Tasks::default(), publisher.shared());
        let places = Arc::clone(&shared.places);
        Arc::new(Self {
            views: publisher.views(),
            upstreams: Upstreams::new(shared, tasks.clone()),
            tls,
            site: RwLock::default(),
            trusted,
            routes: RwLock::default(),
            table: RwLock::default(),
            kept: Mutex::default(),
            passwords: Passwords::default(),
            quic: RwLock::default(),
            tasks,
            upgrades: TaskTracker::new(),
            places,
        })
    }

    /// Replaces the routes, and keeps the counters of those that stay.
    pub fn follow(&self, routes: &Arc<RouteTable>) {
        *self.routes.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(routes);
        let router = Router::new(routes);
        if router == self.table().router {
            return;
        }
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let mut present = BTreeMap::new();
        let states = router.entries().map(|entry| {
            let route = &entry.route;
            let key = (
                entry.service.clone(),
                route.host.clone(),
                route.path.clone(),
            );
            let old = present.get(&key).or_else(|| kept.get(&key));
            let state = State::with(old, &route.steps);
            present.insert(key, Arc::clone(&state));
            state
        });
        let states = states.collect();
        *kept = present;
        let table = Arc::new(Table { router, states });
        *self.table.write().unwrap_or_else(PoisonError::into_inner) = table;
    }

    /// Sets the HTTP/3 port to advertise, if any.
    pub fn set_quic(&self, port: Option<u16>) {
        let text = port.map(|port| format!("h3=\":{port}\"; ma=86400"));
        let value = text.and_then(|text| HeaderValue::try_from(text).ok());
        *self.quic.write().unwrap_or_else(PoisonError::into_inner) = value;
    }

    /// Answers a request that came by TCP.
    async fn answer_at_port(
        self: &Arc<Self>,
        request: &mut Request<Upload>,
        arrival: &Arrival,
    ) -> Result<Response<Answer>, Infallible> {
        let mut answer = self.answer(request, arrival).await;
        if arrival.secure
            && let Some(quic) = &*self.quic.read().unwrap_or_else(PoisonError::into_inner)
        {
            answer
                .headers_mut()
                .entry(ALT_SVC)
                .or_insert_with(|| quic.clone());
        }
        Ok(answer)
    }

    /// Whether the address belongs to a trusted proxy.
    pub fn trusts(&self, from: IpAddr) -> bool {
        self.trusted.iter().any(|network| network.contains(from))
    }

    fn routes(&self) -> Arc<RouteTable> {
        let routes = self.routes.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&routes)
    }

    fn table(&self) -> Arc<Table> {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&table)
    }

    pub fn tallies(&self) -> Vec<RouteTally> {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let all = kept.iter();
        all.map(|((service, host, path), state)| state.counters.tally(service, host, path))
            .collect()
    }

    /// Waits until the client limit allows one more connection.
    pub async fn place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).acquire_owned().await.ok()
    }

    /// Serves the requests of one connection until it ends. Once `stop` is cancelled, it accepts one more request for a
    /// moment, and aborts running requests after [`FINISH`].
    pub fn serve(
        self: &Arc<Self>,
        stream: Box<dyn Client>,
        arrival: Arrival,
        stop: CancellationToken,
    ) -> Serving {
        Box::pin(Arc::clone(self).serve_client(stream, arrival, stop))
    }

    async fn serve_client(
        self: Arc<Self>,
        stream: Box<dyn Client>,
        arrival: Arrival,
        stop: CancellationToken,
    ) {
        let uploads = Arc::new(AtomicBool::new(false));
        let mut begun = Begun::new(stream, Arc::clone(&uploads));
        let next = {
            let mut serving = std::pin::pin!(simple::serve(&self, &mut begun, &arrival, &stop));
            tokio::select! {
                biased;
                next = &mut serving => next,
                () = stop.cancelled() => timeout(FINISH, serving).await.unwrap_or(Ok(Next::Close)),
            }
        };
        let context = (&arrival, &stop);
        let ended: Result<(), BodyError> = match next {
            Ok(Next::Hyper) => {
                let ended = self.serve_by_hyper(begun, &uploads, context).await;
                ended.map_err(Into::into)
            }
            Ok(Next::Two) => {
                let ended = two::serve(&self, begun, &uploads, context).await;
                ended.map_err(Into::into)
            }
            Ok(Next::Close) => Ok(()),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = ended {
            debug!(%error, client = %arrival.from, "a client's connection broke");
        }
    }

    async fn serve_by_hyper(
        self: &Arc<Self>,
        begun: Begun,
        uploads: &AtomicBool,
        (arrival, stop): (&Arrival, &CancellationToken),
    ) -> hyper::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            let mut request = request.map(Upload::from);
            if !request.body().is_nothing() {
                uploads.store(true, Ordering::Relaxed);
            }
            async move {
                let Ok(mut answer) = self.answer_at_port(&mut request, arrival).await;
                if stop.is_cancelled() && answer.status() != StatusCode::SWITCHING_PROTOCOLS {
                    let close = HeaderValue::from_static("close");
                    answer.headers_mut().insert(CONNECTION, close);
                }
                Ok::<_, Infallible>(answer)
            }
        });
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD)
            .max_buf_size(MAX_HEAD)
            .title_case_headers(true)
            .serve_connection(TokioIo::new(begun), service);
        let mut serving = std::pin::pin!(serving.with_upgrades());
        tokio::select! {
            biased;
            ended = &mut serving => return ended,
            () = async { stop.cancelled().await; sleep(FIRST).await } => serving.as_mut().graceful_shutdown(),
        }
        timeout(FINISH, serving).await.unwrap_or(Ok(()))
    }

    /// Closes idle connections to replicas. Call it every few seconds.
    pub fn reap(&self) {
        self.upstreams.reap();
    }

    /// Completes when no upgraded connection is open. Call it once no request is served any more.
    pub async fn upgrades_ended(&self) {
        self.upgrades.close();
        self.upgrades.wait().await;
    }

    /// Closes all connections to replicas, including upgraded ones.
    pub async fn end(&self) {
        self.tasks.end().await;
    }
}

/// Completes when the proxy stops, and a new connection has had time for its first request. Clients retry a request when
/// a reused connection closes, but not when a new one does.
async fn stopping(stop: &CancellationToken, asked: &Notify) {
    stop.cancelled().await;
    let _silent = timeout(FIRST, asked.notified()).await;
}

fn say(status: StatusCode, text: &'static str) -> Box<Response<Answer>> {
    let mut answer = Response::new(Answer::text(format!("{}: {text}\n", status.as_u16())));
    *answer.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    answer.headers_mut().insert(CONTENT_TYPE, plain);
    Box::new(answer)
}

#[cfg(test)]
mod tests;
