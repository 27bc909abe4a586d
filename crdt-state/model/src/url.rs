//! URLs of external services: alert receivers, log targets and backup repositories.

mod migration;

use std::fmt;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use thiserror::Error;
use url::{ParseError, Position};

/// Longest address, in bytes.
const MAX: usize = 2_048;

/// A URL whose host and port stay as they were written. Only its origin is ever shown, because the path and password
/// are secrets for many services.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    /// In lower case, including any prefix before a `+`.
    pub scheme: String,
    /// Parsed under an unknown scheme. Under `http` the library would drop a default port and rewrite the host.
    parts: url::Url,
    /// The library reads `user:@host` like `user@host`, but only the first is a login.
    has_empty_password: bool,
    /// An IPv6 address with its interface, as in `fe80::1%eth0`, which the library cannot hold.
    scoped_host: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadUrl {
    #[error("an address begins with a scheme, such as https://")]
    Scheme,
    #[error("the address has no host")]
    Host,
    #[error(
        "the address has a port that is not a number (write / ? # in a password as %2F %3F %23)"
    )]
    Port,
    #[error("the address has blanks, or characters that have to be written as %XX")]
    Characters,
    #[error("the address has more than {MAX} characters")]
    Long,
}

impl From<ParseError> for BadUrl {
    fn from(error: ParseError) -> Self {
        match error {
            ParseError::InvalidPort => Self::Port,
            ParseError::InvalidDomainCharacter => Self::Characters,
            _ => Self::Host,
        }
    }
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
        let standard = migration::standardize(rest);
        let mut parts = url::Url::parse(&format!("any://{}", standard.rest))?;
        if !parts.has_host() {
            return Err(BadUrl::Host);
        }
        if parts.path().is_empty() {
            parts.set_path("/");
        }
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            has_empty_password: parts.password().is_none() && authority.contains(":@"),
            parts,
            scoped_host: standard.scoped_host,
        })
    }
}

impl Url {
    /// The host's name or address, without brackets.
    pub fn host(&self) -> &str {
        let host = &self.parts[Position::BeforeHost..Position::AfterHost];
        let host = self.scoped_host.as_deref().unwrap_or(host);
        host.trim_matches(['[', ']'])
    }

    pub fn port(&self) -> Option<u16> {
        self.parts.port()
    }

    /// The host, with the port if there is one.
    pub fn authority(&self) -> &str {
        &self.parts[Position::BeforeHost..Position::AfterPort]
    }

    /// The scheme and the authority.
    pub fn origin(&self) -> String {
        format!("{}://{}", self.scheme, self.authority())
    }

    /// Whether the authority is `name` or a subdomain of it.
    pub fn is_at(&self, name: &str) -> bool {
        let host = self.authority().to_ascii_lowercase();
        host == name || host.strip_suffix(name).is_some_and(|h| h.ends_with('.'))
    }

    /// Begins with a slash.
    pub fn path(&self) -> &str {
        self.parts.path()
    }

    pub fn path_and_query(&self) -> &str {
        &self.parts[Position::BeforePath..Position::AfterQuery]
    }

    /// The decoded value of a query parameter.
    pub fn query(&self, name: &str) -> Option<String> {
        self.parameters()
            .find_map(|(key, value)| (key == name).then_some(value))
    }

    /// The query parameters, with decoded values. Unlike in a form, `+` is no blank: mail addresses and tokens have it.
    pub fn parameters(&self) -> impl Iterator<Item = (&str, String)> {
        let words = self.parts.query().unwrap_or_default().split('&');
        let pairs = words.filter_map(|word| word.split_once('='));
        pairs.map(|(key, value)| (key, decode(value)))
    }

    /// All that stands before the `@`, still percent-encoded.
    pub fn user_info(&self) -> Option<&str> {
        let info = &self.parts[Position::BeforeUsername..Position::BeforeHost];
        let info = info.trim_end_matches('@');
        (!info.is_empty()).then_some(info)
    }

    /// The decoded user, or nothing.
    pub fn user(&self) -> String {
        decode(self.parts.username())
    }

    /// User and password, decoded. A user alone is no login.
    pub fn login(&self) -> Option<(String, String)> {
        let empty = self.has_empty_password.then_some("");
        Some((self.user(), decode(self.parts.password().or(empty)?)))
    }

    pub fn set_path(&mut self, path: &str) {
        self.parts.set_path(path);
    }

    /// # Errors
    /// When `host` is no host.
    pub fn set_host(&mut self, host: &str) -> Result<(), BadUrl> {
        self.parts.set_host(Some(host))?;
        self.scoped_host = None;
        Ok(())
    }

    // The library refuses the next changes only for a URL without a host.

    pub fn remove_port(&mut self) {
        let _ = self.parts.set_port(None);
    }

    pub fn remove_login(&mut self) {
        let _ = self.parts.set_password(None);
        let _ = self.parts.set_username("");
        self.has_empty_password = false;
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Url({})", self.origin())
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Url {
        text.parse()
            .unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn hosts_and_ports_stay_as_written() {
        for (text, authority, host, port) in [
            ("HTTPS://NAS.Example", "NAS.Example", "NAS.Example", None),
            ("https://h:443/", "h:443", "h", Some(443)),
            ("x://[fe80::1%eth0]", "[fe80::1]", "fe80::1%eth0", None),
            ("x://fe80::1%2:25", "[fe80::1]:25", "fe80::1%2", Some(25)),
            ("discord://x@12", "12", "12", None),
            (
                "smtp://[fd00::1]:25?a=b",
                "[fd00::1]:25",
                "fd00::1",
                Some(25),
            ),
            (
                "smtp://u:p@fd00::1:25/",
                "[fd00::1]:25",
                "fd00::1",
                Some(25),
            ),
        ] {
            let url = read(text);
            assert_eq!(url.authority(), authority);
            assert_eq!(url.host(), host);
            assert_eq!(url.port(), port);
            assert_eq!(url.path(), "/");
        }
    }

    #[test]
    fn logins_and_parameters_are_decoded() {
        for (text, login) in [
            ("x://a@b.c:p%40:s@s@h", Some(("a@b.c", "p@:s@s"))),
            ("x://:token@h", Some(("", "token"))),
            ("x://key:@h", Some(("key", ""))),
            ("x://user@h/a:@b", None),
        ] {
            let login = login.map(|(user, password)| (user.to_owned(), password.to_owned()));
            assert_eq!(read(text).login(), login, "{text}");
        }
        assert_eq!(read("x://token@h").user_info(), Some("token"));
        assert_eq!(read("x://1:a%40@h").user_info(), Some("1:a%40"));
        assert_eq!(read("x://h:1").user_info(), None);
        let url = read("x://h/a%2Fb/?to=a+b%40c&flag#end");
        assert_eq!(url.path_and_query(), "/a%2Fb/?to=a+b%40c&flag");
        assert_eq!(url.query("to").as_deref(), Some("a+b@c"));
        assert_eq!(url.query("flag"), None);
    }

    #[test]
    fn a_refusal_names_the_part() {
        for (text, error) in [
            ("h/x", BadUrl::Scheme),
            ("x:///x", BadUrl::Host),
            ("x://:80", BadUrl::Host),
            ("smtp://user:pass/word@h", BadUrl::Port),
            ("x://h/a b", BadUrl::Characters),
        ] {
            assert_eq!(text.parse::<Url>().err(), Some(error), "{text}");
        }
    }
}
