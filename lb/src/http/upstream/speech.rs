//! Chooses the version of HTTP in which a replica gets a request.
//!
//! A route may state the version. Otherwise gRPC uses HTTP/2, and the rest HTTP/1.1. If a replica has never answered
//! in HTTP/1.1 and breaks a request, two probes show whether it speaks only HTTP/2. It cannot have acted on the request
//! then, so even a `POST` is sent again.

use std::time::Duration;

use dunlin_model::HttpProtocol;
use hyper::body::Body as _;
use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue, TE};
use hyper::{Request, Uri, Version};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::super::body::Upload;
use super::super::replay;
use super::{Call, Upstreams};
use crate::proxy::{HttpVersions, Lease};

/// A request that names no resource, so a server does nothing for it (RFC 9110, 9.3.7).
const PROBE_OF_ONE: &[u8] =
    b"OPTIONS * HTTP/1.1\r\nHost: localhost\r\nUser-Agent: dunlin-probe\r\nConnection: close\r\n\r\n";

/// The preface and an empty `SETTINGS` frame. A server of HTTP/2 answers with its own settings (RFC 9113, 3.4).
const PROBE_OF_TWO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// How long a request waits for a probe. A later request tries again.
const PROBE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum Speech {
    /// HTTP/1.1: one request at a time per connection.
    One,
    /// HTTP/2: many requests per connection, as gRPC needs.
    Two,
}

/// The versions that suit a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Choice {
    Only(Speech),
    /// HTTP/1.1, unless the replica speaks only HTTP/2.
    PreferOne,
    /// HTTP/2 if the replica speaks it.
    PreferTwo,
}

/// The start of a replica's answer to a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reply {
    /// A frame of HTTP/2 about the whole connection.
    Frame,
    Other,
    /// It has closed the connection, or refused the version in the TLS handshake.
    Closed,
}

impl Choice {
    pub(in super::super) fn of_route(protocol: Option<HttpProtocol>) -> Self {
        match protocol {
            Some(HttpProtocol::Http1) => Self::Only(Speech::One),
            Some(HttpProtocol::Http2) => Self::Only(Speech::Two),
            Some(HttpProtocol::Unknown) | None => Self::PreferOne,
        }
    }

    pub(in super::super) fn of(
        request: &Request<Upload>,
        protocol: Option<HttpProtocol>,
        is_upgrade: bool,
    ) -> Self {
        let headers = request.headers();
        // HTTP/2 has no upgrades.
        if is_upgrade {
            return Self::Only(Speech::One);
        }
        if protocol.is_some() {
            return Self::of_route(protocol);
        }
        if has_type(headers, "application/grpc") {
            return Self::Only(Speech::Two);
        }
        // Such a call may stream in both directions, which needs HTTP/2, and it could not be sent a second time.
        if !replay::fits(&request.body().size_hint()) && is_call_for_any_version(headers) {
            return Self::PreferTwo;
        }
        Self::PreferOne
    }

    pub(super) fn speech(self, versions: &HttpVersions) -> Speech {
        match self {
            Self::Only(speech) => speech,
            Self::PreferTwo if versions.two.get() == Some(true) => Speech::Two,
            Self::PreferOne | Self::PreferTwo if versions.one.get() == Some(false) => Speech::Two,
            Self::PreferOne | Self::PreferTwo => Speech::One,
        }
    }
}

/// Whether the content type is `name`, with or without a suffix such as `+proto` and parameters.
fn has_type(headers: &HeaderMap, name: &str) -> bool {
    let value = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let start = value.and_then(|value| value.split(|byte| b"+; \t".contains(byte)).next());
    start.is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
}

/// Connect and gRPC-Web work over every version of HTTP.
fn is_call_for_any_version(headers: &HeaderMap) -> bool {
    let types = [
        "application/connect",
        "application/grpc-web",
        "application/grpc-web-text",
    ];
    headers.contains_key("connect-protocol-version")
        || types.iter().any(|name| has_type(headers, name))
}

