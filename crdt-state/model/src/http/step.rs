//! Steps that the HTTP proxy applies to a request and its response.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BadHttpRoute, check_header, check_length, check_path, http_regex};
use crate::Cidr;

/// A step applied to a request before it reaches the service, or to its response.
///
/// Access control, and anything else that a service depends on, must be a step rather than a field of a route: a
/// proxy ignores an unknown field, but does not serve a route with an unknown step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum HttpStep {
    /// Redirects requests if their full URL matches a regular expression.
    Redirect {
        /// The expression.
        regex: String,
        /// The new URL, with `${1}` for the first capture group.
        replacement: String,
        /// Whether the redirect is permanent, so that clients may cache it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        permanent: bool,
    },
    /// Rewrites a path that matches a regular expression.
    ReplacePath {
        /// The expression.
        regex: String,
        /// The new path, with `${1}` for the first capture group.
        replacement: String,
    },
    /// Removes the first matching prefix from the path.
    StripPrefix {
        /// The path prefixes.
        prefixes: Vec<String>,
    },
    /// Adds a prefix to the path.
    AddPrefix {
        /// The prefix.
        prefix: String,
    },
    /// Sets headers; those with an empty value are removed.
    Headers {
        /// Request headers.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        request: BTreeMap<String, String>,
        /// Response headers.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        response: BTreeMap<String, String>,
    },
    /// Requires a user name and a password.
    BasicAuth {
        /// Lines of `htpasswd`, with bcrypt or APR1.
        users: Vec<String>,
        /// The realm that browsers show.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        realm: Option<String>,
        /// Whether the `Authorization` header is removed before the request reaches the service.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        remove_header: bool,
    },
    /// Allows only requests from these networks.
    AllowClients {
        /// The networks.
        #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
        networks: Vec<Cidr>,
    },
    /// Asks another service to authorize each request. A status from 200 to 299 lets the request pass; any other
    /// response is returned to the client.
    ForwardAuth {
        /// `http://SERVICE:PORT/PATH`, or the URL of a host that the HTTP proxy serves.
        address: String,
        /// Request headers sent to the authorizing service; all when empty.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        request_headers: Vec<String>,
        /// Headers copied from the authorizing service's response to the request. Clients cannot set them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        response_headers: Vec<String>,
        /// A regular expression for the names of further headers that are copied in the same way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        response_headers_regex: Option<String>,
    },
    /// Rejects clients that exceed an average request rate.
    RateLimit {
        /// Requests in each period.
        average: u32,
        /// The period, in milliseconds.
        period_ms: u64,
        /// Requests allowed in one burst.
        burst: u32,
    },
    /// Limits the number of concurrent requests and rejects the rest.
    InFlight {
        /// Maximum number of concurrent requests.
        amount: u32,
        /// Whether the limit applies to each client separately.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        by_client: bool,
    },
    /// Rejects requests with a larger body.
    MaxBody {
        /// Maximum size of the body, in bytes.
        bytes: u64,
    },
    /// Allows cross-origin requests from browsers (CORS).
    Cors {
        /// Allowed origins, such as `https://app.example.org`; `*` for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        origins: Vec<String>,
        /// Regular expressions for allowed origins.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        origins_regex: Vec<String>,
        /// Headers of the response to a preflight request, such as `access-control-allow-methods`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        preflight: BTreeMap<String, String>,
        /// Headers of each response to a cross-origin request.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        response: BTreeMap<String, String>,
    },
    /// Replaces error responses with a page from another service.
    ErrorPage {
        /// Statuses or ranges, such as `404` or `500-599`.
        statuses: Vec<String>,
        /// The page's address, as for `forward_auth`, with `{status}` in the path.
        address: String,
    },
    /// Connects to the service by HTTPS without verifying its certificate.
    Secure,
    /// A step from a later release.
    #[serde(other)]
    Unknown,
}

/// The URL of another service in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpAddress<'a> {
    pub secure: bool,
    pub host: &'a str,
    pub port: u16,
    /// Includes the query.
    pub path: &'a str,
}

