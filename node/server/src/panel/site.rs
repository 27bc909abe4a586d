//! Serves the panel under its published host name to users who are logged in.
//!
//! A session is a cluster certificate and its key, stored in a cookie. Every node can therefore verify a session on its
//! own, even if other nodes are down, and the session ends when the certificate expires or is revoked.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest as _, Query, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Form, Router};
use data_encoding::BASE64URL_NOPAD;
use dunlin_api::tls::{Presented, Proof};
use dunlin_base::Caller;
use dunlin_base::authority::{Authority, judge};
use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_lb::http::{Arrival, Site, SiteAnswer, SiteBody};
use dunlin_panel::{Login, onward};
use dunlin_services::Services;
use dunlin_state::model::{PanelLogin, PanelSite};
use dunlin_trust::{Chain, PublicKey, Role, SecretKey, Ticket};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use serde::Deserialize;

use super::openid::{self, Attempt};
use super::reader::{COOKIE, Published, html};
use super::redeem::{redeem, sign_in};
use super::{EDITION, finish};
use crate::webhooks;

/// The session cookie. Browsers accept a `__Host-` cookie only from this exact host, and only over HTTPS.
const SESSION: &str = "__Host-dunlin-panel";

/// The cookie of a login in progress. The request that needs it is a cross-site redirect from the provider.
const ATTEMPT: &str = "__Host-dunlin-login";

/// The path to which the provider redirects.
const RETURN: &str = "/login/return";

/// Interval at which a streaming response rechecks its session.
const RECHECK: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Gate {
    context: Services,
    pages: Router,
    people: Arc<dyn Authority>,
}

/// Answers requests for the panel's host name.
pub(crate) fn site(context: Services, pages: Router, people: Arc<dyn Authority>) -> Arc<dyn Site> {
    let webhooks = webhooks::router(context.clone());
    let gate = Gate {
        context,
        pages,
        people,
    };
    let router = Router::new()
        .route("/login", get(login).post(enter))
        .route("/login/provider", get(provider))
        .route("/login/return", get(returned))
        .route("/logout", post(leave))
        .merge(webhooks)
        .fallback(pass)
        .layer(from_fn(finish))
        .with_state(gate);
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

/// The requested host, with its port if that is not the default.
fn host(headers: &HeaderMap, uri: &Uri) -> String {
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let host = host.or_else(|| uri.authority().map(|authority| authority.as_str()));
    host.unwrap_or_default().to_owned()
}

/// The provider's name on the login button: its host.
fn name_of(login: &PanelLogin) -> String {
    let uri = login.issuer.parse::<Uri>().ok();
    let host = uri.and_then(|uri| uri.host().map(str::to_owned));
    host.unwrap_or_else(|| login.issuer.clone())
}

fn new_key() -> Result<([u8; 32], PublicKey), String> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| error.to_string())?;
    Ok((seed, SecretKey::from_seed(seed).public()))
}

/// The value of a cookie.
fn value_of(headers: &HeaderMap, cookie: &str) -> String {
    let cookies = headers
        .get(header::COOKIE)
        .and_then(|value| value.to_str().ok());
    let pairs = cookies
        .unwrap_or_default()
        .split(';')
        .filter_map(|pair| pair.trim().split_once('='));
    let mut found = pairs.filter(|(name, _)| *name == cookie);
    found
        .next()
        .map(|(_, value)| value.to_owned())
        .unwrap_or_default()
}

impl Gate {
    async fn provider(&self) -> Option<PanelLogin> {
        openid::provider(&self.context.engine).await
    }

    /// Starts a login attempt and returns the provider's authorization URL.
    async fn begin(&self, host: &str) -> Result<(Attempt, String), String> {
        let login = self
            .provider()
            .await
            .ok_or("no provider of logins is set")?;
        let attempt = Attempt::new()?;
        let address = attempt
            .address(&login, &format!("https://{host}{RETURN}"))
            .await?;
        Ok((attempt, address))
    }

    /// Turns the provider's callback into a session.
    async fn end(&self, host: &str, attempt: &str, back: Back) -> Result<String, String> {
        let login = self
            .provider()
            .await
            .ok_or("no provider of logins is set")?;
        let attempt = Attempt::read(attempt).ok_or("this login has taken too long: try again")?;
        let code = back
            .code
            .ok_or_else(|| format!("{} refused the login", name_of(&login)))?;
        let secret = PanelSite::secret()
            .ok()
            .and_then(|secret| self.context.vault.value(&secret));
        let secret = secret.and_then(|secret| String::from_utf8(secret).ok());
        let (seed, key) = new_key()?;
        let redirect = format!("https://{host}{RETURN}");
        let login = attempt.finish((&back.state, code), (login, secret), redirect, &key)?;
        let chain = sign_in(&self.context, &*self.people, login).await?;
        self.written(seed, &chain)
    }

    async fn page(&self, host: String, failure: Option<String>) -> Response {
        let name = self
            .context
            .engine
            .ask(|engine: &Engine| engine.report().name);
        let status = match failure {
            Some(_) => StatusCode::FORBIDDEN,
            None => StatusCode::OK,
        };
        let screen = Login {
            edition: EDITION.clone(),
            cluster: host,
            node: name.await.unwrap_or_default(),
            failure,
            provider: self.provider().await.map(|login| name_of(&login)),
        };
        (status, html(screen.page())).into_response()
    }

