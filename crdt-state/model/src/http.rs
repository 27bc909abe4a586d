//! Routes by which the cluster's HTTP proxy forwards requests to a service, by host and path.
//!
//! Proxies of different releases read the same routes. A proxy must not skip a part of a route that it does not
//! understand, because that part may be the access control. Unrecognized conditions and steps are therefore kept as
//! unknown, and the proxy does not serve such a route.

mod patterns;
mod step;

use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::patterns::HttpPatterns;
use self::step::check_regex;
pub use self::step::{HttpAddress, HttpStep, http_statuses, is_costly_password};
use super::Cidr;

/// Limit per service.
pub const MAX_HTTP_ROUTES: usize = 64;

/// Limit for a route's conditions, and for its steps.
const MAX_PARTS: usize = 32;

/// Limit for a path, a header or another text of a route, in bytes.
const MAX_HTTP_TEXT: usize = 4096;

/// Longest host name, in characters (RFC 1035).
const MAX_HOST: usize = 253;

/// A rule that routes HTTP requests for a host to a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpRoute {
    /// The requested host name, in lower case; `*.example.org` matches all names one label below. When empty, matches
    /// any name that no other route has.
    pub host: String,
    /// The path prefix; matches any path when empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// The service's port as given in its specification; its first TCP port when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Further conditions that a request must meet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub when: Vec<HttpCondition>,
    /// Among matching routes the highest priority wins, then the longest path, then the most conditions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// Steps applied to a request, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<HttpStep>,
    /// The cookie that pins a client to the replica that first answered it: its name, then its attributes after
    /// semicolons as in `Set-Cookie`. No sticky sessions when empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub sticky: String,
    /// Whether responses are compressed for clients that accept it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// The source of the certificate, see [`HttpRoute::certificate`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    /// Whether requests without TLS are answered too, and not redirected to HTTPS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub plain: bool,
    /// Whether requests without TLS never reach the service, even while the host has no trusted certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub https_only: bool,
    /// Whether the route was derived from labels for another proxy, which may be obsolete. If another namespace owns
    /// the host name, the route is dropped and the deploy continues.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub yields: bool,
    /// The named endpoint of the service whose members share the requests; none when empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub endpoint: String,
    /// The protocol in which the service gets all requests. When absent, gRPC uses HTTP/2, and other requests use
    /// HTTP/1.1 unless a replica speaks only HTTP/2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<HttpProtocol>,
    /// Set by a deploy for a service that has left its file: the route serves only until another service with the same
    /// route has a ready replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outgoing: bool,
}

/// The version of HTTP between the proxy and a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum HttpProtocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2, which is called h2c without TLS.
    Http2,
    /// A protocol from a later release.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HttpCertificate<'a> {
    /// A public certificate if the cluster may order one, otherwise one from the cluster's own authority.
    Auto,
    Acme,
    /// Issued by the cluster's own certificate authority.
    Internal,
    /// A secret of the service's namespace with a certificate chain and its key.
    Secret(&'a str),
    /// The host is served without TLS.
    Off,
    /// A source that this release does not know.
    Unknown,
}

