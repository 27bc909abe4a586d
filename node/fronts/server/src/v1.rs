//! The routes under `/v1`, made from the table of operations. They only translate between HTTP and calls.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Query, RawPathParams, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use axum::{Extension, Json, RequestExt as _, Router};
use dunlin_api::Verb;
use dunlin_api::routes::{self, Target};
use dunlin_api::{
    ARCHIVE_TYPE, EXEC_TYPE, Empty, ErrorCode, FILE_TYPE, LINES_TYPE, METRICS_TYPE, Operation,
    Right, op,
};
use dunlin_base::{Answer, ByteStream, Call, Caller, Failure};
use dunlin_trust::Token;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;

use crate::panel::openid;
use crate::{Subjects, body};

/// One type for all routes, so that axum's generic code is compiled once.
type Endpoint = fn(Arc<Subjects>, Head, Request) -> BoxFuture<'static, Answer<Response>>;

/// What is known of a request before its body is read.
pub(crate) struct Head {
    caller: Caller,
    segments: Vec<String>,
    uri: axum::http::Uri,
}

macro_rules! route_all {
    ($($(#[$doc:meta])* $name:ident: $method:ident $path:literal in $tag:literal needs $right:ident $(to $verb:ident)?,
        $transport:ident($(target $target:ident)? $(query $query:ident)? $(body $body:ident)?) -> $response:ident,
        by $handler:path $(, client $client:ident)?;)*) => {
        fn operations() -> Router<Arc<Subjects>> {
            let mut router = Router::new();
            $(
                let endpoint: Endpoint = |subjects, head, _request| Box::pin(async move {
                    let (body, turn) = read!(head _request $transport $($body)?);
                    let call = head.call::<op::$name, _>(body)?;
                    let shared = Arc::clone(&subjects);
                    let work = async move {
                        let _turn = turn;
                        $handler((*shared).as_ref(), call).await
                    };
                    respond!(subjects work $name $method $transport)
                });
                router = router.route($path, route(MethodFilter::$method, Right::$right, op::$name::ROUTE.verb, endpoint));
            )*
            router
        }
    };
}

macro_rules! read {
    ($head:ident $request:ident frames $($first:ident)?) => {
        (upload($request), ())
    };
    ($head:ident $request:ident tar) => {
        check_type(&$request, &$head.caller, ARCHIVE_TYPE).map(|()| (upload($request), ()))?
    };
    ($head:ident $request:ident file) => {
        check_type(&$request, &$head.caller, FILE_TYPE).map(|()| (upload($request), ()))?
    };
    ($head:ident $request:ident json $body:ident) => {
        body::read($request, &$head.caller).await?
    };
    ($head:ident $request:ident $transport:ident) => {
        (Empty {}, ())
    };
}

macro_rules! respond {
    ($subjects:ident $work:ident $name:ident $method:ident lines) => {
        Ok(typed(LINES_TYPE, Body::from_stream($work.await?)))
    };
    ($subjects:ident $work:ident $name:ident $method:ident frames) => {
        Ok(typed(EXEC_TYPE, Body::from_stream($work.await?)))
    };
    ($subjects:ident $work:ident $name:ident $method:ident text) => {
        Ok(typed(METRICS_TYPE, $work.await?.into()))
    };
    // Reading a project ends with its caller. The operation itself protects the part that writes.
    ($subjects:ident $work:ident $name:ident $method:ident tar) => {
        $work.await.map(json::<op::$name>)
    };
    ($subjects:ident $work:ident $name:ident GET json) => {
        $work.await.map(json::<op::$name>)
    };
    ($subjects:ident $work:ident $name:ident $method:ident $transport:ident) => {{
        let work = Box::pin(async { $work.await.map(json::<op::$name>) });
        $subjects.services.tasks.finish(work).await
    }};
}

dunlin_api::operations!(route_all);

pub(crate) fn router(subjects: Arc<Subjects>) -> Router {
    complete(operations(), subjects)
}

/// The routes for Prometheus.
pub(crate) fn metrics(subjects: Arc<Subjects>) -> Router {
    let endpoint: Endpoint = |subjects, head, _request| {
        Box::pin(async move {
            let text =
                dunlin_monitor::metrics::show(&subjects.monitor, head.call(Empty {})?).await?;
            Ok(typed(METRICS_TYPE, text.into()))
        })
    };
    let metrics = route(MethodFilter::GET, op::Metrics::ROUTE.right, None, endpoint);
    complete(Router::new().route("/metrics", metrics), subjects)
}

fn complete(router: Router<Arc<Subjects>>, subjects: Arc<Subjects>) -> Router {
    router
        .route(routes::HEALTH, get(async || "ok\n"))
        .fallback(async |Extension(caller), request: Request| no_route(&caller, &request, None))
        .method_not_allowed_fallback(async |Extension(caller), request: Request| {
            no_route(&caller, &request, Some(request.method()))
        })
        .with_state(subjects)
}

fn route(
    method: MethodFilter,
    right: Right,
    verb: Option<Verb>,
    endpoint: Endpoint,
) -> MethodRouter<Arc<Subjects>> {
    on(
        method,
        move |State(subjects), mut request: Request| async move {
            if let Some(caller) = request.extensions_mut().get_mut::<Caller>() {
                *caller = caller.to(verb.unwrap_or(Verb::Deploy));
            }
            let answer = match authorize(right, &mut request).await {
                Ok(head) => endpoint(subjects, head, request).await,
                Err(refusal) => Err(refusal),
            };
            answer.unwrap_or_else(failed)
        },
    )
}

/// Refuses a request that its caller may not make, before its body is read.
pub(crate) async fn authorize(right: Right, request: &mut Request) -> Answer<Head> {
    let caller = request.extensions().get::<Caller>().cloned();
    let caller = caller.unwrap_or_else(|| Caller::anonymous(None, "the request has no caller"));
    let parameters = request.extract_parts::<RawPathParams>().await;
    let segments: Vec<String> = parameters
        .iter()
        .flatten()
        .map(|(_, value)| value.to_owned())
        .collect();
    caller.check(right, segments.first().map(String::as_str))?;
    parameters.map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.body_text()))?;
    Ok(Head {
        caller,
        segments,
        uri: request.uri().clone(),
    })
}