impl<'a> HttpAddress<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (secure, rest) = match text.strip_prefix("https://") {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix("http://")?),
        };
        let (place, path) = match rest.find(['/', '?']) {
            Some(at) => rest.split_at(at),
            None => (rest, "/"),
        };
        let usual = if secure { 443 } else { 80 };
        let (host, port) = match place.split_once(':') {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)?),
            None => (place, usual),
        };
        let known = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
        let whole = path.starts_with('/') && !path.contains(['#', ' ']) && path.is_ascii();
        (!host.is_empty() && host.bytes().all(known) && whole).then_some(Self {
            secure,
            host,
            port,
            path,
        })
    }
}

/// Parses an error status or range, such as `404` or `500-599`, into its lowest and highest status.
pub fn http_statuses(text: &str) -> Option<(u16, u16)> {
    let (low, high) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.trim().parse().ok().filter(|n| (400..600).contains(n));
    Some((number(low)?, number(high)?)).filter(|(low, high)| low <= high)
}

/// The highest accepted bcrypt cost: about one second of processor time. Each increment doubles the time.
const MAX_COST: u32 = 14;

/// Whether checking passwords against this hash would take so long that it delays all logins on a node.
pub fn is_costly_password(hash: &str) -> bool {
    let rest = hash
        .strip_prefix("$2")
        .and_then(|rest| rest.split_once('$'));
    let cost = rest.and_then(|(_, rest)| rest.split('$').next()?.parse::<u32>().ok());
    cost.is_some_and(|cost| cost > MAX_COST)
}

impl HttpStep {
    /// Whether the step restricts which clients have access.
    pub fn keeps_out(&self) -> bool {
        match self {
            Self::BasicAuth { .. }
            | Self::AllowClients { .. }
            | Self::ForwardAuth { .. }
            | Self::Unknown => true,
            Self::Redirect { .. }
            | Self::ReplacePath { .. }
            | Self::StripPrefix { .. }
            | Self::AddPrefix { .. }
            | Self::Headers { .. }
            | Self::RateLimit { .. }
            | Self::InFlight { .. }
            | Self::MaxBody { .. }
            | Self::Cors { .. }
            | Self::ErrorPage { .. }
            | Self::Secure => false,
        }
    }

    pub(super) fn check(&self) -> Result<(), BadHttpRoute> {
        match self {
            Self::Redirect {
                regex, replacement, ..
            }
            | Self::ReplacePath { regex, replacement } => {
                check_length("characters of a replacement", replacement)?;
                check_regex(regex)
            }
            Self::StripPrefix { prefixes } => {
                check_count("prefixes", prefixes.len())?;
                prefixes.iter().try_for_each(|prefix| check_path(prefix))
            }
            Self::AddPrefix { prefix } => check_path(prefix),
            Self::Headers { request, response } => {
                check_headers(request).and_then(|()| check_headers(response))
            }
            Self::BasicAuth { users, realm, .. } => {
                check_count("users", users.len())?;
                users.iter().try_for_each(|line| check_user(line))?;
                check_realm(realm.as_deref().unwrap_or_default())
            }
            Self::AllowClients { networks } => check_count("networks", networks.len()),
            Self::ForwardAuth {
                address,
                request_headers,
                response_headers,
                response_headers_regex,
            } => {
                check_address(address)?;
                check_count("headers", request_headers.len().max(response_headers.len()))?;
                let mut names = request_headers.iter().chain(response_headers);
                names.try_for_each(|name| check_header(name, ""))?;
                response_headers_regex
                    .iter()
                    .try_for_each(|r| check_regex(r))
            }
            Self::RateLimit {
                average,
                period_ms,
                burst,
            } => match *average > 0 && *burst > 0 && (1..=MAX_PERIOD).contains(period_ms) {
                true => Ok(()),
                false => Err(BadHttpRoute::Rate),
            },
            Self::InFlight { amount: 0, .. } => Err(BadHttpRoute::Rate),
            Self::Cors {
                origins,
                origins_regex,
                preflight,
                response,
            } => {
                check_count("sites", origins.len().max(origins_regex.len()))?;
                let mut texts = origins.iter();
                texts.try_for_each(|origin| check_header("origin", origin))?;
                origins_regex.iter().try_for_each(|r| check_regex(r))?;
                check_headers(preflight).and_then(|()| check_headers(response))
            }
            Self::ErrorPage { statuses, address } => {
                check_count("statuses", statuses.len())?;
                let wrong = statuses.iter().find(|text| http_statuses(text).is_none());
                match wrong {
                    Some(text) => Err(BadHttpRoute::Status(text.chars().take(80).collect())),
                    None => check_address(&address.replace("{status}", "404")),
                }
            }
            Self::InFlight { .. } | Self::MaxBody { .. } | Self::Secure | Self::Unknown => Ok(()),
        }
    }
}

