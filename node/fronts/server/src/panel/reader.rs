//! The user of a page, and CSRF protection for actions.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Form;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use dunlin_api::routes::Target;
use dunlin_api::{ErrorBody, ErrorCode, Right};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_panel::{Fields, Frame, Html, Person, Writes};

use super::ask::{Api, Patience};
use super::{EDITION, Panel};

/// The cookie of a browser's session.
pub(super) const COOKIE: &str = "dunlin-panel";

/// The header in which the forwarding proxy passes the cluster's display name.
const CLUSTER: &str = "dunlin-cluster";

/// The header that the script sets on a background refresh. The user is not looking at a blank page then, so the
/// response may take longer.
const LIVE: &str = "dunlin-live";

/// Longest name that is shown.
const MAX_NAME: usize = 64;

/// Marks a request that came through the panel's published host name.
#[derive(Debug, Clone)]
pub(super) struct Published(pub(super) String);

/// The user who requested a page.
pub(super) struct Reader {
    pub(super) frame: Frame,
    pub(super) api: Api,
    is_live: bool,
    /// Where an error page leads: to the page of a form, or to the overview.
    back: String,
}

impl FromRequestParts<Panel> for Reader {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, panel: &Panel) -> Result<Self, Response> {
        let caller = parts.extensions.get::<Caller>();
        let caller = caller.filter(|caller| !caller.is_anonymous()).cloned();
        let caller = caller.ok_or_else(|| {
            let text = "the panel is for users of the cluster only";
            let error = ErrorBody::new(ErrorCode::Forbidden, text).with_hint("run `dunlin panel`");
            page(
                &error,
                dunlin_panel::trouble(&EDITION, "Who are you?", &error),
            )
        })?;
        let name = panel
            .context
            .engine
            .ask(|engine: &Engine| engine.report().name);
        let name = name
            .await
            .map_err(|error| crate::v1::failed(error.into()))?;
        let header = |name| {
            parts
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let site = parts
            .extensions
            .get::<Published>()
            .map(|site| site.0.as_str());
        let cluster = site.or_else(|| header(CLUSTER)).unwrap_or_default();
        let frame = Frame {
            cluster: cluster.chars().take(MAX_NAME).collect(),
            node: name,
            at: wall_millis(),
            person: person(&caller, site.is_some()),
            token: token(&parts.headers)
                .map_or_else(String::new, |token| token.to_hex().to_string()),
            edition: EDITION.clone(),
        };
        Ok(Self {
            frame,
            back: if parts.method == Method::POST {
                parts.uri.path()
            } else {
                "/"
            }
            .to_owned(),
            is_live: parts.headers.contains_key(LIVE),
            api: Api::new(panel.api.clone(), caller, panel.kept.clone()),
        })
    }
}

/// A form that has its session's token.
pub(super) struct Posted(pub(super) Reader, pub(super) Fields);

impl FromRequest<Panel> for Posted {
    type Rejection = Response;

    async fn from_request(request: Request, panel: &Panel) -> Result<Self, Response> {
        let (mut parts, body) = request.into_parts();
        let reader = Reader::from_request_parts(&mut parts, panel).await?;
        let form =
            Form::<BTreeMap<String, String>>::from_request(Request::from_parts(parts, body), panel)
                .await;
        let unread = |_rejection| {
            reader
                .trouble(bad("the form cannot be read, or has more than 2 MB"))
                .into_response()
        };
        // Browsers submit text with CRLF line endings.
        let fields = Fields(
            form.map_err(unread)?
                .0
                .into_iter()
                .map(|(name, value)| (name, value.replace("\r\n", "\n")))
                .collect(),
        );
        reader
            .check(fields.get("token"))
            .map_err(IntoResponse::into_response)?;
        Ok(Self(reader, fields))
    }
}

pub(super) fn bad(text: impl ToString) -> ErrorBody {
    ErrorBody::new(ErrorCode::BadRequest, text.to_string())
}