/// A condition that a request must meet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum HttpCondition {
    /// The path equals the value.
    Path {
        /// The path.
        value: String,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The path starts with the value.
    PathPrefix {
        /// The prefix.
        value: String,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The request uses this method.
    Method {
        /// The method, in upper case.
        value: String,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The request has a header with this value.
    Header {
        /// The header's name.
        name: String,
        /// The header's value.
        value: String,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The request has this query parameter.
    Query {
        /// The parameter's name.
        name: String,
        /// The parameter's value; any when absent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value: Option<String>,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The client's address is in this network.
    Client {
        /// The network.
        #[cfg_attr(feature = "openapi", schema(value_type = String))]
        value: Cidr,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The requested host name matches a regular expression.
    HostMatches {
        /// The expression, for the name in lower case and without a port.
        value: String,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// The path matches a regular expression.
    PathMatches {
        /// The expression.
        value: String,
        /// Whether the condition is negated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not: bool,
    },
    /// A condition from a later release.
    #[serde(other)]
    Unknown,
}

/// An error in a route, with advice for fixing it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadHttpRoute {
    #[error(
        "'{0}' is not a host name; write it as in 'app.example.org', or '*.example.org' for all names one label below"
    )]
    Host(String),
    #[error("the path '{0}' does not begin with '/'")]
    Path(String),
    #[error("{what}: at most {max} are allowed")]
    TooMuch { what: &'static str, max: usize },
    #[error("port 0 is not valid; use 1 to 65535")]
    Port,
    /// An invalid header, or one that the HTTP proxy itself controls.
    #[error("the header '{0}' cannot be set")]
    Header(String),
    #[error(
        "the password of '{0}' is in a form that cannot be checked; write it with `htpasswd -nB {0}` (bcrypt)"
    )]
    Password(String),
    #[error(
        "the password of '{0}' would take too long to check; write it with `htpasswd -nB -C 10 {0}`, a cost of at most 14"
    )]
    Costly(String),
    #[error("'{0}' is not a usable regular expression; it may be too long or misspelt")]
    Regex(String),
    #[error(
        "'{0}' is not a source of certificates; use 'acme', 'internal', 'off' or the name of a secret"
    )]
    Certificate(String),
    #[error("'{0}' is not a service address; write it as in 'http://auth:9091/verify'")]
    Address(String),
    #[error("'{0}' is not an error status; use '404' or '500-599'")]
    Status(String),
    #[error("a limit needs at least one request, and a period of at most a day")]
    Rate,
    #[error("'{0}' is not a cookie; write its name, and attributes after semicolons: 'lb; Secure'")]
    Cookie(String),
}

/// Headers that control a message's framing or destination. A route that set them would allow request smuggling.
const KEPT_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

impl HttpRoute {
    /// Prefix of a certificate source that names a secret.
    pub const SECRET: &'static str = "secret/";

    pub fn certificate(&self) -> HttpCertificate<'_> {
        match self.certificate.as_str() {
            "" => HttpCertificate::Auto,
            "acme" => HttpCertificate::Acme,
            "internal" => HttpCertificate::Internal,
            "off" => HttpCertificate::Off,
            other => match other.strip_prefix(Self::SECRET) {
                Some(secret) => HttpCertificate::Secret(secret),
                None => HttpCertificate::Unknown,
            },
        }
    }

    /// Whether the service must never get a request that came without TLS. A route that names its certificate asks for
    /// that too.
    pub fn needs_tls(&self) -> bool {
        match self.certificate() {
            HttpCertificate::Off => false,
            HttpCertificate::Auto => self.https_only,
            _ => !self.plain,
        }
    }

    /// Whether this release supports everything in the route.
    pub fn is_known(&self) -> bool {
        self.certificate() != HttpCertificate::Unknown
            && !self.when.contains(&HttpCondition::Unknown)
            && !self.steps.contains(&HttpStep::Unknown)
            && self.protocol != Some(HttpProtocol::Unknown)
    }

    /// Whether both routes match the same requests.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.covers(other) && other.covers(self)
    }

    /// Whether this route matches every request that `other` matches on the same host name.
    pub fn covers(&self, other: &Self) -> bool {
        self.host == other.host
            && other.path.starts_with(&self.path)
            && self.when.iter().all(|one| other.when.contains(one))
    }

    /// The route without the settings that follow the service's program, which may differ between revisions.
    #[must_use]
    pub fn as_clients_see_it(&self) -> Self {
        Self {
            port: None,
            protocol: None,
            outgoing: false,
            ..self.clone()
        }
    }

    /// In which order routes of one host are tried, highest first: by priority, then the length of the path and the
    /// number of conditions.
    pub fn rank(&self) -> (u32, usize, usize) {
        let more = self.when.iter().map(|condition| match condition {
            HttpCondition::Path { value, not: false } => value.len() + 1,
            HttpCondition::PathPrefix { value, not: false } => value.len(),
            _ => 0,
        });
        let longest = more.max().unwrap_or_default().max(self.path.len());
        (self.priority.unwrap_or(0), longest, self.when.len())
    }

    /// Checks the rules that apply only to new routes: a route stored before a rule existed must stay readable.
    ///
    /// # Errors
    /// If passwords would take too long to check.
    pub fn check_new(&self) -> Result<(), BadHttpRoute> {
        let lines = self.steps.iter().flat_map(|step| match step {
            HttpStep::BasicAuth { users, .. } => users.as_slice(),
            _ => &[],
        });
        let mut users = lines.filter_map(|line| line.split_once(':'));
        match users.find(|(_, hash)| is_costly_password(hash)) {
            Some((name, _)) => Err(BadHttpRoute::Costly(name.chars().take(80).collect())),
            None => Ok(()),
        }
    }

    /// Validates the route.
    ///
    /// # Errors
    /// The first invalid part.
    pub fn check(&self) -> Result<(), BadHttpRoute> {
        if !self.host.is_empty() && !is_host(&self.host) {
            return Err(BadHttpRoute::Host(self.host.chars().take(80).collect()));
        }
        check_path(&self.path)?;
        if self.port == Some(0) {
            return Err(BadHttpRoute::Port);
        }
        for (what, count) in [
            ("conditions of a route", self.when.len()),
            ("steps of a route", self.steps.len()),
        ] {
            if count > MAX_PARTS {
                return Err(BadHttpRoute::TooMuch {
                    what,
                    max: MAX_PARTS,
                });
            }
        }
        check_cookie(&self.sticky)?;
        self.when.iter().try_for_each(HttpCondition::check)?;
        self.steps.iter().try_for_each(HttpStep::check)
    }
}

