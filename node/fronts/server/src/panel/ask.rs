//! Calls this node's API on behalf of a panel user.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{Method, Request, header};
use axum::response::Response;
use dunlin_api::routes::Target;
use dunlin_api::{Empty, ErrorBody, ErrorCode, ItemRequest, Operation};
use dunlin_base::Caller;
use dunlin_panel::Found;
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::shell::Shells;

type Named<O> = <<O as Operation>::Target as Target>::Borrowed;
type Reply<'a, O> = BoxFuture<'a, Result<<O as Operation>::Response, ErrorBody>>;

/// Capacity of the response cache: a few entries per user.
const MAX_KEPT: usize = 64;

#[derive(Clone)]
pub(super) struct Api {
    router: Router,
    caller: Caller,
    kept: Arc<Kept>,
}

/// State that the panel keeps between requests.
#[derive(Default)]
pub(super) struct Kept {
    /// Cached responses that are slow to get from other nodes or repositories, newest last.
    answers: Mutex<VecDeque<Answer>>,
    /// The requests in flight.
    open: Mutex<BTreeSet<Question>>,
    /// Signalled when one of those requests ends.
    ended: Notify,
    /// Counts cache invalidations. A response that was in flight during one is not cached.
    forgotten: AtomicU64,
    /// The results of the last registry lookup.
    pub(super) found: Mutex<Option<Found>>,
    pub(super) shells: Shells,
}

impl Kept {
    fn answer(&self, question: &Question) -> Option<(Instant, Bytes)> {
        let answers = lock(&self.answers);
        let known = answers.iter().find(|answer| answer.question == *question);
        known.map(|known| (known.at, known.body.clone()))
    }
}

/// The cache key: the caller and the request's name.
type Question = (String, String);

struct Answer {
    question: Question,
    at: Instant,
    body: Bytes,
}

/// How long a cached response stays fresh, and how long a page waits for a new one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Patience {
    pub(super) fresh: Duration,
    pub(super) wait: Duration,
}

impl Api {
    pub(super) fn new(router: Router, caller: Caller, kept: Arc<Kept>) -> Self {
        Self {
            router,
            caller,
            kept,
        }
    }