/// The number in a field, if it is filled in.
pub(super) fn number(
    fields: &Fields,
    name: &str,
    what: &str,
    most: u64,
) -> Result<Option<u64>, ErrorBody> {
    let read = |text: String| {
        text.parse()
            .ok()
            .filter(|number| (1..=most).contains(number))
    };
    fields
        .given(name)
        .map(|text| {
            read(text).ok_or_else(|| bad(format!("{what} must be a number from 1 to {most}")))
        })
        .transpose()
}

impl Reader {
    /// The project, job or volume that a path names.
    pub(super) fn target<T: Target>(&self, (namespace, name): &(String, String)) -> Answer<T> {
        self.or_trouble(T::parse([namespace, name, ""]))
    }

    pub(super) fn needs(&self, right: Right, namespace: &str) -> Answer<()> {
        self.api
            .caller()
            .check(right, Some(namespace))
            .map_err(|refusal| self.trouble(refusal.0))
    }

    /// Refuses a request without this session's CSRF token.
    pub(super) fn check(&self, token: &str) -> Result<(), Trouble> {
        let given = blake3::Hash::from_hex(token).ok();
        let own = blake3::Hash::from_hex(&self.frame.token).ok();
        // Hashes are compared in constant time.
        match own.is_some() && given == own {
            true => Ok(()),
            false => Err(self.trouble(
                ErrorBody::new(ErrorCode::Forbidden, "this form belongs to another session")
                    .with_hint("go back, load the page again, and repeat the action"),
            )),
        }
    }

    /// Builds an error page for the user. The error does not imply that anything has changed.
    pub(super) fn trouble(&self, error: ErrorBody) -> Trouble {
        Trouble(Box::new(page(
            &error,
            self.frame.failure(&error, &self.back),
        )))
    }

    /// How long a page waits for other nodes. The first load returns at once; the next refresh brings the rest.
    pub(super) fn patience(&self, fresh: Duration) -> Patience {
        let wait = match self.is_live {
            true => Duration::from_secs(5),
            false => Duration::from_millis(150),
        };
        Patience { fresh, wait }
    }
}

/// An error page.
pub(super) struct Trouble(Box<Response>);

impl IntoResponse for Trouble {
    fn into_response(self) -> Response {
        *self.0
    }
}

pub(super) type Answer<T> = Result<T, Trouble>;

fn page(error: &ErrorBody, markup: Html) -> Response {
    let status = StatusCode::from_u16(error.code.status());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, html(markup)).into_response()
}

pub(super) fn html(markup: Html) -> impl IntoResponse {
    let kind = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
    (kind, markup.into_string())
}

/// Redirects after an action, so that reloading the page does not repeat the action.
pub(super) fn back(path: &str) -> Redirect {
    Redirect::to(path)
}

/// The CSRF token. It is derived from the session, so no node has to store it.
fn token(headers: &HeaderMap) -> Option<blake3::Hash> {
    let cookies = headers.get_all(header::COOKIE).iter();
    let cookies = cookies.filter_map(|value| value.to_str().ok());
    let mut pairs = cookies
        .flat_map(|value| value.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    let (_, session) = pairs.find(|(name, value)| *name == COOKIE && !value.is_empty())?;
    let key = blake3::derive_key("dunlin panel: token of a session", session.as_bytes());
    Some(blake3::Hash::from_bytes(key))
}

fn person(caller: &Caller, can_leave: bool) -> Person {
    let writes = match caller.confined() {
        _ if !dunlin_api::Verb::ALL
            .into_iter()
            .any(|verb| verb.changes_something() && caller.has(verb)) =>
        {
            Writes::Nowhere
        }
        Some(names) => Writes::In(names.clone()),
        None => Writes::Everywhere,
    };
    Person {
        name: caller.author(),
        writes,
        verbs: dunlin_api::Verb::ALL
            .into_iter()
            .filter(|verb| caller.has(*verb))
            .collect(),
        can_leave,
    }
}
