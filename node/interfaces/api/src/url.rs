//! URLs of external services. They contain secrets.

use std::str::FromStr;

use percent_encoding::percent_decode_str;
use thiserror::Error;

/// Longest address, in bytes.
const MAX: usize = 2_048;

/// A URL, split into the parts that clients need. It is never displayed, because the path and password are secrets for
/// many services.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    /// In lower case, including any prefix before a `+`.
    pub scheme: String,
    /// User and password, still percent-encoded.
    pub user: Option<String>,
    /// Host, with the port if there is one.
    pub host: String,
    /// From the first slash on, with the query.
    pub path: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadUrl {
    #[error("an address begins with a scheme, such as https://")]
    Scheme,
    #[error("the address has no host")]
    Host,
    #[error("the address has blanks, or characters that have to be written as %XX")]
    Characters,
    #[error("the address has more than {MAX} characters")]
    Long,
}

impl FromStr for Url {
    type Err = BadUrl;

    fn from_str(text: &str) -> Result<Self, BadUrl> {
        let text = text.trim();
        if text.len() > MAX {
            return Err(BadUrl::Long);
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(BadUrl::Characters);
        }
        let (scheme, rest) = text.split_once("://").ok_or(BadUrl::Scheme)?;
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user.to_owned()), host),
            None => (None, authority),
        };
        if host.is_empty() || host.starts_with(':') {
            return Err(BadUrl::Host);
        }
        let path = path.split('#').next().unwrap_or_default();
        let path = match path.starts_with('/') {
            true => path.to_owned(),
            false => format!("/{path}"),
        };
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            user,
            host: host.to_owned(),
            path,
        })
    }
}

impl Url {
    /// The decoded value of a query parameter.
    pub fn query(&self, name: &str) -> Option<String> {
        self.parameters()
            .find_map(|(key, value)| (key == name).then_some(value))
    }

    /// The query parameters, with decoded values.
    pub fn parameters(&self) -> impl Iterator<Item = (&str, String)> {
        let (_, query) = self.path.split_once('?').unwrap_or_default();
        let words = query.split('&').filter_map(|word| word.split_once('='));
        words.map(|(key, value)| (key, decode(value)))
    }

    /// The path without the query.
    pub fn plain_path(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// User and password, decoded.
    pub fn login(&self) -> Option<(String, String)> {
        let (user, password) = self.user.as_ref()?.split_once(':')?;
        Some((decode(user), decode(password)))
    }

    /// Whether the host is `name` or a subdomain of it.
    pub fn is_at(&self, name: &str) -> bool {
        let host = self.host.to_ascii_lowercase();
        host == name || host.strip_suffix(name).is_some_and(|h| h.ends_with('.'))
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
