//! Hop-by-hop headers, and the headers that identify the client to a service.

use std::net::{IpAddr, SocketAddr};

use dunlin_model::Cidr;
use hyper::Request;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, FORWARDED, HOST, HeaderMap, HeaderName,
    HeaderValue, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};

use super::Arrival;
use super::router::Headers;

/// Hop-by-hop headers (RFC 9110, 7.6.1), and others that a proxy does not forward.
static OF_CONNECTION: [HeaderName; 10] = [
    CONNECTION,
    EXPECT,
    HeaderName::from_static("keep-alive"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    HeaderName::from_static("proxy-connection"),
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// The request names no host, or more than one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NoHost;

/// The requested host: in lower case without a port, and as the client wrote it.
pub(super) fn host<B>(request: &Request<B>) -> Result<(String, HeaderValue), NoHost> {
    let mut named = request.headers().get_all(HOST).iter();
    let (first, second) = (named.next(), named.next());
    // The request target's authority overrides the header (RFC 9112, 3.2.2).
    let written = match (request.uri().authority(), first, second) {
        (_, _, Some(_)) | (None, None, None) => return Err(NoHost),
        (Some(authority), _, None) => {
            HeaderValue::try_from(authority.as_str()).map_err(|_bad| NoHost)?
        }
        (None, Some(header), None) => header.clone(),
    };
    let text = written.to_str().map_err(|_bad| NoHost)?;
    let name = match text.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        Some(_) | None => text,
    };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._[]:".contains(&b);
    match !name.is_empty() && name.bytes().all(allowed) {
        true => Ok((name, written)),
        false => Err(NoHost),
    }
}

/// Whether the client asks for another protocol, such as WebSocket.
pub(super) fn is_upgrade(headers: &HeaderMap) -> bool {
    let mut options = headers.get_all(CONNECTION).iter();
    headers.contains_key(UPGRADE)
        && options.any(|value| {
            let words = value.to_str().unwrap_or_default().split(',');
            words
                .into_iter()
                .any(|w| w.trim().eq_ignore_ascii_case("upgrade"))
        })
}

/// Removes hop-by-hop headers.
pub(super) fn strip(headers: &mut HeaderMap) {
    if headers.contains_key(CONNECTION) {
        let words = headers.get_all(CONNECTION).iter();
        let words = words.filter_map(|value| value.to_str().ok());
        let words = words.flat_map(|value| value.split(',')).map(str::trim);
        // These are the usual values, and the headers that they name are removed anyway.
        let named = words.filter(|word| !matches!(*word, "keep-alive" | "close" | "Keep-Alive"));
        let named = named.filter_map(|name| name.parse().ok());
        // A peer must not be able to remove the headers that this proxy sets.
        let named: Vec<HeaderName> = named
            .filter(|name| *name != HOST && *name != CONTENT_LENGTH)
            .collect();
        for name in &named {
            headers.remove(name);
        }
    }
    // Scanning the headers is faster than a hash lookup for each name.
    while let Some(name) = headers.keys().find(|name| OF_CONNECTION.contains(name)) {
        let name = name.clone();
        headers.remove(name);
    }
}

/// Joins cookie headers into one. Browsers send each cookie separately over HTTP/2 and 3, and HTTP/1 servers may read
/// only the first (RFC 9113, 8.2.3).
pub(super) fn join_cookies(headers: &mut HeaderMap) {
    let mut all = headers.get_all(COOKIE).iter();
    if all.next().is_none() || all.next().is_none() {
        return;
    }
    let all = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
    let joined = all.collect::<Vec<&[u8]>>().join(&b"; "[..]);
    if let Ok(joined) = HeaderValue::from_bytes(&joined) {
        headers.insert(COOKIE, joined);
    }
}

/// Whether a header identifies the client, in any spelling: many programs treat `X_Forwarded_For` as `X-Forwarded-For`.
pub(super) fn is_client_header(name: &HeaderName) -> bool {
    let text = name.as_str();
    text.starts_with("x-forwarded")
        || text == "x-real-ip"
        || text.contains('_') && {
            let dashes = text.replace('_', "-");
            dashes.starts_with("x-forwarded") || dashes == "x-real-ip" || dashes == "forwarded"
        }
}

/// Drops the headers in which a client claims an identity.
pub(super) fn remove_client(headers: &mut HeaderMap) {
    let is_claim = |name: &&HeaderName| **name == FORWARDED || is_client_header(name);
    while let Some(name) = headers.keys().find(is_claim) {
        let name = name.clone();
        headers.remove(name);
    }
}

/// The real client, as reported by an upstream proxy. Only proxies that the operator configured are trusted. Each
/// appends its client's address, so the last untrusted address is the client.
pub(super) fn behind_proxy(headers: &HeaderMap, arrival: Arrival, trusted: &[Cidr]) -> Arrival {
    let is_proxy = |ip: IpAddr| trusted.iter().any(|network| network.contains(ip));
    if trusted.is_empty() || !is_proxy(arrival.from.ip()) {
        return arrival;
    }
    let (mut from, mut to) = (arrival.from, arrival.to);
    let said = headers.get_all("x-forwarded-for").iter();
    let said: Vec<&str> = said.filter_map(|value| value.to_str().ok()).collect();
    for word in said.iter().flat_map(|value| value.split(',')).rev() {
        let word = word.trim();
        let ip = word.parse::<IpAddr>().ok();
        let Some(ip) = ip.or_else(|| Some(word.parse::<SocketAddr>().ok()?.ip())) else {
            break;
        };
        from = SocketAddr::new(ip.to_canonical(), 0);
        if !is_proxy(from.ip()) {
            break;
        }
    }
    let proto = headers.get("x-forwarded-proto");
    let secure = arrival.secure || proto.is_some_and(|proto| proto == "https");
    if secure && !arrival.secure {
        to.set_port(443);
    }
    Arrival { from, to, secure }
}

impl Headers for HeaderMap {
    fn has(&self, name: &str, value: &str) -> bool {
        self.get_all(name)
            .iter()
            .any(|v| v.as_bytes() == value.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::super::identity::Identity;
    use super::*;

    fn request(uri: &str, headers: &[(&'static str, &'static str)]) -> Request<()> {
        let mut request = Request::new(());
        *request.uri_mut() = uri.parse().unwrap();
        for (name, value) in headers {
            request
                .headers_mut()
                .append(*name, HeaderValue::from_static(value));
        }
        request
    }

    #[test]
    fn the_host_is_one_name() {
        let of = |uri, headers: &[_]| host(&request(uri, headers)).map(|(name, _)| name);
        assert_eq!(
            of("/", &[("host", "App.Example.org:8080")]).unwrap(),
            "app.example.org"
        );
        assert_eq!(of("/", &[("host", "a.org.")]).unwrap(), "a.org");
        assert_eq!(of("http://b.org/x", &[("host", "a.org")]).unwrap(), "b.org");
        assert_eq!(of("/", &[("host", "[::1]:80")]).unwrap(), "[::1]");
        for bad in [
            vec![],
            vec![("host", "a.org"), ("host", "b.org")],
            vec![("host", "a.org/x")],
            vec![("host", "a org")],
            vec![("host", "")],
        ] {
            assert_eq!(of("/", &bad), Err(NoHost), "{bad:?}");
        }
    }

    #[test]
    fn a_client_cannot_set_its_own_identity() {
        let mut request = request(
            "/",
            &[
                ("host", "a.org"),
                ("x-forwarded-for", "1.2.3.4"),
                ("x_forwarded_for", "1.2.3.4"),
                ("x-forwarded-user", "root"),
                ("x-real_ip", "1.2.3.4"),
                ("forwarded", "for=1.2.3.4"),
                ("x-other", "stays"),
            ],
        );
        let (from, to) = ([10, 0, 0, 9], [10, 0, 0, 1]);
        let arrival = Arrival {
            from: (from, 5000).into(),
            to: (to, 8443).into(),
            secure: true,
        };
        let host = HeaderValue::from_static("a.org");
        remove_client(request.headers_mut());
        Identity::new(&arrival, &host).insert(request.headers_mut());
        let mut all: Vec<(&str, &str)> = request
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
            .collect();
        all.sort_unstable();
        let expected = [
            ("host", "a.org"),
            ("x-forwarded-for", "10.0.0.9"),
            ("x-forwarded-host", "a.org"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-proto", "https"),
            ("x-other", "stays"),
            ("x-real-ip", "10.0.0.9"),
        ];
        assert_eq!(all, expected);
    }

    #[test]
    fn what_concerns_one_connection_stays_there() {
        let mut request = request(
            "/",
            &[
                ("host", "a.org"),
                ("connection", "close, X-Mine, Host"),
                ("x-mine", "1"),
                ("te", "trailers"),
                ("upgrade", "h2c"),
            ],
        );
        assert!(!is_upgrade(request.headers()));
        strip(request.headers_mut());
        let left: Vec<&str> = request.headers().keys().map(HeaderName::as_str).collect();
        assert_eq!(left, ["host"]);
    }

    #[test]
    fn proxies_are_believed_that_the_owner_names() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        let of = |from: [u8; 4], said: &'static str| {
            let headers = [("x-forwarded-for", said), ("x-forwarded-proto", "https")];
            let arrival = Arrival {
                from: (from, 5000).into(),
                to: ([10, 0, 0, 1], 80).into(),
                secure: false,
            };
            let found = behind_proxy(request("/", &headers).headers(), arrival, &trusted);
            (found.from.ip().to_string(), found.secure)
        };
        let client = |ip: &str| (ip.to_owned(), true);
        assert_eq!(of([10, 0, 0, 9], "192.0.2.7"), client("192.0.2.7"));
        assert_eq!(
            of([10, 0, 0, 9], "6.6.6.6, 192.0.2.7, 10.0.0.8"),
            client("192.0.2.7")
        );
        assert_eq!(of([10, 0, 0, 9], "[2001:db8::1]:99"), client("2001:db8::1"));
        assert_eq!(of([10, 0, 0, 9], "10.0.0.7"), client("10.0.0.7"));
        assert_eq!(of([10, 0, 0, 9], "nobody"), client("10.0.0.9"));
        assert_eq!(
            of([192, 0, 2, 1], "6.6.6.6"),
            ("192.0.2.1".to_owned(), false)
        );
    }

    #[test]
    fn cookies_become_one_header() {
        let mut request = request("/", &[("cookie", "a=1"), ("cookie", "b=2"), ("x", "y")]);
        join_cookies(request.headers_mut());
        let all: Vec<_> = request.headers().get_all(COOKIE).iter().collect();
        assert_eq!(all, ["a=1; b=2"]);
    }
}
