//! One request with its caller, and the kinds of answers.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use dunlin_api::{ErrorCode, Right};
use dunlin_base::streams::Stream;
use dunlin_base::{Answer, Failure};
use dunlin_state::model::{NodeId, PluginKind};
use dunlin_swarm::{Cluster, Filters, invalid, read_time};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http_body_util::combinators::{BoxBody, UnsyncBoxBody};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderValue, TRANSFER_ENCODING};
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::connection::{Access, Hijack, Origin};
use crate::{Docker, engine};

/// The limit for requests that are read. Those that pass through have none.
const MAX_BODY: usize = 1 << 20;

pub(crate) type Body = BoxBody<Bytes, io::Error>;
pub(crate) type Reply = Response<UnsyncBoxBody<Bytes, io::Error>>;

pub(crate) struct Exchange {
    pub(crate) front: Docker,
    pub(crate) access: Access,
    pub(crate) request: Request<Body>,
    /// The version in the path, as in [`engine::version`].
    pub(crate) version: Option<u32>,
    /// Without the version.
    pub(crate) path: String,
    query: BTreeMap<String, String>,
    hijack: mpsc::Sender<Hijack>,
    /// Held while a large body is in memory.
    turn: Option<dunlin_base::turns::Turn>,
}

impl Exchange {
    pub(crate) fn new(
        front: Docker,
        access: Access,
        request: Request<Incoming>,
        hijack: mpsc::Sender<Hijack>,
    ) -> Self {
        // Engines route by the decoded path.
        let path = percent_encoding::percent_decode_str(request.uri().path()).decode_utf8_lossy();
        let versioned = path
            .strip_prefix("/v")
            .and_then(|rest| rest.split_at_checked(rest.find('/')?));
        let versioned =
            versioned.and_then(|(version, rest)| Some((Some(engine::version(version)?), rest)));
        let (version, path) = versioned.unwrap_or((None, &path));
        let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        Self {
            front,
            access,
            version,
            path: path.to_owned(),
            query: query.into_owned().collect(),
            request: request.map(|body| BoxBody::new(body.map_err(io::Error::other))),
            hijack,
            turn: None,
        }
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        !["", "0", "no", "false", "none"].contains(&&*self.text(name).to_ascii_lowercase())
    }

    pub(crate) fn time(&self, name: &str) -> Answer<Option<u64>> {
        match self.text(name) {
            "" => Ok(None),
            text => Ok(Some(read_time(text).ok_or_else(|| {
                invalid(format!("{name}: '{text}' is not a time"))
            })?)),
        }
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    pub(crate) fn filters(&self) -> Answer<Filters> {
        Ok(Filters::read(self.text("filters"))?)
    }

    /// The body, which stays for a later relay.
    pub(crate) async fn json(&mut self) -> Answer<Value> {
        let body = std::mem::take(self.request.body_mut()).into_data_stream();
        self.turn = None;
        let (bytes, turn) = dunlin_base::json::read(body, &self.access.caller, MAX_BODY).await?;
        dunlin_base::json::check_size(&bytes)?;
        let bytes = Bytes::from(bytes);
        self.turn = turn;
        self.replace_body(bytes.clone());
        match bytes.is_empty() {
            true => Ok(json!({})),
            false => Ok(serde_json::from_slice(&bytes)
                .map_err(|error| invalid(format!("invalid JSON: {error}")))?),
        }
    }

    /// A client that is still sending would report a broken pipe instead of the answer.
    pub(crate) async fn drain(&mut self) {
        let body = self.request.body_mut();
        let reading = async { while let Some(Ok(_unread)) = body.frame().await {} };
        let _endless = tokio::time::timeout(engine::PATIENCE, reading).await;
    }

    pub(crate) fn replace_body(&mut self, bytes: impl Into<Bytes>) {
        self.request.headers_mut().remove(CONTENT_LENGTH);
        self.request.headers_mut().remove(TRANSFER_ENCODING);
        *self.request.body_mut() = full(bytes);
    }

    pub(crate) async fn look(&self) -> Answer<Cluster> {
        self.front.look(&self.access.caller).await
    }

    /// The node whose containers the caller lists, if not all.
    pub(crate) fn only(&self) -> Option<NodeId> {
        (self.access.origin == Origin::Mount).then_some(self.front.services.node)
    }

    /// The engine gives root on this host, so its routes are for callers who could get that anyway.
    pub(crate) async fn check_engine(&self) -> Answer<()> {
        let Access {
            caller, has_engine, ..
        } = &self.access;
        let may_deploy = async || match caller.is_local() {
            true => matches!(
                self.front
                    .services
                    .engine
                    .ask(dunlin_base::nodes::own_role)
                    .await
                    .as_deref(),
                Ok("admin" | "operator")
            ),
            false => caller.check(Right::Everywhere, None).is_ok() && caller.bounds().is_none(),
        };
        if *has_engine {
            return Ok(());
        }
        if may_deploy().await {
            return self.check_admission().await;
        }
        let text = format!(
            "{} may not use this node's container engine: that takes access to its socket, or the role 'admin'",
            caller.author()
        );
        Err(Failure::new(ErrorCode::Forbidden, text))
    }

    /// What the engine starts by itself has no specification that admission could check.
    async fn check_admission(&self) -> Answer<()> {
        let (services, caller) = (&self.front.services, &self.access.caller);
        let settings = &services.authority.directory.view().trust.settings;
        let is_checked = settings.images().is_some()
            || settings
                .plugins()
                .any(|one| one.plugin.kind == PluginKind::Admission);
        let is_admin = async || match caller.is_local() {
            true => services
                .engine
                .ask(dunlin_base::nodes::own_role)
                .await
                .is_ok_and(|role| role == "admin"),
            false => caller.check(Right::Admin, None).is_ok(),
        };
        if !is_checked || is_admin().await {
            return Ok(());
        }
        let text = "this cluster checks what is deployed, so only admins use a node's container engine; create a service instead";
        Err(Failure::new(ErrorCode::Forbidden, text))
    }

    /// Whether answers include the objects of this node's engine.
    pub(crate) async fn has_engine(&self) -> bool {
        self.front.services.runtimes.engine_address().is_some() && self.check_engine().await.is_ok()
    }

    /// An object of this node's engine, if it exists and the caller may know.
    pub(crate) async fn local(&self, path: &str) -> Answer<Option<Value>> {
        match self.has_engine().await {
            true => engine::optional(self.front.get(&engine::encode(path)).await),
            false => Ok(None),
        }
    }

    /// The engine's part of a merged answer.
    pub(crate) async fn local_part(&mut self) -> Answer<Value> {
        match self.has_engine().await {
            true => engine::read(self.pass().await?).await,
            false => Ok(Value::Null),
        }
    }

    /// Passes the request to this node's engine.
    pub(crate) async fn pass(&mut self) -> Answer<Reply> {
        self.check_engine().await?;
        self.pass_unchecked().await
    }

    pub(crate) async fn pass_unchecked(&mut self) -> Answer<Reply> {
        let about = self.front.about().await?;
        self.version = Some(
            self.version
                .unwrap_or(about.announced())
                .max(about.oldest)
                .min(about.newest),
        );
        let stream = self.front.dial().await?;
        self.relay(stream).await
    }

    /// Sends the request on, and returns the head of its answer at once.
    pub(crate) async fn relay(&mut self, stream: Stream) -> Answer<Reply> {
        let version = self
            .version
            .map(|version| format!("/v1.{version}"))
            .unwrap_or_default();
        let query = self
            .request
            .uri()
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        let mut request = engine::request(
            self.request.method().as_str(),
            &format!("{version}{}{query}", engine::encode(&self.path)),
            None,
        )?;
        *request.body_mut() = std::mem::take(self.request.body_mut());
        request.headers_mut().extend(self.request.headers().clone());
        request.headers_mut().remove(EXPECT);
        let mut reply = engine::send(stream, request).await?;
        if reply.status() == StatusCode::SWITCHING_PROTOCOLS {
            let target = hyper::upgrade::on(&mut reply)
                .await
                .map_err(engine::broken)?;
            self.lead_to(Box::new(TokioIo::new(target)));
        } else if reply.status() == StatusCode::OK
            && self.request.method() == "POST"
            && ![CONTENT_LENGTH, TRANSFER_ENCODING]
                .iter()
                .any(|name| reply.headers().contains_key(name))
        {
            // A client that attaches without `Upgrade` reads raw bytes, and HTTP/1.0 has no chunks.
            *reply.version_mut() = Version::HTTP_10;
        }
        Ok(reply)
    }

    /// Joins the connection to a stream once the answer is sent.
    pub(crate) fn lead_to(&mut self, target: Stream) {
        let _closed = self
            .hijack
            .try_send((hyper::upgrade::on(&mut self.request), target));
    }
}

pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    BoxBody::new(Full::new(bytes.into()).map_err(|never| match never {}))
}

