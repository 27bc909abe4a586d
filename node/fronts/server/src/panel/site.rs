//! Serves the panel's host name: pages to browsers that are logged in, and the API to holders of a token.
//!
//! Each node looks the session or token up in its own copy of the desired state, for every request.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Redirect, Response};
use dunlin_api::tls::Presented;
use dunlin_api::{ErrorCode, op};
use dunlin_base::access::Shown;
use dunlin_base::authority::identify;
use dunlin_base::clock::wall_millis;
use dunlin_base::gate::GateAuthority;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_lb::http::{Arrival, Site, SiteAnswer, SiteBody};
use dunlin_members::access::logins::session_id;
use dunlin_panel::onward;
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;

use super::finish;
use super::login::{self, SESSION, host, value_of};
use super::reader::{COOKIE, Published, html};
use crate::v1::{bearer, failed};
use crate::{Subjects, webhooks};

/// Interval at which a request in progress rechecks its session or token.
const RECHECK: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Gate {
    /// The API, and the pages below `/panel`.
    inner: Router,
    authority: Arc<GateAuthority>,
}

/// Answers requests for the panel's host name.
pub(crate) fn site(subjects: &Subjects, inner: Router) -> Arc<dyn Site> {
    let context = &subjects.services;
    let webhooks = webhooks::router(context.clone());
    let authority = Arc::clone(&context.authority);
    let router = login::router(subjects.members.clone())
        .merge(webhooks)
        .fallback(pass)
        .layer(from_fn(finish))
        .with_state(Gate { inner, authority });
    Arc::new(PanelService(router))
}

struct PanelService(Router);

impl fmt::Debug for PanelService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Door")
    }
}

impl Site for PanelService {
    fn answer(&self, request: hyper::Request<SiteBody>, arrival: Arrival) -> SiteAnswer<'_> {
        let service = TowerToHyperService::new(self.0.clone());
        Box::pin(async move {
            let response = match arrival.secure {
                true => {
                    let Ok(response) = service.call(request.map(Body::new)).await;
                    response
                }
                // Plain HTTP would expose the session to eavesdroppers.
                false => {
                    let text = "The panel is served by HTTPS only.\n";
                    (StatusCode::FORBIDDEN, text).into_response()
                }
            };
            response.map(|body| body.map_err(Into::into).boxed_unsync())
        })
    }
}

async fn pass(State(gate): State<Gate>, request: Request) -> Response {
    // `dunlin panel` asks for pages below `/panel`, with the token of its context.
    let answer = match request.uri().path().split('/').nth(1) {
        Some("v1" | "panel") => gate.api(request).await,
        _ => gate.page(request).await,
    };
    answer.unwrap_or_else(failed)
}

impl Gate {
    /// Cookies count for nothing here, so other sites cannot call the API in a user's name.
    async fn api(self, mut request: Request) -> Answer<Response> {
        let token = bearer(request.headers()).ok_or_else(|| {
            let text = "this needs the header `Authorization: Bearer TOKEN`, with a whole token of `dunlin token create`";
            Failure::new(ErrorCode::Forbidden, text)
        })?;
        let key = token.key.public();
        let caller = identify(
            &*self.authority,
            Some(&Presented { key, proof: None }),
            wall_millis() / 1_000,
        );
        if request.uri().path() == op::Redeem::PATH {
            request = login::with_small_body(request).await?;
        }
        self.forward(request, caller, Shown::Key(key)).await
    }

    async fn page(self, mut request: Request) -> Answer<Response> {
        let session = value_of(request.headers(), SESSION);
        let shown = Shown::Cookie(session_id(&session));
        let caller = self.authority.directory.caller(shown).ok();
        let path = request.uri().path();
        if caller.is_none() && !path.starts_with("/assets/") {
            // Browsers omit the session cookie when they navigate here from another site.
            let from = request.headers().get("sec-fetch-site");
            return Ok(match from.is_some_and(|site| site == "cross-site") {
                true => html(onward(path)).into_response(),
                false => Redirect::to("/login").into_response(),
            });
        }
        let path = if path == "/" { "" } else { path };
        let query = request
            .uri()
            .query()
            .map_or_else(String::new, |query| format!("?{query}"));
        let Ok(uri) = format!("/panel{path}{query}").parse::<Uri>() else {
            return Ok(StatusCode::BAD_REQUEST.into_response());
        };
        let site = Published(host(request.headers(), request.uri()));
        *request.uri_mut() = uri;
        if let Ok(cookie) = HeaderValue::try_from(format!("{COOKIE}={session}")) {
            request.headers_mut().insert(header::COOKIE, cookie);
        }
        request.extensions_mut().insert(site);
        let caller = caller.unwrap_or_else(|| Caller::anonymous(None, "this needs a login"));
        self.forward(request, caller, shown).await
    }

    /// An upload or a streaming response ends when its caller's access ends or changes.
    async fn forward(self, mut request: Request, caller: Caller, shown: Shown) -> Answer<Response> {
        let Self { inner, authority } = self;
        let (first, is_anonymous) = (
            authority.directory.view().standing(&caller),
            caller.is_anonymous(),
        );
        let mut ended = Box::pin(async move {
            loop {
                tokio::time::sleep(RECHECK).await;
                if !is_anonymous
                    && !authority
                        .directory
                        .caller(shown)
                        .is_ok_and(|now| authority.directory.view().standing(&now) == first)
                {
                    return;
                }
            }
        });
        request.extensions_mut().insert(caller);
        let Ok(response) = tokio::select! {
            response = TowerToHyperService::new(inner).call(request) => response,
            () = &mut ended => return Err(Failure::new(ErrorCode::Forbidden, "your access has ended or changed")),
        };
        Ok(match response.body().size_hint().exact() {
            Some(_) => response,
            None => response.map(|body| {
                let mut pieces = body.into_data_stream().take_until(ended);
                // An error, so that the client does not take the cut stream for a whole one.
                Body::from_stream(futures::stream::poll_fn(move |task| {
                    let next = pieces.poll_next_unpin(task);
                    next.map(|piece| {
                        piece.or_else(|| {
                            pieces
                                .take_result()
                                .map(|()| Err(axum::Error::new("the access has ended")))
                        })
                    })
                }))
            }),
        })
    }
}
