//! Logs browsers in and out. The cookie is a random number, of which the cluster stores a hash.

use std::time::Duration;

use axum::extract::{FromRequest as _, Query, Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Form, Router};
use data_encoding::BASE64URL_NOPAD;
use dunlin_api::ErrorCode;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Failure};
use dunlin_members::Members;
use dunlin_members::access::logins::{LoginRequest, TicketProof, session_id};
use dunlin_members::access::random;
use dunlin_panel::{Login, onward};
use dunlin_state::model::PanelLogin;
use dunlin_trust::{InviteKey, Ticket};
use serde::Deserialize;

use super::EDITION;
use super::openid::{Attempt, refused};
use super::reader::html;

/// The session cookie. Browsers accept a `__Host-` cookie only from this exact host, and only over HTTPS.
pub(super) const SESSION: &str = "__Host-dunlin-panel";

/// The cookie of a login in progress. The request that needs it is a cross-site redirect from the provider.
const ATTEMPT: &str = "__Host-dunlin-login";

/// The path to which the provider redirects.
const RETURN: &str = "/login/return";

const MAX_BODY: usize = 4 * 1024;
const BODY_DEADLINE: Duration = Duration::from_secs(10);

pub(super) fn router<S>(context: Members) -> Router<S> {
    Router::new()
        .route("/login", get(login).post(enter))
        .route("/login/provider", get(provider))
        .route(RETURN, get(returned))
        .route("/logout", post(leave))
        .with_state(context)
}

/// The requested host, with its port if that is not the default.
pub(super) fn host(headers: &HeaderMap, uri: &Uri) -> String {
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

/// The value of a cookie.
pub(super) fn value_of(headers: &HeaderMap, cookie: &str) -> String {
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

/// Reads the body of a client that has no login yet.
pub(super) async fn with_small_body(request: Request) -> Answer<Request> {
    let (head, body) = request.into_parts();
    match tokio::time::timeout(BODY_DEADLINE, axum::body::to_bytes(body, MAX_BODY)).await {
        Ok(Ok(body)) => Ok(Request::from_parts(head, body.into())),
        _ => Err(Failure::new(
            ErrorCode::TooLarge,
            "a login may take 4 KiB and 10 s",
        )),
    }
}

/// Keeps other sites, also the services under the same domain, from logging a browser in or out.
fn check_origin(headers: &HeaderMap) -> Answer<()> {
    match headers
        .get("sec-fetch-site")
        .is_some_and(|site| site == "cross-site" || site == "same-site")
    {
        true => Err(refused("another site has sent this form")),
        false => Ok(()),
    }
}

fn secret() -> Answer<String> {
    Ok(BASE64URL_NOPAD.encode(&random::<32>()?))
}

/// The cookie lasts as long as its session; without one, it is deleted.
fn cookie(context: &Members, session: &str) -> [(HeaderName, String); 1] {
    let (view, now) = (context.authority.directory.view(), wall_millis());
    let grant = view.trust.grants.valid(&session_id(session), now).ok();
    let seconds = grant
        .and_then(|grant| grant.expires_at)
        .map_or(0, |end| (end - now) / 1_000);
    [(
        header::SET_COOKIE,
        format!(
            "{SESSION}={session}; Path=/; Secure; HttpOnly; SameSite=Strict; Max-Age={seconds}"
        ),
    )]
}

fn page(context: &Members, host: String, failure: Option<Failure>) -> Response {
    let status = failure
        .as_ref()
        .map_or(StatusCode::OK, |_| StatusCode::FORBIDDEN);
    let screen = Login {
        edition: EDITION.clone(),
        cluster: host,
        node: context.name.clone(),
        failure: failure.map(|failure| failure.0.message),
        provider: context.authority.directory.view().provider().map(name_of),
    };
    (status, html(screen.page())).into_response()
}

async fn login(State(context): State<Members>, headers: HeaderMap, uri: Uri) -> Response {
    page(&context, host(&headers, &uri), None)
}

#[derive(Deserialize)]
struct Typed {
    ticket: String,
}

async fn enter(State(context): State<Members>, request: Request) -> Response {
    let host = host(request.headers(), request.uri());
    let entered = async {
        check_origin(request.headers())?;
        let typed = Form::<Typed>::from_request(with_small_body(request).await?, &()).await;
        let ticket: Ticket = typed.map_err(refused)?.ticket.parse().map_err(refused)?;
        let (session, invite) = (secret()?, InviteKey::of(&ticket.secret));
        let id = session_id(&session);
        let proof = TicketProof {
            invite: invite.id().0,
            id: id.0,
            member: id.0,
            signature: invite.prove(ticket.cluster, &id, &id).0.to_vec(),
            is_browser: true,
        };
        LoginRequest::Ticket(proof).submit(&context).await?;
        Ok((cookie(&context, &session), Redirect::to("/")).into_response())
    };
    entered
        .await
        .unwrap_or_else(|failure| page(&context, host, Some(failure)))
}

async fn provider(State(context): State<Members>, headers: HeaderMap, uri: Uri) -> Response {
    let host = host(&headers, &uri);
    let begun = async {
        let attempt = Attempt {
            secret: secret()?,
            redirect: format!("https://{host}{RETURN}"),
        };
        let address = attempt.address(&context).await?;
        let cookie = format!(
            "{ATTEMPT}={}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age=600",
            attempt.secret
        );
        Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&address)).into_response())
    };
    begun
        .await
        .unwrap_or_else(|failure| page(&context, host, Some(failure)))
}

/// The query parameters of the provider's callback.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Callback {
    state: String,
    code: Option<String>,
    error: String,
}

async fn returned(
    State(context): State<Members>,
    headers: HeaderMap,
    uri: Uri,
    Query(callback): Query<Callback>,
) -> Response {
    let host = host(&headers, &uri);
    let entered = async {
        let attempt = Attempt {
            secret: value_of(&headers, ATTEMPT),
            redirect: format!("https://{host}{RETURN}"),
        };
        attempt.check(&callback.state)?;
        let code = callback.code.ok_or_else(|| {
            refused(format!(
                "the provider refused the login: {:.80}",
                callback.error
            ))
        })?;
        let session = secret()?;
        attempt.finish(&context, code, session_id(&session)).await?;
        Ok((cookie(&context, &session), html(onward("/"))).into_response())
    };
    entered
        .await
        .unwrap_or_else(|failure| page(&context, host, Some(failure)))
}

async fn leave(State(context): State<Members>, headers: HeaderMap, uri: Uri) -> Response {
    let (host, session) = (host(&headers, &uri), value_of(&headers, SESSION));
    if let Err(failure) = check_origin(&headers) {
        return page(&context, host, Some(failure));
    }
    let view = context.authority.directory.view();
    if view
        .trust
        .grants
        .valid(&session_id(&session), wall_millis())
        .is_ok()
        && let Err(Failure(error)) = LoginRequest::Logout(session).submit(&context).await
    {
        let text = format!(
            "this browser is logged out, but a copy of its cookie would work until `dunlin user logout`: {}",
            error.message
        );
        return (
            cookie(&context, ""),
            page(&context, host, Some(refused(text))),
        )
            .into_response();
    }
    (cookie(&context, ""), Redirect::to("/login")).into_response()
}
