//! Forwards one request to its service and returns the response.

use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::PanelSite;
use hyper::body::Body as _;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue, UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;
use tokio::time::Instant;
use tracing::{Level, debug, enabled};

use super::body::{Answer, Fault, Upload};
use super::headers::{self, Hop, NoHost};
use super::identity::Identity;
use super::router::{AmbiguousPath, Asked, Entry, Found};
use super::steps::{self, ClientRequest, StepResults};
use super::sticky::Sticky;
use super::upstream::{Call, Choice, Ends, Lent, NoAnswer, Sender, to_one};
use super::{HttpProxy, State, gzip, say};
use crate::proxy::{Pool, TurnedAway, add};

/// The path prefix of ACME challenges (RFC 8555).
const CHALLENGE: &str = "/.well-known/acme-challenge/";

const TOO_OLD: &str = "this node's release is too old to serve this; ask another one";

#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub secure: bool,
}

/// A route and its state.
type Known = (Arc<Entry>, Arc<State>);

struct Refusal {
    entry: Option<Known>,
    answer: Box<Response<Answer>>,
}

impl From<Box<Response<Answer>>> for Refusal {
    fn from(answer: Box<Response<Answer>>) -> Self {
        Self {
            entry: None,
            answer,
        }
    }
}

/// Every request allocates and copies its future, which is as large as its largest branch. So rare paths are boxed, and
/// large arguments are borrowed.
impl HttpProxy {
    pub(super) async fn answer(
        self: &Arc<Self>,
        request: &mut Request<Upload>,
        arrival: &Arrival,
    ) -> Response<Answer> {
        let begun = Instant::now();
        let arrival = headers::behind_proxy(request.headers(), *arrival, &self.trusted);
        let line = enabled!(target: "access", Level::DEBUG);
        let line = line.then(|| (request.method().clone(), request.uri().path().to_owned()));
        let (entry, answer) = match self.lead(request, &arrival).await {
            Ok((entry, answer)) => (Some(entry), answer),
            Err(Refusal { entry, answer }) => (entry, *answer),
        };
        let (status, took) = (answer.status(), begun.elapsed());
        if let Some((_, state)) = &entry {
            state.counters.answered(status.as_u16(), took);
        }
        if let Some((method, path)) = line {
            let service = entry.map(|(entry, _)| entry.service.to_string());
            let (client, status) = (arrival.from.ip(), status.as_u16());
            debug!(target: "access", %client, %method, path, status, ?took, service);
        }
        answer
    }

    /// Finds a request's route and forwards the request to its service.
    async fn lead(
        self: &Arc<Self>,
        request: &mut Request<Upload>,
        arrival: &Arrival,
    ) -> Result<(Known, Response<Answer>), Refusal> {
        let (name, written) = headers::host(request).map_err(|NoHost| malformed())?;
        if *request.method() == Method::CONNECT {
            let text = "this server is not a forward proxy";
            return Err(say(StatusCode::METHOD_NOT_ALLOWED, text).into());
        }
        // Also over HTTPS, since an upstream proxy may have redirected the authority there.
        if let Some(token) = request.uri().path().strip_prefix(CHALLENGE)
            && let Some(proof) = self.tls.challenge(&name, token).await
        {
            let mut answer = Box::new(Response::new(Answer::text(proof)));
            let octets = HeaderValue::from_static("application/octet-stream");
            answer.headers_mut().insert(CONTENT_TYPE, octets);
            return Err(answer.into());
        }
        let table = self.table();
        let asked = Asked {
            host: &name,
            path: request.uri().path(),
            query: request.uri().query(),
            method: request.method().as_str(),
            headers: request.headers(),
            client: arrival.from.ip(),
        };
        let found = table.router.find(&asked).map_err(|AmbiguousPath| {
            let text = "this path is ambiguous; write it without encoded slashes";
            say(StatusCode::BAD_REQUEST, text)
        })?;
        let known = found.and_then(|found| Some((table.states.get(found.entry.number)?, found)));
        let Some((state, Found { entry, path })) = known else {
            return Err(say(
                StatusCode::NOT_FOUND,
                "no service is configured for this host and path",
            )
            .into());
        };
        let known = (Arc::clone(entry), Arc::clone(state));
        if let Some(path) = path {
            steps::set_path(request, &path)?;
        }
        let incoming = ClientRequest {
            arrival,
            host: &name,
            written: &written,
            service: &entry.service,
        };
        let mut taken = StepResults::default();
        let served = self
            .serve_entry(request, incoming, &known, &mut taken)
            .await;
        if state.steps.is_empty() {
            return match served {
                Ok(answer) => Ok((known, answer)),
                Err(answer) => Err(Refusal {
                    entry: Some(known),
                    answer,
                }),
            };
        }
        let mut answer = served.unwrap_or_else(|answer| *answer);
        if let Some(page) = state.steps.error_page(answer.status()) {
            answer = Box::pin(self.with_page(&page, answer, incoming)).await;
        }
        Ok((known, state.steps.finish(taken, answer)))
    }