    /// The caller of a session, if the session is valid.
    fn caller(&self, session: &str) -> Option<Caller> {
        let bytes = BASE64URL_NOPAD.decode(session.as_bytes()).ok()?;
        let (seed, chain) = bytes.split_first_chunk::<32>()?;
        let now = wall_millis() / 1_000;
        let presented = Presented {
            key: SecretKey::from_seed(*seed).public(),
            proof: Some(Proof {
                root: self.people.proof(now)?.root,
                chain: Chain::decode(chain).ok()?,
            }),
        };
        let caller = judge(&*self.people, Some(&presented), now);
        (!caller.is_anonymous()).then_some(caller)
    }

    async fn until_ended(self, session: String) {
        while self.caller(&session).is_some() {
            tokio::time::sleep(RECHECK).await;
        }
    }

    /// Turns a ticket into a session.
    async fn session(&self, ticket: &str) -> Result<String, String> {
        let ticket = ticket.trim().parse::<Ticket>();
        let ticket = ticket.map_err(|bad| bad.to_string())?;
        let (seed, key) = new_key()?;
        let chain = redeem(&self.context, &*self.people, &ticket, &key).await?;
        self.written(seed, &chain)
    }

    /// Encodes a session as a cookie value.
    fn written(&self, seed: [u8; 32], chain: &Chain) -> Result<String, String> {
        let now = wall_millis() / 1_000;
        let root = self
            .people
            .proof(now)
            .ok_or("this node is not a member yet")?
            .root;
        let verified = chain.verify_at(&root, now).map_err(|bad| bad.to_string())?;
        match verified.role() {
            None | Some(Role::Node) => Err(
                "this ticket is for a host: ask for one with `--role viewer` or `operator`"
                    .to_owned(),
            ),
            Some(role) => {
                let key = verified.subject.short();
                tracing::info!(%key, %role, "a person has logged in to the panel");
                let bytes = [&seed[..], &chain.encode()].concat();
                Ok(BASE64URL_NOPAD.encode(&bytes))
            }
        }
    }
}

fn cookie(session: &str, more: &str) -> HeaderValue {
    let text = format!("{SESSION}={session}; Path=/; Secure; HttpOnly; SameSite=Strict{more}");
    HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""))
}

async fn login(State(gate): State<Gate>, headers: HeaderMap, uri: Uri) -> Response {
    gate.page(host(&headers, &uri), None).await
}

#[derive(Deserialize)]
struct Typed {
    ticket: String,
}

async fn enter(State(gate): State<Gate>, request: Request) -> Response {
    let host = host(request.headers(), request.uri());
    let typed = match Form::<Typed>::from_request(request, &()).await {
        Ok(Form(typed)) => typed,
        Err(bad) => return gate.page(host, Some(bad.body_text())).await,
    };
    match gate.session(&typed.ticket).await {
        Ok(session) => {
            let headers = [(header::SET_COOKIE, cookie(&session, ""))];
            (headers, Redirect::to("/")).into_response()
        }
        Err(reason) => gate.page(host, Some(reason)).await,
    }
}

async fn provider(State(gate): State<Gate>, headers: HeaderMap, uri: Uri) -> Response {
    let host = host(&headers, &uri);
    match gate.begin(&host).await {
        Ok((attempt, address)) => {
            let attempt = attempt.write();
            let cookie =
                format!("{ATTEMPT}={attempt}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age=600");
            ([(header::SET_COOKIE, cookie)], Redirect::to(&address)).into_response()
        }
        Err(reason) => gate.page(host, Some(reason)).await,
    }
}

/// The query parameters of the provider's callback.
#[derive(Deserialize)]
struct Back {
    #[serde(default)]
    state: String,
    code: Option<String>,
}

async fn returned(
    State(gate): State<Gate>,
    headers: HeaderMap,
    uri: Uri,
    Query(back): Query<Back>,
) -> Response {
    let host = host(&headers, &uri);
    match gate.end(&host, &value_of(&headers, ATTEMPT), back).await {
        Ok(session) => {
            let headers = [(header::SET_COOKIE, cookie(&session, ""))];
            (headers, html(onward("/"))).into_response()
        }
        Err(reason) => gate.page(host, Some(reason)).await,
    }
}

/// Logs out. This changes nothing else, so it needs no CSRF token.
async fn leave() -> Response {
    let headers = [(header::SET_COOKIE, cookie("", "; Max-Age=0"))];
    (headers, Redirect::to("/login")).into_response()
}

async fn pass(State(gate): State<Gate>, mut request: Request) -> Response {
    let session = value_of(request.headers(), SESSION);
    let caller = gate.caller(&session);
    let path = request.uri().path();
    if caller.is_none() && !path.starts_with("/assets/") {
        // Browsers omit the session cookie when they navigate here from another site.
        let from = request.headers().get("sec-fetch-site");
        return match from.is_some_and(|site| site == "cross-site") {
            true => html(onward(request.uri().path())).into_response(),
            false => Redirect::to("/login").into_response(),
        };
    }
    let path = if path == "/" { "" } else { path };
    let query = request
        .uri()
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));
    let Ok(uri) = format!("/panel{path}{query}").parse::<Uri>() else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let site = Published(host(request.headers(), request.uri()));
    *request.uri_mut() = uri;
    if let Ok(cookie) = HeaderValue::try_from(format!("{COOKIE}={session}")) {
        request.headers_mut().insert(header::COOKIE, cookie);
    }
    let extensions = request.extensions_mut();
    extensions.insert(site);
    extensions.insert(caller.unwrap_or_else(|| Caller::anonymous(None, "this needs a login")));
    let service = TowerToHyperService::new(gate.pages.clone());
    let Ok(response) = service.call(request).await;
    // A streaming response ends when its session does.
    match response.body().size_hint().exact() {
        Some(_) => response,
        None => response.map(|body| {
            let ended = Box::pin(gate.until_ended(session));
            Body::from_stream(body.into_data_stream().take_until(ended))
        }),
    }
}