/// One day in milliseconds: a rate limit over a longer period gives no protection.
const MAX_PERIOD: u64 = 86_400_000;

fn check_count(what: &'static str, count: usize) -> Result<(), BadHttpRoute> {
    const MAX: usize = 128;
    match count <= MAX {
        true => Ok(()),
        false => Err(BadHttpRoute::TooMuch { what, max: MAX }),
    }
}

pub(super) fn check_regex(text: &str) -> Result<(), BadHttpRoute> {
    let known = http_regex(text).map(drop);
    known.ok_or_else(|| BadHttpRoute::Regex(text.chars().take(80).collect()))
}

fn check_headers(headers: &BTreeMap<String, String>) -> Result<(), BadHttpRoute> {
    check_count("headers", headers.len())?;
    let mut headers = headers.iter();
    headers.try_for_each(|(name, value)| check_header(name, value))
}

fn check_address(address: &str) -> Result<(), BadHttpRoute> {
    check_length("characters of an address", address)?;
    match HttpAddress::parse(address) {
        Some(_) => Ok(()),
        None => Err(BadHttpRoute::Address(address.chars().take(80).collect())),
    }
}

fn check_realm(realm: &str) -> Result<(), BadHttpRoute> {
    match realm.contains(['"', '\\']) || realm.chars().any(char::is_control) {
        true => Err(BadHttpRoute::Header("WWW-Authenticate".to_owned())),
        false => check_length("characters of a realm", realm),
    }
}

/// Checks that an `htpasswd` line has a user name and a supported hash.
fn check_user(line: &str) -> Result<(), BadHttpRoute> {
    check_length("characters of a user", line)?;
    let (name, hash) = line.split_once(':').unwrap_or((line, ""));
    let known = ["$2a$", "$2b$", "$2x$", "$2y$", "$apr1$"];
    match !name.is_empty() && known.iter().any(|form| hash.starts_with(form)) {
        true => Ok(()),
        false => Err(BadHttpRoute::Password(name.chars().take(80).collect())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_a_service_and_a_path() {
        let parsed = |text| HttpAddress::parse(text).map(|a| (a.secure, a.host, a.port, a.path));
        for (text, expected) in [
            (
                "http://authelia:9091/api/verify?rd=https://a.org/",
                (false, "authelia", 9091, "/api/verify?rd=https://a.org/"),
            ),
            (
                "https://auth.example.org",
                (true, "auth.example.org", 443, "/"),
            ),
            (
                "http://traefik-forward-auth:4181",
                (false, "traefik-forward-auth", 4181, "/"),
            ),
        ] {
            assert_eq!(parsed(text), Some(expected), "{text}");
        }
        for bad in [
            "",
            "authelia:9091",
            "http://",
            "http://a:0/",
            "http://a:x/",
            "http://u@a/",
            "http://a/ b",
            "http://a?b",
            "ftp://a/",
        ] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }

    // docs/operate/security.md: costly passwords
    #[test]
    fn passwords_may_take_a_second_to_check() {
        for (hash, is_costly) in [
            ("$2y$05$abc", false),
            ("$2b$14$abc", false),
            ("$2y$15$abc", true),
            ("$2a$31$abc", true),
            ("$apr1$15$abc", false),
        ] {
            assert_eq!(is_costly_password(hash), is_costly, "{hash}");
        }
    }

    #[test]
    fn statuses_are_one_or_a_range_of_errors() {
        for (text, expected) in [
            ("404", Some((404, 404))),
            ("500-599", Some((500, 599))),
            ("200-299", None),
            ("599-500", None),
            ("x", None),
        ] {
            assert_eq!(http_statuses(text), expected, "{text}");
        }
    }
}