/// Whether `text` is a lower-case host name, optionally with a leading `*.`.
pub fn is_host(text: &str) -> bool {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_');
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(inner)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    name.len() <= MAX_HOST && name.split('.').all(label)
}

/// Compiles a route's regular expression; `None` if it is invalid or too large, since every node holds it in memory.
pub fn http_regex(text: &str) -> Option<Regex> {
    /// Limit for the compiled expression, in bytes.
    const MAX_REGEX: usize = 64 * 1024;
    let fits = text.len() <= MAX_HTTP_TEXT;
    let built = fits.then(|| RegexBuilder::new(text).size_limit(MAX_REGEX).build().ok());
    built.flatten()
}

fn check_path(path: &str) -> Result<(), BadHttpRoute> {
    check_length("characters of a path", path)?;
    match path.is_empty() || path.starts_with('/') {
        true => Ok(()),
        false => Err(BadHttpRoute::Path(path.chars().take(80).collect())),
    }
}

fn check_length(what: &'static str, text: &str) -> Result<(), BadHttpRoute> {
    match text.len() <= MAX_HTTP_TEXT {
        true => Ok(()),
        false => Err(BadHttpRoute::TooMuch {
            what,
            max: MAX_HTTP_TEXT,
        }),
    }
}

fn check_cookie(cookie: &str) -> Result<(), BadHttpRoute> {
    check_length("characters of a cookie", cookie)?;
    if cookie.is_empty() {
        return Ok(());
    }
    let (name, attributes) = cookie.split_once(';').unwrap_or((cookie, ""));
    let name = name.trim();
    let token = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
    let fits = !name.is_empty() && name.bytes().all(token);
    match fits && attributes.chars().all(|c| (' '..='~').contains(&c)) {
        true => Ok(()),
        false => Err(BadHttpRoute::Cookie(cookie.chars().take(80).collect())),
    }
}