pub(crate) fn empty(status: u16) -> Reply {
    let mut reply = Reply::default();
    *reply.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    reply
}

pub(crate) fn reply(status: u16, value: &Value) -> Reply {
    let mut reply = empty(status).map(|_| full(dunlin_base::events::line(value)).boxed_unsync());
    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    reply
}

pub(crate) fn ok(value: impl Into<Value>) -> Answer<Reply> {
    Ok(reply(200, &value.into()))
}

pub(crate) fn failed(Failure(body): Failure) -> Reply {
    let status = match body.code {
        ErrorCode::Invalid | ErrorCode::TooLarge => 400,
        ErrorCode::PeerUnreachable | ErrorCode::Busy => 503,
        code => code.status(),
    };
    let hint = body
        .hint
        .map(|hint| format!("; {hint}"))
        .unwrap_or_default();
    reply(status, &json!({"message": body.message + &hint}))
}

pub(crate) fn not_found(text: String) -> Failure {
    Failure::new(ErrorCode::NoSuchItem, text)
}

/// Takes the pieces of a stream, as fast as its client reads.
pub(crate) struct Sink(mpsc::Sender<io::Result<Bytes>>);

impl Sink {
    pub(crate) async fn send(&self, piece: impl Into<Bytes>) {
        // The receiver is dropped only together with the sender's work.
        let _sent = self.0.send(Ok(piece.into())).await;
    }
}

/// A stream whose work ends with its client. A failure cuts it, so that the client does not take it for whole.
pub(crate) fn produce<W: Future<Output = Answer<()>> + Send + 'static>(
    work: impl FnOnce(Sink) -> W,
) -> dunlin_base::ByteStream {
    let (sender, mut pieces) = mpsc::channel(1);
    let work = work(Sink(sender.clone())).then(async move |ended| {
        if let Err(Failure(body)) = ended {
            let _sent = sender.send(Err(io::Error::other(body))).await;
        }
    });
    Box::pin(stream::select(
        stream::poll_fn(move |task| pieces.poll_recv(task)),
        work.into_stream().flat_map(|()| stream::empty()),
    ))
}

pub(crate) fn streamed(kind: &'static str, pieces: dunlin_base::ByteStream) -> Answer<Reply> {
    let mut reply = Response::new(StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync());
    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(reply)
}