    async fn serve_entry(
        self: &Arc<Self>,
        request: &mut Request<Upload>,
        incoming: ClientRequest<'_>,
        (entry, state): &Known,
        taken: &mut StepResults,
    ) -> Result<Response<Answer>, Box<Response<Answer>>> {
        state.counters.begin();
        if !entry.known {
            return Err(say(StatusCode::SERVICE_UNAVAILABLE, TOO_OLD));
        }
        if !incoming.arrival.secure && !entry.route.plain {
            self.refuse_plain(request.uri(), entry, incoming)
                .inspect_err(|_| note_loop(request, incoming, state))?;
        }
        if PanelSite::is(&entry.service) {
            return Box::pin(self.answer_itself(take(request), *incoming.arrival)).await;
        }
        let pool = self.pool(entry, incoming)?;
        let hop = take_over_headers(request, incoming);
        let is_http_11 = request.version() == Version::HTTP_11;
        let upgrade = hop.upgrade.filter(|_| is_http_11);
        let takes_over = upgrade.map(|protocol| (protocol, hyper::upgrade::on(&mut *request)));
        let mut identity = Some(Identity::new(incoming.arrival, incoming.written));
        if !state.steps.is_empty() {
            // Steps read these headers, and may replace them.
            if let Some(identity) = identity.take() {
                identity.insert(request.headers_mut());
            }
            Box::pin(state.steps.take(self, request, incoming, taken)).await?;
            // A step may have removed `Host`, which every request needs.
            let host = request.headers_mut().entry(HOST);
            host.or_insert_with(|| incoming.written.clone());
        }
        let sticky = Sticky::new(&entry.route.sticky, request.headers());
        let entropy = sticky.as_ref().map_or_else(rand::random, Sticky::entropy);
        let pool = pool.share(entropy);
        add(&pool.counters.requests, 1);
        let call = Call {
            pool: &pool,
            ends: Ends {
                from: incoming.arrival.from,
                to: incoming.arrival.to,
            },
            choice: Choice::of(request, entry.route.protocol, takes_over.is_some()),
            trailers: hop.trailers,
            secure: state.steps.secure,
            slot: sticky.as_ref().and_then(|sticky| sticky.slot(&pool)),
            identity,
        };
        let smaller = entry.route.compress
            && request.method() != Method::HEAD
            && gzip::takes(request.headers());
        request.body_mut().limit(taken.most.unwrap_or(u64::MAX));
        to_one(request);
        let (mut response, slot) = match takes_over {
            Some((protocol, client)) => {
                let headers = request.headers_mut();
                headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
                headers.insert(UPGRADE, protocol);
                Box::pin(self.change(&call, take(request), client)).await?
            }
            None => {
                let sent = self.upstreams.send(&call, request);
                let (mut response, slot) = sent.await.map_err(|error| unanswered(&error, &pool))?;
                headers::strip(response.headers_mut());
                (response, slot)
            }
        };
        if let Some((sticky, slot)) = sticky.zip(slot) {
            sticky.set_cookie(slot, response.headers_mut());
        }
        Ok(match smaller {
            true => gzip::compressed(response),
            false => response,
        })
    }

    /// Redirects a request without TLS if its host has a trusted certificate, or if its route is for HTTPS only.
    fn refuse_plain(
        &self,
        uri: &Uri,
        entry: &Entry,
        incoming: ClientRequest<'_>,
    ) -> Result<(), Box<Response<Answer>>> {
        let needs_tls = entry.route.needs_tls();
        match self
            .tls
            .port(incoming.host)
            .or_else(|| self.tls.any_port().filter(|_| needs_tls))
        {
            Some(port) => Err(steps::to_https(uri, incoming, port)),
            None if needs_tls => Err(say(
                StatusCode::SERVICE_UNAVAILABLE,
                "this site needs HTTPS, which this node does not serve",
            )),
            None => Ok(()),
        }
    }

