//! Repository addresses: restic's syntax, plus a form for a repository on another cluster member.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use thiserror::Error;

/// The location of a repository, without its credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// A folder that every node has under the same path.
    Folder(PathBuf),
    /// A folder on the member with this name or id.
    Node(String),
    Rest(Url),
    S3 {
        url: Url,
        bucket: String,
        /// No leading or trailing slash; may be empty.
        prefix: String,
    },
    Sftp {
        /// The host, optionally preceded by `user@`.
        host: String,
        port: Option<u16>,
        path: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    pub tls: bool,
    pub host: String,
    pub port: u16,
    /// Has a leading slash and no trailing slash.
    pub path: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct BadAddress(String);

const FORMS: &str =
    "use s3:https://HOST/BUCKET, sftp:USER@HOST:/FOLDER, rest:https://HOST/, /FOLDER or node:NAME";

impl Address {
    /// Parses an address and its optional user and password.
    ///
    /// # Errors
    /// When the text is not a valid address.
    pub fn read(text: &str) -> Result<(Self, Option<(String, String)>), BadAddress> {
        if text.chars().any(char::is_control) || text.len() > 1_000 {
            return Err(BadAddress(format!("that is not an address: {FORMS}")));
        }
        if text.starts_with('/') {
            return Ok((Self::Folder(PathBuf::from(text)), None));
        }
        let (kind, rest) = text.split_once(':').unwrap_or_default();
        match kind {
            "node" if !rest.is_empty() => Ok((Self::Node(rest.to_owned()), None)),
            "rest" => {
                let (url, login) = Url::read(rest)?;
                Ok((Self::Rest(url), login))
            }
            "s3" => {
                // Both `s3:host/bucket` and `s3://host/bucket` are usual.
                let whole = match rest.strip_prefix("//") {
                    Some(rest) => format!("https://{rest}"),
                    None if rest.contains("://") => rest.to_owned(),
                    None => format!("https://{rest}"),
                };
                let (url, login) = Url::read(&whole)?;
                let path = url.path.trim_matches('/').to_owned();
                let (bucket, prefix) = path.split_once('/').unwrap_or((&path, ""));
                let may_be_hosted = url.host.contains('.')
                    && !url.host.starts_with("s3.")
                    && url.host.parse::<std::net::IpAddr>().is_err();
                if bucket.is_empty() && !may_be_hosted {
                    let text = format!("{text} names no bucket: use s3:https://HOST/BUCKET");
                    return Err(BadAddress(text));
                }
                let (bucket, prefix) = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
                let path = String::new();
                let url = Url { path, ..url };
                Ok((
                    Self::S3 {
                        url,
                        bucket,
                        prefix,
                    },
                    login,
                ))
            }
            "sftp" => Self::sftp(rest).map(|address| (address, None)),
            _ => Err(BadAddress(format!("'{text}' names no place: {FORMS}"))),
        }
    }

    fn sftp(rest: &str) -> Result<Self, BadAddress> {
        let bad =
            || BadAddress("use sftp:USER@HOST:/FOLDER or sftp://USER@HOST:PORT//FOLDER".into());
        let (host, port, path) = match rest.strip_prefix("//") {
            Some(rest) => {
                let (place, path) = rest.split_once('/').ok_or_else(bad)?;
                match place.rsplit_once(':') {
                    Some((host, port)) => {
                        let port: u16 = port.parse().map_err(|_no_number| bad())?;
                        (host, Some(port), path)
                    }
                    None => (place, None, path),
                }
            }
            None => {
                let (host, path) = rest.split_once(':').ok_or_else(bad)?;
                (host, None, path)
            }
        };
        // ssh would take a host with a leading dash for an option.
        let fine = |c: char| c.is_ascii_alphanumeric() || "@._-[]:%".contains(c);
        let is_host = !host.is_empty() && !host.starts_with('-') && host.chars().all(fine);
        if !is_host || host.contains("@-") || path.is_empty() {
            return Err(bad());
        }
        let path = match path.trim_end_matches('/') {
            "" => "/",
            path => path,
        };
        Ok(Self::Sftp {
            host: host.to_owned(),
            port,
            path: path.to_owned(),
        })
    }
}

impl FromStr for Address {
    type Err = BadAddress;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::read(text).map(|(address, _login)| address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => write!(f, "{}", path.display()),
            Self::Node(name) => write!(f, "node:{name}"),
            Self::Rest(url) => write!(f, "rest:{url}/"),
            Self::S3 {
                url,
                bucket,
                prefix,
            } => {
                write!(f, "s3:{url}/{bucket}")?;
                match prefix.is_empty() {
                    true => Ok(()),
                    false => write!(f, "/{prefix}"),
                }
            }
            Self::Sftp { host, port, path } => match port {
                Some(port) => write!(f, "sftp://{host}:{port}/{path}"),
                None => write!(f, "sftp:{host}:{path}"),
            },
        }
    }
}

