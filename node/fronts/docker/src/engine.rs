//! Requests to this node's container engine and to other nodes' fronts, each on a connection of its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::ErrorCode;
use dunlin_base::streams::Stream;
use dunlin_base::{Answer, Failure};
use dunlin_swarm::{Json, invalid};
use http_body_util::{BodyExt, Limited};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::net::{TcpStream, UnixStream};

use crate::Docker;
use crate::exchange::{Body, Reply, full};

/// The first version of the API with services. Traefik asked for it until 3.6.
pub(crate) const OLDEST: u32 = 24;
/// The version of a node without an engine.
pub(crate) const USUAL: u32 = 41;
/// The newest version that the front has been tested with.
const NEWEST: u32 = 51;

/// Enough for a list of ten thousand containers.
const MAX_ANSWER: usize = 32 << 20;
/// An engine that hangs must not stop the routes of the cluster.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// What an engine says about itself.
pub(crate) struct About {
    address: (String, String),
    pub(crate) oldest: u32,
    pub(crate) newest: u32,
    pub(crate) version: Value,
    pub(crate) ping: HeaderMap,
}

impl About {
    pub(crate) fn announced(&self) -> u32 {
        self.newest.min(NEWEST)
    }
}

/// A version of the API as a number: 41 for `1.41`.
pub(crate) fn version(text: &str) -> Option<u32> {
    let mut parts = text.split('.').map(str::parse::<u32>);
    match (parts.next()?.ok()?, parts.next().unwrap_or(Ok(0)).ok()?) {
        (0, _) => Some(0),
        (1, minor) => Some(minor),
        _ => Some(u32::MAX),
    }
}

pub(crate) fn encode(path: &str) -> String {
    const SPECIAL: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'.')
        .remove(b'-')
        .remove(b'_')
        .remove(b':')
        .remove(b'@');
    utf8_percent_encode(path, SPECIAL).to_string()
}

pub(crate) fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::new(
        ErrorCode::Unavailable,
        format!("the container engine does not answer: {error}"),
    )
}

pub(crate) fn request(method: &str, target: &str, body: Option<&Value>) -> Answer<Request<Body>> {
    let head = Request::builder()
        .method(method)
        .uri(target)
        .header(HOST, "docker");
    let request = match body {
        Some(body) => head
            .header(CONTENT_TYPE, "application/json")
            .body(full(body.to_string())),
        None => head.body(Body::default()),
    };
    Ok(request.map_err(|error| invalid(error.to_string()))?)
}

pub(crate) async fn send(stream: Stream, request: Request<Body>) -> Answer<Reply> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    // The task ends when the answer is read or dropped.
    tokio::spawn(connection.with_upgrades());
    let reply = sender.send_request(request).await.map_err(broken)?;
    Ok(reply.map(|body| body.map_err(io::Error::other).boxed_unsync()))
}

/// The JSON of an answer. An error keeps its status and its message.
pub(crate) async fn read(reply: Reply) -> Answer<Value> {
    let status = reply.status();
    let bytes = Limited::new(reply.into_body(), MAX_ANSWER)
        .collect()
        .await
        .map_err(broken)?
        .to_bytes();
    let value: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if status.is_success() {
        return Ok(value);
    }
    let code = ErrorCode::ALL
        .into_iter()
        .find(|code| code.status() == status.as_u16());
    Err(Failure::new(
        code.unwrap_or(ErrorCode::Internal),
        value["message"].as_str().unwrap_or(status.as_str()),
    ))
}

pub(crate) fn optional<T>(answer: Result<T, impl Into<Failure>>) -> Answer<Option<T>> {
    match answer.map_err(Into::into) {
        Err(Failure(body)) if body.code.status() == 404 => Ok(None),
        answer => answer.map(Some),
    }
}

pub(crate) fn entries(list: Value) -> Vec<Value> {
    match list {
        Value::Array(entries) => entries,
        _ => Vec::new(),
    }
}

pub(crate) fn filtered(path: &str, filters: &Value) -> String {
    format!("{path}filters={}", encode(&filters.to_string()))
}

impl Docker {
    fn address(&self) -> Answer<(String, String)> {
        let absent = || {
            Failure::new(
                ErrorCode::Unavailable,
                format!(
                    "node {} has no container engine that answers",
                    self.services.name
                ),
            )
        };
        self.services.runtimes.engine_address().ok_or_else(absent)
    }

    pub(crate) async fn dial(&self) -> Answer<Stream> {
        let (place, _) = self.address()?;
        Ok(match place.split_once("://").unwrap_or(("unix", &place)) {
            ("unix", path) => Box::new(UnixStream::connect(path).await.map_err(broken)?),
            (_, address) => Box::new(
                TcpStream::connect(address.trim_end_matches('/'))
                    .await
                    .map_err(broken)?,
            ),
        })
    }

    pub(crate) async fn open(
        &self,
        method: &str,
        target: &str,
        body: Option<&Value>,
    ) -> Answer<Reply> {
        send(self.dial().await?, request(method, target, body)?).await
    }

    pub(crate) async fn call(
        &self,
        method: &str,
        target: &str,
        body: Option<&Value>,
    ) -> Answer<Value> {
        read(self.open(method, target, body).await?).await
    }

    pub(crate) async fn get(&self, target: &str) -> Answer<Value> {
        self.call("GET", target, None).await
    }

    pub(crate) async fn about(&self) -> Answer<Arc<About>> {
        let address = self.address()?;
        let asking = async {
            let mut known = self.about.lock().await;
            if let Some(about) = known.as_ref().filter(|about| about.address == address) {
                return Ok(Arc::clone(about));
            }
            let ping = self
                .open("GET", "/_ping", None)
                .await?
                .into_parts()
                .0
                .headers;
            let said = self.get("/version").await?;
            let oldest = version(said["MinAPIVersion"].text()).unwrap_or(OLDEST);
            let newest = version(said["ApiVersion"].text()).unwrap_or(USUAL);
            Ok(Arc::clone(known.insert(Arc::new(About {
                address,
                oldest,
                newest,
                version: said,
                ping,
            }))))
        };
        tokio::time::timeout(PATIENCE, asking)
            .await
            .map_err(broken)?
    }
}