    /// The user on behalf of which requests are made.
    pub(super) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Sends a request and returns a successful response.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        kind: &str,
        body: Body,
    ) -> Result<Response, ErrorBody> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, kind)
            .extension(self.caller.clone())
            .body(body);
        let request = request.map_err(|error| {
            let text = format!("this cannot be asked for: {error}");
            ErrorBody::new(ErrorCode::BadRequest, text)
        })?;
        let service = TowerToHyperService::new(self.router.clone());
        let Ok(response) = service.call(request).await;
        if response.status().is_success() {
            return Ok(response);
        }
        let body = whole(response).await?;
        Err(
            serde_json::from_slice(&body).unwrap_or_else(|_no_error_body| {
                let text = String::from_utf8_lossy(&body).into_owned();
                ErrorBody::new(ErrorCode::Internal, text)
            }),
        )
    }

    async fn bytes(&self, path: &str) -> Result<Bytes, ErrorBody> {
        let sent = self.send(Method::GET, path, "", Body::empty());
        whole(sent.await?).await
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ErrorBody> {
        read(&self.bytes(path).await?)
    }

    pub(super) async fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
    ) -> Result<T, ErrorBody> {
        let body = serde_json::to_vec(body);
        let body = body.map_err(|error| ErrorBody::new(ErrorCode::Internal, error.to_string()))?;
        let sent = self.send(Method::POST, path, "application/json", body.into());
        read(&whole(sent.await?).await?)
    }

    /// Performs an operation of the table.
    pub(super) fn call<O: Operation>(
        &self,
        target: &Named<O>,
        query: &O::Query,
        body: &O::Body,
    ) -> Reply<'_, O> {
        let (path, body) = (
            O::path(target, query),
            serde_json::to_vec(body).unwrap_or_default(),
        );
        let method = O::ROUTE.method.parse().unwrap_or_default();
        Box::pin(async move {
            read(
                &whole(
                    self.send(method, &path, "application/json", body.into())
                        .await?,
                )
                .await?,
            )
        })
    }

    /// For an operation without a body, with its default query.
    pub(super) fn ask<O: Operation<Body = Empty, Query: Default>>(
        &self,
        target: &Named<O>,
    ) -> Reply<'_, O> {
        self.call::<O>(target, &Default::default(), &Empty {})
    }

    pub(super) fn query<O: Operation<Body = Empty>>(
        &self,
        target: &Named<O>,
        query: &O::Query,
    ) -> Reply<'_, O> {
        self.call::<O>(target, query, &Empty {})
    }

    pub(super) fn submit<O: Operation<Query = Empty>>(
        &self,
        target: &Named<O>,
        body: &O::Body,
    ) -> Reply<'_, O> {
        self.call::<O>(target, &Empty {}, body)
    }

    /// A cached request, for pages that cannot wait long. Returns a stale response, or `None`, if no new one arrives in
    /// time. `name` is the cache key: the path without the parts that vary between page loads.
    async fn kept(&self, name: &str, path: &str, patience: Patience) -> Option<Bytes> {
        let question = (self.caller.author(), name.to_owned());
        let until = tokio::time::Instant::now() + patience.wait;
        let mut is_asked = false;
        loop {
            // Subscribe first, so that the end of the request is not missed.
            let ended = self.kept.ended.notified();
            let known = self.kept.answer(&question);
            if let Some((at, body)) = &known
                && at.elapsed() < patience.fresh
            {
                return Some(body.clone());
            }
            let known = known.map(|(_, body)| body);
            if is_asked && !lock(&self.kept.open).contains(&question) {
                return known;
            }
            if !is_asked && lock(&self.kept.open).insert(question.clone()) {
                // The request continues after this page stops waiting, so that the next page load has the response.
                tokio::spawn(self.clone().renew(question.clone(), path.to_owned()));
            }
            is_asked = true;
            if timeout_at(until, ended).await.is_err() {
                return known;
            }
        }
    }

    async fn renew(self, question: Question, path: String) {
        let forgotten = self.kept.forgotten.load(Ordering::Relaxed);
        let body = self.bytes(&path).await;
        let is_valid = self.kept.forgotten.load(Ordering::Relaxed) == forgotten;
        if let Some(body) = body.ok().filter(|_| is_valid) {
            let mut answers = lock(&self.kept.answers);
            answers.retain(|answer| answer.question != question);
            if answers.len() == MAX_KEPT {
                answers.pop_front();
            }
            answers.push_back(Answer {
                question: question.clone(),
                at: Instant::now(),
                body,
            });
        }
        lock(&self.kept.open).remove(&question);
        self.kept.ended.notify_waiters();
    }

    pub(super) async fn get_kept<T: DeserializeOwned>(
        &self,
        path: &str,
        patience: Patience,
    ) -> Option<T> {
        let body = self.kept(path, path, patience).await?;
        serde_json::from_slice(&body).ok()
    }

    /// A cached request for a response with one record per line.
    pub(super) async fn lines_kept<T: DeserializeOwned>(
        &self,
        name: &str,
        path: &str,
        patience: Patience,
    ) -> Vec<T> {
        let body = self.kept(name, path, patience).await.unwrap_or_default();
        records(&body)
    }

    /// Invalidates the cached responses below `path` after an action has changed them.
    pub(super) fn forget(&self, path: &str) {
        let mut answers = lock(&self.kept.answers);
        self.kept.forgotten.fetch_add(1, Ordering::Relaxed);
        answers.retain(|answer| !answer.question.1.starts_with(path));
    }
}

pub(super) fn records<T: DeserializeOwned>(body: &[u8]) -> Vec<T> {
    let lines = body.split(|byte| *byte == b'\n');
    lines
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect()
}

pub(super) async fn whole(response: Response) -> Result<Bytes, ErrorBody> {
    let body = response.into_body().collect().await;
    let body = body.map_err(|error| ErrorBody::new(ErrorCode::Internal, error.to_string()))?;
    Ok(body.to_bytes())
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, ErrorBody> {
    serde_json::from_slice(body)
        .map_err(|error| ErrorBody::new(ErrorCode::Internal, error.to_string()))
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The request that stores a secret or config, with at most one label.
pub(super) fn item(value: &str, label: Option<(&str, String)>) -> ItemRequest {
    let labels = label.map(|(name, value)| [(name.to_owned(), value)].into());
    ItemRequest {
        value: data_encoding::BASE64.encode(value.as_bytes()),
        labels,
        existing: None,
    }
}