impl Call<'_> {
    /// Whether the request can go to this replica, or to one that is still to come, on a connection of HTTP/1.1.
    pub(super) fn begins_with_one(&self, lease: Option<&Lease>) -> bool {
        let speaks_one = lease.and_then(|lease| lease.ends.versions.one.get());
        match self.choice {
            Choice::Only(speech) => speech == Speech::One,
            Choice::PreferOne => speaks_one != Some(false),
            Choice::PreferTwo => false,
        }
    }

    pub(super) fn needs_probe(&self, lease: &Lease) -> bool {
        self.choice == Choice::PreferTwo && lease.ends.versions.two.get().is_none()
    }

    /// Whether a request in this version may turn out to be one that the replica cannot read.
    pub(super) fn is_unsure(&self, lease: &Lease, speech: Speech) -> bool {
        speech == Speech::One
            && !matches!(self.choice, Choice::Only(_))
            && lease.ends.versions.one.get() != Some(true)
    }

    /// Gives a request the form of a version, whichever form it has.
    pub(super) fn translate(&self, request: &mut Request<Upload>, speech: Speech) {
        let is_grpc = || has_type(request.headers(), "application/grpc");
        if self.trailers && (speech == Speech::Two || is_grpc()) {
            let value = HeaderValue::from_static("trailers");
            request.headers_mut().insert(TE, value);
        }
        match speech {
            Speech::One => to_one(request),
            Speech::Two => to_two(request, if self.secure { "https" } else { "http" }),
        }
    }
}

pub(in super::super) fn to_one(request: &mut Request<Upload>) {
    if let Some(authority) = request.uri().authority() {
        if let Ok(host) = HeaderValue::from_str(authority.as_str()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
    }
    *request.version_mut() = Version::HTTP_11;
}

fn to_two(request: &mut Request<Upload>, scheme: &str) {
    if request.version() == Version::HTTP_2 {
        return;
    }
    let host = request.headers_mut().remove(HOST);
    let authority = host.as_ref().and_then(|host| host.to_str().ok());
    let path = request.uri().path_and_query();
    let uri = Uri::builder()
        .scheme(scheme)
        .authority(authority.unwrap_or("localhost"))
        .path_and_query(path.map_or("/", |path| path.as_str()));
    if let Ok(uri) = uri.build() {
        *request.uri_mut() = uri;
    }
    *request.version_mut() = Version::HTTP_2;
}

impl Upstreams {
    /// Finds out whether the replica speaks HTTP/2, if the request prefers that.
    pub(super) async fn learn(&self, call: &Call<'_>, lease: &Lease) {
        if call.needs_probe(lease)
            && let Some(reply) = self.probe(call, lease, Speech::Two).await
        {
            lease.ends.versions.two.set(reply == Reply::Frame);
        }
    }

    /// Whether a replica that has broken a connection of HTTP/1.1 cannot read that version at all.
    pub(super) async fn speaks_only_two(&self, call: &Call<'_>, lease: &Lease) -> bool {
        let versions = &lease.ends.versions;
        if let Some(speaks_one) = versions.one.get() {
            return !speaks_one;
        }
        // In this order, since a replica that is just ending closes the first probe too, but answers no second one.
        let to_one = self.probe(call, lease, Speech::One).await;
        let only_two = matches!(to_one, Some(Reply::Frame | Reply::Closed))
            && self.probe(call, lease, Speech::Two).await == Some(Reply::Frame);
        if only_two {
            versions.two.set(true);
            versions.one.set(false);
        }
        only_two
    }

    /// `None` if the replica takes no connection, or is silent.
    async fn probe(&self, call: &Call<'_>, lease: &Lease, speech: Speech) -> Option<Reply> {
        let question = match speech {
            Speech::One => PROBE_OF_ONE,
            Speech::Two => PROBE_OF_TWO,
        };
        let probing = async {
            let stream = self.dial(call, &lease.target).await.ok()?;
            let Ok(mut stream) = self.secure(stream, call, &lease.target, speech).await else {
                return Some(Reply::Closed);
            };
            // A server that closes at once may still have answered.
            let _closed = stream.write_all(question).await;
            let _closed = stream.flush().await;
            let mut start = Vec::new();
            let _reset = stream.take(9).read_to_end(&mut start).await;
            Some(match start[..] {
                [] => Reply::Closed,
                // `SETTINGS` or `GOAWAY` on stream 0.
                [0, _, _, 4 | 7, _, 0, 0, 0, 0] => Reply::Frame,
                _ => Reply::Other,
            })
        };
        let probing = lease.ends.lost.run_until_cancelled(probing);
        timeout(PROBE_TIME, probing).await.ok()??
    }
}