fn check_header(name: &str, value: &str) -> Result<(), BadHttpRoute> {
    check_length("characters of a header", name)?;
    check_length("characters of a header", value)?;
    // The characters of a token (RFC 9110, 5.6.2).
    let token = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    let fits = !name.is_empty() && name.bytes().all(token);
    let lower = name.to_ascii_lowercase();
    if !fits || value.chars().any(char::is_control) || KEPT_HEADERS.contains(&lower.as_str()) {
        return Err(BadHttpRoute::Header(name.chars().take(80).collect()));
    }
    Ok(())
}

impl HttpCondition {
    fn check(&self) -> Result<(), BadHttpRoute> {
        match self {
            Self::Path { value, .. } | Self::PathPrefix { value, .. } => check_path(value),
            Self::Method { value, .. } => check_length("characters of a method", value),
            Self::Header { name, value, .. } => {
                check_length("characters of a header", name)?;
                check_length("characters of a header", value)
            }
            Self::Query { name, value, .. } => {
                check_length("characters of a query", name)?;
                check_length(
                    "characters of a query",
                    value.as_deref().unwrap_or_default(),
                )
            }
            Self::HostMatches { value, .. } | Self::PathMatches { value, .. } => check_regex(value),
            Self::Client { .. } | Self::Unknown => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn host(host: &str) -> HttpRoute {
        HttpRoute {
            host: host.to_owned(),
            ..HttpRoute::default()
        }
    }

    #[test]
    fn checks_host_names() {
        for good in [
            "",
            "app",
            "app.example.org",
            "*.example.org",
            "a_b.c",
            "1.2",
        ] {
            assert_eq!(host(good).check(), Ok(()), "{good}");
        }
        let long = "a".repeat(64);
        for bad in [
            "App.example.org",
            "app.example.org:80",
            "https://app",
            "a..b",
            "*",
            "a.*.b",
            "-a.b",
            "a b",
            "ä.org",
            long.as_str(),
        ] {
            assert!(host(bad).check().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_route_says_no_more_than_it_must_when_stored() {
        let stored = serde_json::to_string(&host("app.lan")).unwrap();
        assert_eq!(stored, r#"{"host":"app.lan"}"#);
    }

    #[test]
    fn what_a_later_release_adds_is_kept_apart() {
        let later = r#"{"host": "a.b", "steps": [{"kind": "captcha", "level": 3}], "new": 1}"#;
        let read: HttpRoute = serde_json::from_str(later).unwrap();
        assert_eq!(read.steps, [HttpStep::Unknown]);
        assert!(!read.is_known());
        let later = r#"{"host": "a.b", "when": [{"kind": "moon"}]}"#;
        let read: HttpRoute = serde_json::from_str(later).unwrap();
        assert!(!read.is_known());
        let elsewhere = HttpRoute {
            certificate: "vault:x".to_owned(),
            ..host("a.b")
        };
        assert!(!elsewhere.is_known() && host("a.b").is_known());
    }

    #[test]
    fn headers_that_cut_messages_are_not_set() {
        let with = |name: &str, value: &str| HttpRoute {
            steps: vec![HttpStep::Headers {
                request: [(name.to_owned(), value.to_owned())].into(),
                response: BTreeMap::new(),
            }],
            ..host("a")
        };
        assert_eq!(with("X-Frame-Options", "DENY").check(), Ok(()));
        for (name, value) in [
            ("Content-Length", "1"),
            ("transfer-encoding", "chunked"),
            ("X", "a\r\nY: b"),
            ("X Y", "a"),
            ("", "a"),
        ] {
            assert!(with(name, value).check().is_err(), "{name}");
        }
    }

    #[test]
    fn passwords_in_clear_text_are_refused() {
        let with = |line: &str| HttpRoute {
            steps: vec![HttpStep::BasicAuth {
                users: vec![line.to_owned()],
                realm: None,
                remove_header: false,
            }],
            ..host("a")
        };
        assert_eq!(
            with("ada:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/").check(),
            Ok(())
        );
        assert_eq!(
            with("ada:secret").check(),
            Err(BadHttpRoute::Password("ada".to_owned()))
        );
    }
}