impl Head {
    fn call<O: Operation, B>(self, body: B) -> Answer<Call<O, B>> {
        let segments = [0, 1, 2].map(|at| self.segments.get(at).map_or("", String::as_str));
        let target = Target::parse(segments).map_err(Failure)?;
        let query = Query::try_from_uri(&self.uri);
        let Query(query) =
            query.map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.body_text()))?;
        Call::new(self.caller, target, query, body)
    }
}

/// Refuses content types that a web page can send without a CORS preflight. Browsers cannot reach the Unix socket, so
/// local callers are exempt.
fn check_type(request: &Request, caller: &Caller, expected: &str) -> Result<(), Failure> {
    let kind = request.headers().get(header::CONTENT_TYPE);
    if caller.is_local() || kind.is_some_and(|kind| kind == expected) {
        return Ok(());
    }
    let text = format!("the request needs the header `Content-Type: {expected}`");
    Err(Failure::new(ErrorCode::BadRequest, text))
}

fn upload(request: Request) -> ByteStream {
    let pieces = request.into_body().into_data_stream();
    Box::pin(pieces.map_err(std::io::Error::other))
}

fn json<O: Operation>(response: O::Response) -> Response {
    // `Json` would add a second serializer for every type to the program.
    match serde_json::to_vec(&response) {
        Ok(text) => typed("application/json", text.into()),
        Err(error) => failed(Failure::new(ErrorCode::Internal, error.to_string())),
    }
}

fn typed(kind: &'static str, body: Body) -> Response {
    ([(header::CONTENT_TYPE, kind)], body).into_response()
}

pub(crate) fn failed(Failure(body): Failure) -> Response {
    let status = StatusCode::from_u16(body.code.status());
    (
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        Json(body),
    )
        .into_response()
}

/// Only callers who may read learn which routes exist.
fn no_route(caller: &Caller, request: &Request, method: Option<&Method>) -> Response {
    let path: String = request.uri().path().chars().take(200).collect();
    let text = match method {
        Some(method) => format!("{path} does not take {method}"),
        None => format!("there is no route {path}"),
    };
    let refusal = caller.check(Right::Read, None).err();
    failed(refusal.unwrap_or_else(|| Failure::new(ErrorCode::NoSuchRoute, text)))
}

pub(crate) fn bearer(headers: &HeaderMap) -> Option<Token> {
    let (scheme, token) = headers
        .get(header::AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    token
        .parse()
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("bearer"))
}