    /// Sends an upgrade request. If the service agrees, both ends switch to the new protocol.
    async fn change(
        &self,
        call: &Call<'_>,
        request: Request<Upload>,
        client: OnUpgrade,
    ) -> Result<(Response<Answer>, Option<dunlin_model::Slot>), Box<Response<Answer>>> {
        let sent = self.upstreams.carry(call, request, None).await;
        let (mut response, mut lent) = sent.map_err(|error| unanswered(&error, call.pool))?;
        let slot = lent.slot();
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let replica = hyper::upgrade::on(&mut response);
            let tunnel = tunnel(client, replica, lent);
            self.tasks.spawn(self.upgrades.track_future(tunnel));
            return Ok((response.map(|_body| Answer::nothing()), slot));
        }
        headers::strip(response.headers_mut());
        if response.body().is_end_stream() {
            lent.give_back();
        }
        let lent = Box::new(lent);
        Ok((response.map(|body| Answer::Stream { body, lent }), slot))
    }

    /// The pool of a route's replicas, if this client may use it.
    fn pool(
        &self,
        entry: &Entry,
        incoming: ClientRequest<'_>,
    ) -> Result<Arc<Pool>, Box<Response<Answer>>> {
        let pool = entry
            .port
            .as_ref()
            .and_then(|port| self.views.pools().get(port).cloned());
        let Some(pool) = pool else {
            let text = "the service has no replica that listens on its port yet";
            return Err(say(StatusCode::SERVICE_UNAVAILABLE, text));
        };
        match pool.admit(incoming.arrival.from.ip()) {
            Ok(()) => Ok(pool),
            Err(TurnedAway::Denied) => {
                Err(say(StatusCode::FORBIDDEN, "your address is not allowed"))
            }
            Err(TurnedAway::Limited) => Err(say(
                StatusCode::TOO_MANY_REQUESTS,
                "too many requests; wait a moment",
            )),
        }
    }
}

fn note_loop(request: &Request<Upload>, incoming: ClientRequest<'_>, state: &State) {
    if headers::says_https(request.headers()) {
        state
            .counters
            .looped(incoming.arrival.from.ip().to_canonical());
    }
}

fn malformed() -> Refusal {
    say(StatusCode::BAD_REQUEST, "the request must name one host").into()
}

pub(super) fn unanswered(error: &NoAnswer, pool: &Pool) -> Box<Response<Answer>> {
    debug!(?error, port = %pool.key, "a request has no answer");
    match error {
        NoAnswer::Overflow => {
            let text = "too many requests are waiting for this service; try again later";
            say(StatusCode::SERVICE_UNAVAILABLE, text)
        }
        NoAnswer::Late => say(
            StatusCode::GATEWAY_TIMEOUT,
            "no replica of the service accepted the request",
        ),
        NoAnswer::Broken | NoAnswer::OtherVersion => {
            add(&pool.counters.broken, 1);
            say(
                StatusCode::BAD_GATEWAY,
                "the service closed the connection without answering",
            )
        }
        NoAnswer::Drained => {
            add(&pool.counters.cut, 1);
            say(
                StatusCode::BAD_GATEWAY,
                "the replica was replaced before it had answered",
            )
        }
        NoAnswer::Cut(Some(Fault::TooLarge)) => steps::too_large(),
        NoAnswer::Cut(Some(Fault::Silent)) => {
            say(StatusCode::REQUEST_TIMEOUT, "the request was incomplete")
        }
        NoAnswer::Cut(None) => say(StatusCode::BAD_REQUEST, "the request broke off"),
    }
}

/// Removes hop-by-hop headers and the client's claims about itself. The steps run afterwards, so that their headers
/// survive.
fn take_over_headers(request: &mut Request<Upload>, incoming: ClientRequest<'_>) -> Hop {
    let hop = headers::take_from_client(request.headers_mut());
    headers::join_cookies(request.headers_mut());
    if request.uri().authority().is_some() {
        request.headers_mut().insert(HOST, incoming.written.clone());
    }
    hop
}

/// Relays bytes between the two ends of an upgraded connection.
async fn tunnel(client: OnUpgrade, replica: OnUpgrade, lent: Lent<Sender>) {
    /// Both sides have agreed already: this is only the time to hand the connection over.
    const HAND_OVER: Duration = Duration::from_secs(10);
    let both = async { tokio::try_join!(client, replica) };
    let Ok(Ok((client, replica))) = tokio::time::timeout(HAND_OVER, both).await else {
        return;
    };
    let (mut client, mut replica) = (TokioIo::new(client), TokioIo::new(replica));
    let cut = lent.cut();
    tokio::select! {
        carried = copy_bidirectional(&mut client, &mut replica) => if let Err(error) = carried {
            debug!(%error, "an upgraded connection broke");
        },
        () = cut.cancelled() => {}
    }
}