impl Url {
    fn read(text: &str) -> Result<(Self, Option<(String, String)>), BadAddress> {
        let bad = |why: &str| BadAddress(format!("that address {why}: {FORMS}"));
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| bad("does not begin with https:// or http://"))?;
        let tls = match scheme {
            "https" => true,
            "http" => false,
            _ => return Err(bad("begins with neither https:// nor http://")),
        };
        if rest.contains(['?', '#', ' ']) {
            return Err(bad("has more than a host and a path"));
        }
        let (place, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, place) = match place.rsplit_once('@') {
            Some((login, place)) => {
                let (user, password) = login.split_once(':').unwrap_or((login, ""));
                (Some((decoded(user), decoded(password))), place)
            }
            None => (None, place),
        };
        let after = place.rfind(']').map_or(0, |end| end + 1);
        let (host, port) = match place[after..].split_once(':') {
            Some((more, port)) => {
                let port = port
                    .parse()
                    .map_err(|_no_number| bad("has a port that is not a number"))?;
                (&place[..after + more.len()], port)
            }
            None => (place, if tls { 443 } else { 80 }),
        };
        let fine = |c: char| c.is_ascii_alphanumeric() || "._-[]:".contains(c);
        if host.is_empty() || !host.chars().all(fine) {
            return Err(bad("names no host"));
        }
        let path = match path.trim_matches('/') {
            "" => String::new(),
            path => format!("/{path}"),
        };
        let url = Self {
            tls,
            host: host.to_owned(),
            port,
            path,
        };
        Ok((url, login))
    }

    pub(crate) fn origin(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{}", self.authority())
    }

    /// The value of the `Host` header.
    pub(crate) fn authority(&self) -> String {
        match (self.tls, self.port) {
            (true, 443) | (false, 80) => self.host.clone(),
            (_, port) => format!("{}:{port}", self.host),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.path)
    }
}

/// Decodes percent escapes such as `%40`, which passwords in a URL need.
fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_shown_without_passwords() {
        let all = [
            ("/srv/backup", "/srv/backup", None),
            ("node:attic", "node:attic", None),
            (
                "rest:http://ann:p%40ss@nas:8000/team/",
                "rest:http://nas:8000/team/",
                Some(("ann", "p@ss")),
            ),
            ("rest:https://[::1]:8443", "rest:https://[::1]:8443/", None),
            (
                "s3:s3.eu-west-1.amazonaws.com/b/p/q",
                "s3:https://s3.eu-west-1.amazonaws.com/b/p/q",
                None,
            ),
            ("s3:http://minio:9000/b", "s3:http://minio:9000/b", None),
            ("s3://minio/b/", "s3:https://minio/b", None),
            ("sftp:ann@nas:/srv/b/", "sftp:ann@nas:/srv/b", None),
            (
                "sftp://ann@nas:2222//srv/b",
                "sftp://ann@nas:2222//srv/b",
                None,
            ),
            ("sftp:nas:backup", "sftp:nas:backup", None),
        ];
        for (text, shown, login) in all {
            let (address, found) = Address::read(text).unwrap();
            assert_eq!(address.to_string(), shown, "{text}");
            let login = login.map(|(user, password): (&str, &str)| (user.into(), password.into()));
            assert_eq!(found, login, "{text}");
            assert_eq!(shown.parse::<Address>().unwrap(), address, "{text}");
        }
    }

    #[test]
    fn what_names_no_place_is_refused() {
        let bad = [
            "",
            "backup",
            "./b",
            "node:",
            "rest:nas",
            "rest:ftp://nas/",
            "rest:https:///x",
            "s3:https://minio",
            "s3:",
            "sftp:nas",
            "sftp:-oProxyCommand=x:/b",
            "sftp:a@-b:/c",
            "sftp:a b:/c",
            "rest:http://h:99999/",
            "rest:https://h/?a=b",
            "/a\nb",
        ];
        for text in bad {
            assert!(Address::read(text).is_err(), "{text}");
        }
    }
}
