//! The panel: a web interface.
//!
//! Pages and forms call the API with the user's own rights ([`ask`]), so the panel has no rights of its own. A proxy in
//! front of it accepts browser connections and identifies the user: either `dunlin panel` on the user's computer, or a
//! node's HTTP proxy. It forwards requests to paths below `/panel`.
//!
//! Each action needs a CSRF token, which is derived from the browser's session. Another site knows neither.

mod actions;
mod ask;
mod deploy;
mod follow;
mod git;
mod jobs;
mod login;
pub(crate) mod openid;
mod pages;
mod projects;
mod reader;
mod rollback;
mod settings;
mod shell;
mod site;
mod templates;
mod volumes;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Path, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use dunlin_panel::ASSETS;
use dunlin_services::Services;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;

use self::ask::Kept;

pub(crate) use openid::SignIn;
pub(crate) use site::site;

/// The content security policy: same-origin resources only, no inline scripts, no framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Cache for a year. Another version of the assets has different paths.
const FOR_EVER: &str = "private, max-age=31536000, immutable";

/// Shorter responses are not worth compressing.
const LEAST_PACKED: u64 = 1_024;

/// Version of the static assets, so that browsers cache them until a node of another release serves different ones.
static EDITION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    for asset in ASSETS {
        hasher.update(asset.content.as_bytes());
    }
    hasher.finalize().to_hex()[..12].to_owned()
});

#[derive(Clone)]
struct Panel {
    context: Services,
    /// The API's router, called in-process.
    api: Router,
    kept: Arc<Kept>,
}

/// The pages, below `/panel`.
pub(crate) fn router(context: Services, api: Router) -> Router {
    let panel = Panel {
        context,
        api,
        kept: Arc::default(),
    };
    let pages = Router::new()
        .route("/", get(pages::overview))
        .route("/nodes", get(pages::nodes).post(actions::node))
        .route("/updates", get(pages::updates).post(actions::updates))
        .route("/volumes", get(pages::volumes).post(volumes::act_in_list))
        .route(
            "/volumes/{namespace}/{name}",
            get(volumes::show).post(volumes::act),
        )
        .route(
            "/recover",
            get(async || reader::back("/")).post(volumes::recover),
        )
        .route("/projects", get(projects::list))
        .route(
            "/projects/{namespace}/{name}",
            get(projects::show).post(projects::act),
        )
        .route(
            "/projects/{namespace}/{name}/git",
            get(git::show).post(git::act),
        )
        .route(
            "/projects/{namespace}/{name}/git/{run}",
            get(git::log).post(git::cancel),
        )
        .route("/templates", get(templates::list))
        .route(
            "/templates/{name}",
            get(templates::show).post(templates::install),
        )
        .route("/git", get(git::new).post(git::add))
        .route("/jobs", get(jobs::list))
        .route("/jobs/{namespace}/{name}", get(jobs::show).post(jobs::act))
        .route("/settings", get(settings::first))
        .route("/settings/{page}", get(settings::show).post(settings::act))
        .route("/events", get(pages::events).post(actions::receiver))
        .route("/deploy", get(deploy::show).post(deploy::deploy))
        .route(
            "/services/{namespace}/{name}",
            get(pages::service).post(actions::service),
        )
        .route("/services/{namespace}/{name}/follow", get(follow::logs))
        .route("/services/{namespace}/{name}/shell", get(pages::shell))
        .route("/services/{namespace}/{name}/exec", post(shell::open))
        .route("/shells/{id}", post(shell::write))
        .route("/live", get(follow::changes))
        .route("/assets/{edition}/{name}", get(asset))
        .fallback(pages::unknown)
        .layer(from_fn(finish))
        .with_state(panel);
    Router::new().nest("/panel", pages)
}

async fn asset(Path((_edition, name)): Path<(String, String)>) -> Response {
    match ASSETS.iter().find(|asset| asset.name == name) {
        Some(asset) => {
            let headers = [
                (header::CONTENT_TYPE, asset.kind),
                (header::CACHE_CONTROL, FOR_EVER),
            ];
            (headers, asset.content).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Adds security headers, and compresses responses that are not streamed.
async fn finish(request: Request, next: Next) -> Response {
    let accepted = request.headers().get(header::ACCEPT_ENCODING);
    let accepted = accepted.and_then(|value| value.to_str().ok());
    let packs = accepted.is_some_and(|accepted| accepted.contains("gzip"));
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    let size = response.body().size_hint().exact();
    let packs = packs && !response.headers().contains_key(header::CONTENT_ENCODING);
    match packs && size.is_some_and(|size| size >= LEAST_PACKED) {
        true => pack(response).await,
        false => response,
    }
}

async fn pack(response: Response) -> Response {
    use std::io::Write as _;
    let (mut head, body) = response.into_parts();
    let whole = match body.collect().await {
        Ok(whole) => whole.to_bytes(),
        Err(error) => {
            tracing::warn!(%error, "a page of the panel is cut");
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        }
    };
    let mut encoder = GzEncoder::new(Vec::with_capacity(whole.len() / 4), Compression::fast());
    // Writing to memory cannot fail.
    let packed = encoder.write_all(&whole).and_then(|()| encoder.finish());
    let Ok(packed) = packed else {
        return Response::from_parts(head, whole.into());
    };
    head.headers
        .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, packed.into())
}
