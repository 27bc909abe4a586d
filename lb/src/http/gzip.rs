//! Compresses responses for clients that accept gzip.

use std::io::Write as _;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Body as _, Frame};
use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE,
    ETAG, HeaderMap, HeaderValue, VARY,
};
use hyper::{Response, StatusCode};

use super::body::{Answer, BodyError};

/// Shorter responses do not shrink.
const LEAST: u64 = 1_024;

/// Takes a quarter of the time of the best level, and gives a tenth more bytes.
const LEVEL: Compression = Compression::new(4);

/// Compressible content types. Images, videos and archives are already compressed.
const TYPES: [&str; 12] = [
    "application/javascript",
    "application/json",
    "application/ld+json",
    "application/manifest+json",
    "application/rss+xml",
    "application/wasm",
    "application/x-javascript",
    "application/xml",
    "application/xhtml+xml",
    "font/ttf",
    "image/svg+xml",
    "image/x-icon",
];

pub(super) struct Gzip {
    body: Answer,
    /// `None` when everything has been written.
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// Whether it holds bytes that the client has not seen.
    holds: bool,
}

/// Whether a client accepts gzip.
pub(super) fn takes(request: &HeaderMap) -> bool {
    let words = request.get_all(ACCEPT_ENCODING).iter();
    let words = words.filter_map(|value| value.to_str().ok());
    let mut words = words.flat_map(|value| value.split(','));
    words.any(|word| {
        let (name, weight) = word.split_once(';').unwrap_or((word, ""));
        let weight = weight.trim().strip_prefix("q=").map(str::trim);
        let refused = weight.is_some_and(|weight| weight.parse::<f32>().is_ok_and(|q| q <= 0.0));
        matches!(name.trim(), "gzip" | "*") && !refused
    })
}

fn is_worth(response: &Response<Answer>) -> bool {
    let headers = response.headers();
    let text = |name| {
        headers
            .get(name)
            .and_then(|v: &HeaderValue| v.to_str().ok())
    };
    let kind = text(CONTENT_TYPE).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    // Server-sent events must not wait in the encoder's buffer.
    let known = (kind.starts_with("text/") && kind != "text/event-stream") || TYPES.contains(&kind);
    let length = text(CONTENT_LENGTH).and_then(|length| length.parse().ok());
    let length = length.or_else(|| response.body().size_hint().exact());
    let kept = text(CACHE_CONTROL).is_some_and(|value| value.contains("no-transform"));
    known
        && !kept
        && length.is_none_or(|length: u64| length >= LEAST)
        && !headers.contains_key(CONTENT_ENCODING)
        && response.status() != StatusCode::PARTIAL_CONTENT
        && !response.body().is_end_stream()
}

/// Compresses an answer where that is worth it.
pub(super) fn compressed(mut response: Response<Answer>) -> Response<Answer> {
    if !is_worth(&response) {
        return response;
    }
    let headers = response.headers_mut();
    headers.remove(CONTENT_LENGTH);
    // Byte ranges refer to the uncompressed body.
    headers.remove(ACCEPT_RANGES);
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    // The same content in different bytes needs a weak ETag (RFC 9110, 8.8.1).
    let tag = headers
        .get(ETAG)
        .filter(|tag| tag.as_bytes().starts_with(b"\""));
    let weak = tag.map(|tag| [b"W/", tag.as_bytes()].concat());
    if let Some(Ok(weak)) = weak.map(|weak| HeaderValue::from_bytes(&weak)) {
        headers.insert(ETAG, weak);
    }
    response.map(|body| {
        Answer::Gzip(Box::new(Gzip {
            body,
            encoder: Some(GzEncoder::new(Vec::new(), LEVEL)),
            holds: false,
        }))
    })
}

impl Gzip {
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let Some(encoder) = &mut self.encoder else {
                return Poll::Ready(None);
            };
            let polled = Pin::new(&mut self.body).poll_frame(cx);
            let written = match polled {
                Poll::Ready(Some(Ok(frame))) => {
                    // Drops trailers: outside gRPC, clients do not need them.
                    let data = frame.into_data().unwrap_or_default();
                    self.holds |= !data.is_empty();
                    encoder.write_all(&data).map(|()| take(encoder.get_mut()))
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => self
                    .encoder
                    .take()
                    .map_or(Ok(Vec::new()), GzEncoder::finish),
                // Flushes while the service has no more data, so that the client is not kept waiting.
                Poll::Pending if take(&mut self.holds) => {
                    encoder.flush().map(|()| take(encoder.get_mut()))
                }
                Poll::Pending => return Poll::Pending,
            };
            match written {
                Ok(bytes) if bytes.is_empty() => {}
                Ok(bytes) => return Poll::Ready(Some(Ok(Frame::data(bytes.into())))),
                Err(error) => return Poll::Ready(Some(Err(error.into()))),
            }
        }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.encoder.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;
    use http_body_util::BodyExt as _;

    use super::*;

    fn answer(kind: &'static str, text: String) -> Response<Answer> {
        let mut response = Response::new(Answer::text(text));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        headers.insert(ETAG, HeaderValue::from_static("\"1\""));
        response
    }

    #[tokio::test]
    async fn text_gets_smaller_and_stays_the_same() {
        let text = "hello ".repeat(10_000);
        let smaller = compressed(answer("text/html; charset=utf-8", text.clone()));
        assert_eq!(smaller.headers()[CONTENT_ENCODING], "gzip");
        assert_eq!(smaller.headers()[ETAG], "W/\"1\"");
        let bytes = smaller.into_body().collect().await.unwrap().to_bytes();
        assert!(bytes.len() < 1_000, "{}", bytes.len());
        let mut read = String::new();
        GzDecoder::new(&bytes[..])
            .read_to_string(&mut read)
            .unwrap();
        assert_eq!(read, text);
        for kind in ["image/png", "text/event-stream", "video/mp4"] {
            let same = compressed(answer(kind, text.clone()));
            assert!(!same.headers().contains_key(CONTENT_ENCODING), "{kind}");
        }
    }

    #[test]
    fn clients_say_whether_they_take_it() {
        for (said, expected) in [
            ("gzip, deflate, br", true),
            ("br;q=1.0, gzip;q=0.8", true),
            ("*", true),
            ("gzip;q=0", false),
            ("identity", false),
            ("x-gzip", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(said));
            assert_eq!(takes(&headers), expected, "{said}");
        }
        assert!(!takes(&HeaderMap::new()));
    }
}
