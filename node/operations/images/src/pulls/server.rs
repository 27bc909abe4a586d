//! A loopback registry with one image. Its repository has a random name, so other users of the host cannot pull it.

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::Pull;

type Answer = Response<StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>>;

/// Connections of the engine at a time.
const MAX_CONNECTIONS: usize = 16;

/// A registry that is open until this is dropped.
pub(crate) struct Offer {
    /// The reference by which the engine pulls the image.
    pub(crate) reference: String,
    _open: AbortOnDropHandle<()>,
}

pub(super) async fn open(pull: Arc<Pull>, digest: &str) -> io::Result<Offer> {
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).map_err(io::Error::other)?;
    let name = HEXLOWER.encode(&secret);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    let reference = format!("127.0.0.1:{port}/{name}@{digest}");
    let serving = serve(listener, pull, Arc::from(format!("/v2/{name}/")));
    Ok(Offer {
        reference,
        _open: AbortOnDropHandle::new(tokio::spawn(serving)),
    })
}

async fn serve(listener: TcpListener, pull: Arc<Pull>, prefix: Arc<str>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of file descriptors: the engine falls back to the real registry.
            return;
        };
        while connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        while connections.try_join_next().is_some() {}
        let (pull, prefix) = (Arc::clone(&pull), Arc::clone(&prefix));
        let service = service_fn(move |request| {
            let (pull, prefix) = (Arc::clone(&pull), Arc::clone(&prefix));
            async move { Ok::<_, Infallible>(answer(&pull, &prefix, &request).await) }
        });
        connections.spawn(async move {
            // The engine tries TLS first, and closes connections as it likes.
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            let _ended = connection.await;
        });
    }
}

async fn answer(pull: &Arc<Pull>, prefix: &str, request: &Request<Incoming>) -> Answer {
    let path = request.uri().path();
    if path == "/v2/" {
        return whole(
            StatusCode::OK,
            "application/json",
            Bytes::from_static(b"{}"),
        );
    }
    let named = path
        .strip_prefix(prefix)
        .and_then(|rest| rest.split_once('/'));
    let is_head = request.method() == Method::HEAD;
    match named {
        Some(("manifests", digest)) => match pull.manifest(digest).await {
            Ok((kind, text)) => {
                let mut answer = whole(StatusCode::OK, &kind, text);
                if let Ok(digest) = digest.parse() {
                    answer.headers_mut().insert("docker-content-digest", digest);
                }
                answer
            }
            Err(reason) => {
                tracing::debug!(reason, "a registry gives no manifest");
                empty(StatusCode::BAD_GATEWAY)
            }
        },
        Some(("blobs", digest)) => {
            let from = request.headers().get(RANGE);
            let from = from.and_then(|from| from.to_str().ok());
            blob(pull, digest, from, is_head)
        }
        _ => empty(StatusCode::NOT_FOUND),
    }
}

fn blob(pull: &Arc<Pull>, digest: &str, range: Option<&str>, is_head: bool) -> Answer {
    let Some(blob) = pull.blob(digest) else {
        return empty(StatusCode::NOT_FOUND);
    };
    let size = blob.size;
    let from = range.and_then(|range| {
        range
            .strip_prefix("bytes=")?
            .strip_suffix('-')?
            .parse()
            .ok()
    });
    let from = from.filter(|from| *from < size);
    let mut answer = match is_head {
        true => empty(StatusCode::OK),
        false => {
            let pieces = blob
                .read(from.unwrap_or(0))
                .map(|piece| piece.map(Frame::data));
            Response::new(StreamBody::new(pieces.boxed()))
        }
    };
    let headers = answer.headers_mut();
    headers.insert(CONTENT_LENGTH, (size - from.unwrap_or(0)).into());
    if let Some(from) = from
        && let Ok(range) = format!("bytes {from}-{}/{size}", size - 1).parse()
    {
        headers.insert(CONTENT_RANGE, range);
        *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    answer
}

fn whole(status: StatusCode, kind: &str, text: Bytes) -> Answer {
    let length = text.len();
    let pieces = stream::once(std::future::ready(Ok(Frame::data(text))));
    let mut answer = Response::new(StreamBody::new(pieces.boxed()));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_LENGTH, length.into());
    if let Ok(kind) = kind.parse() {
        answer.headers_mut().insert(CONTENT_TYPE, kind);
    }
    answer
}

fn empty(status: StatusCode) -> Answer {
    whole(status, "text/plain", Bytes::new())
}
