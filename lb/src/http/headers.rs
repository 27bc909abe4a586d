//! Hop-by-hop headers, and the headers that identify the client to a service.

use std::net::{IpAddr, SocketAddr};

use dunlin_model::Cidr;
use hyper::Request;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, FORWARDED, HOST, HeaderMap, HeaderName, HeaderValue, TE,
    UPGRADE,
};

use super::Arrival;
use super::router::Headers;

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
    let (name, _port) = split_port(text);
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._[]:".contains(&b);
    match !name.is_empty() && name.bytes().all(allowed) {
        true => Ok((name, written)),
        false => Err(NoHost),
    }
}

/// A host's name and the digits of its port, which may be none.
pub(super) fn split_port(host: &str) -> (&str, &str) {
    let digits = host.bytes().rev().take_while(u8::is_ascii_digit).count();
    let (name, port) = host.split_at(host.len() - digits);
    name.strip_suffix(':')
        .map_or((host, ""), |name| (name, port))
}

/// Whether a header is hop-by-hop (RFC 9110, 7.6.1), or another that a proxy does not forward.
fn is_of_connection(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "expect"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// Removes hop-by-hop headers.
pub(super) fn strip(headers: &mut HeaderMap) {
    if headers.keys().any(is_of_connection) {
        take_hop(headers, |_| false);
    }
}

/// What a client's hop-by-hop headers asked for.
#[derive(Debug, Default)]
pub(super) struct Hop {
    pub(super) trailers: bool,
    /// Another protocol, such as WebSocket.
    pub(super) upgrade: Option<HeaderValue>,
}

/// Removes hop-by-hop headers and the client's claims about itself.
pub(super) fn take_from_client(headers: &mut HeaderMap) -> Hop {
    take_hop(headers, |name| name == FORWARDED || is_client_header(name))
}

/// Removes hop-by-hop headers, and those for which `also` holds. One scan costs less than a lookup for each name.
fn take_hop(headers: &mut HeaderMap, also: impl Fn(&HeaderName) -> bool) -> Hop {
    let (mut hop, mut upgrades, mut gone) = (Hop::default(), false, Vec::new());
    for (name, value) in &*headers {
        if !is_of_connection(name) && !also(name) {
            continue;
        }
        gone.push(name.clone());
        if name == TE {
            hop.trailers |= value == "trailers";
        } else if name == UPGRADE {
            hop.upgrade.get_or_insert_with(|| value.clone());
        } else if name == CONNECTION && value != "keep-alive" {
            let words = value.as_bytes().split(|byte| *byte == b',');
            for named in words.filter_map(|word| HeaderName::from_bytes(word.trim_ascii()).ok()) {
                upgrades |= named == UPGRADE;
                // A peer must not be able to remove the headers that this proxy sets.
                if named != HOST && named != CONTENT_LENGTH {
                    gone.push(named);
                }
            }
        }
    }
    for name in gone {
        headers.remove(name);
    }
    hop.upgrade = hop.upgrade.filter(|_| upgrades);
    hop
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
        || text.bytes().any(|byte| byte == b'_') && {
            let dashes = text.replace('_', "-");
            dashes.starts_with("x-forwarded") || dashes == "x-real-ip" || dashes == "forwarded"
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
    let secure = arrival.secure || says_https(headers);
    if secure && !arrival.secure {
        to.set_port(443);
    }
    Arrival { from, to, secure }
}

/// Whether a proxy in front says that its client has used HTTPS.
pub(super) fn says_https(headers: &HeaderMap) -> bool {
    headers
        .get("x-forwarded-proto")
        .is_some_and(|proto| proto == "https")
}

/// Takes the memory of headers that are no longer needed, unless it is too much for an idle connection to keep.
pub(super) fn emptied(headers: &mut HeaderMap) -> HeaderMap {
    const MOST: usize = 24;
    if headers.capacity() > MOST {
        return HeaderMap::new();
    }
    headers.clear();
    std::mem::take(headers)
}

/// Writes a header of HTTP/1. Its name is in title case, as Go's servers and proxies write it, since some programs
/// compare names case-sensitively.
pub(super) fn write_line(out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
    let mut first = true;
    out.extend(name.as_str().bytes().map(|letter| {
        match std::mem::replace(&mut first, letter == b'-') {
            true => letter.to_ascii_uppercase(),
            false => letter,
        }
    }));
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// `write!` takes ten times as long.
pub(super) fn write_number(out: &mut Vec<u8>, mut number: u64) {
    let start = out.len();
    while number > 0 || out.len() == start {
        out.push(b'0' + (number % 10) as u8);
        number /= 10;
    }
    out[start..].reverse();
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
        take_from_client(request.headers_mut());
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
        let hop = take_from_client(request.headers_mut());
        assert_eq!((hop.trailers, hop.upgrade), (true, None));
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
