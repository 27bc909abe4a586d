//! Reads the head of a simple request, and writes the head and the framing of its answer.

use std::io::{self, Write as _};
use std::mem::MaybeUninit;
use std::time::SystemTime;

use bytes::Bytes;
use httparse::Status;
use httpdate::HttpDate;
use hyper::body::Body as _;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, DATE, EXPECT, HeaderMap, HeaderName, HeaderValue,
    TRANSFER_ENCODING, UPGRADE,
};
use hyper::{Method, Request, Response, StatusCode, Uri};

use super::super::body::{Answer, Upload};
use super::super::headers::{write_line, write_number};

/// hyper's limit.
const MAX_HEADERS: usize = 100;

/// The request, if these bytes are exactly one simple request. It uses the memory of `spare`.
pub(super) fn read(bytes: &Bytes, spare: &mut HeaderMap) -> Option<Request<Upload>> {
    let mut room = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut []);
    let length = parsed.parse_with_uninit_headers(bytes, &mut room).ok()?;
    if length != Status::Complete(bytes.len()) || parsed.version != Some(1) {
        return None;
    }
    let mut request = Request::new(Upload::Nothing);
    *request.method_mut() = match parsed.method? {
        "GET" => Method::GET,
        "HEAD" => Method::HEAD,
        _ => return None,
    };
    let path = parsed.path.filter(|path| path.starts_with('/'))?;
    *request.uri_mut() = Uri::from_maybe_shared(bytes.slice_ref(path.as_bytes())).ok()?;
    let headers = request.headers_mut();
    std::mem::swap(headers, spare);
    for header in parsed.headers.iter() {
        let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
        if name == CONNECTION && header.value.eq_ignore_ascii_case(b"keep-alive") {
            // It changes nothing in HTTP/1.1, and would be removed later.
            continue;
        }
        if [
            CONNECTION,
            CONTENT_LENGTH,
            EXPECT,
            TRANSFER_ENCODING,
            UPGRADE,
        ]
        .contains(&name)
        {
            return None;
        }
        let value = HeaderValue::from_maybe_shared(bytes.slice_ref(header.value)).ok()?;
        headers.append(name, value);
    }
    Some(request)
}

/// How the client finds the end of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// The bytes that are still to come.
    Length(u64),
    Chunks,
}

impl Framing {
    /// Writes what comes before a piece of the body, and returns what comes after it.
    pub(super) fn piece(&mut self, out: &mut Vec<u8>, length: usize) -> io::Result<&'static [u8]> {
        let Self::Length(left) = self else {
            write!(out, "{length:X}\r\n")?;
            return Ok(b"\r\n");
        };
        let rest = left.checked_sub(length as u64);
        *left = rest.ok_or_else(|| io::Error::other("a body is longer than it says"))?;
        Ok(b"")
    }

    pub(super) fn end(self, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Chunks => out.write_all(b"0\r\n\r\n"),
            Self::Length(0) => Ok(()),
            Self::Length(_) => Err(io::Error::other("a body is shorter than it says")),
        }
    }
}

/// Whether a route's steps have asked to close the connection.
pub(super) fn says_close(headers: &HeaderMap) -> bool {
    let is_close = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"close");
    let mut all = headers.iter();
    all.any(|(name, value)| name == CONNECTION && is_close(value))
}

/// Writes the head of an answer. The framing follows from the body, whatever the headers say.
pub(super) fn write(
    out: &mut Vec<u8>,
    answer: &Response<Answer>,
    of_head: bool,
    lasts: bool,
) -> Framing {
    let status = answer.status();
    let reason = status.canonical_reason().unwrap_or("<none>");
    for part in ["HTTP/1.1 ", status.as_str(), " ", reason, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    let (mut said, mut has_date) = (None, false);
    for (name, value) in answer.headers() {
        has_date |= name == DATE;
        if name == CONTENT_LENGTH {
            said = Some(value);
        } else if name != CONNECTION && name != TRANSFER_ENCODING {
            write_line(out, name, value);
        }
    }
    let said = || said?.to_str().ok()?.parse().ok();
    let known = answer.body().size_hint().exact();
    let is_empty = status == StatusCode::NO_CONTENT || status == StatusCode::NOT_MODIFIED;
    let length = match (of_head, is_empty) {
        (true, _) => said().or(known.filter(|known| *known > 0)),
        (false, true) => None,
        (false, false) => known.or_else(said),
    };
    if let Some(length) = length {
        out.extend_from_slice(b"Content-Length: ");
        write_number(out, length);
        out.extend_from_slice(b"\r\n");
    }
    let framing = match of_head || is_empty {
        true => Framing::Length(0),
        false => length.map_or(Framing::Chunks, Framing::Length),
    };
    if framing == Framing::Chunks {
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
    }
    if !has_date {
        let _never_fails = write!(out, "Date: {}\r\n", HttpDate::from(SystemTime::now()));
    }
    if !lasts {
        out.extend_from_slice(b"Connection: close\r\n");
    }
    out.extend_from_slice(b"\r\n");
    framing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_whole_request_without_a_body_is_simple() {
        let is_simple = |text: &str| {
            let bytes = Bytes::copy_from_slice(text.as_bytes());
            read(&bytes, &mut HeaderMap::new()).is_some()
        };
        let with = |line: &str| format!("GET /a?b HTTP/1.1\r\nHost: a\r\n{line}\r\n\r\n");
        assert!(is_simple(&with("Connection: Keep-Alive")) && is_simple(&with("X:")));
        for other in [
            with("Content-Length: 0"),
            with("content-length: 5"),
            with("Transfer-Encoding: chunked"),
            with("Transfer-Encoding : chunked"),
            with("Connection: close"),
            with("Connection: keep-alive, X"),
            with("Upgrade: websocket"),
            with("Expect: 100-continue"),
            with(" folded"),
            with("X: 1") + "G",
            with("X: 1").replace("GET", "POST"),
            with("X: 1").replace("1.1", "1.0"),
            with("X: 1").replace("/a", "http://b/a"),
            with("X: 1").replace("\r\n\r\n", "\r\n"),
            with(&["X: 1"; MAX_HEADERS].join("\r\n")),
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(),
        ] {
            assert!(!is_simple(&other), "{other:?}");
        }
    }
}
