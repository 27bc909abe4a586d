//! Repository addresses: restic's syntax, plus a form for a repository on another cluster member.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use dunlin_model::{BadUrl, Url};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use thiserror::Error;

/// The location of a repository, without its credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// A folder that every node has under the same path.
    Folder(PathBuf),
    /// A folder on the member with this name or id.
    Node(String),
    Rest {
        server: Url,
        /// Empty, or with a leading slash and no trailing slash. It is not percent-encoded.
        path: String,
    },
    S3 {
        server: Url,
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
                let HttpAddress {
                    server,
                    login,
                    path,
                } = HttpAddress::read(rest)?;
                Ok((Self::Rest { server, path }, login))
            }
            "s3" => {
                // Both `s3:host/bucket` and `s3://host/bucket` are usual.
                let whole = match rest.strip_prefix("//") {
                    Some(rest) => format!("https://{rest}"),
                    None if rest.contains("://") => rest.to_owned(),
                    None => format!("https://{rest}"),
                };
                let HttpAddress {
                    server,
                    login,
                    path,
                } = HttpAddress::read(&whole)?;
                let path = path.trim_start_matches('/');
                let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
                let host = server.host();
                let may_be_hosted = host.contains('.')
                    && !host.starts_with("s3.")
                    && host.parse::<std::net::IpAddr>().is_err();
                if bucket.is_empty() && !may_be_hosted {
                    let text = format!("{text} names no bucket: use s3:https://HOST/BUCKET");
                    return Err(BadAddress(text));
                }
                let address = Self::S3 {
                    server,
                    bucket: bucket.to_owned(),
                    prefix: prefix.trim_matches('/').to_owned(),
                };
                Ok((address, login))
            }
            "sftp" => Self::sftp(rest).map(|address| (address, None)),
            _ => Err(BadAddress(format!("'{text}' names no place: {FORMS}"))),
        }
    }

    /// Whether a stored text names this place. The text may spell an IPv6 address in another way.
    pub fn is_written_as(&self, text: &str) -> bool {
        let stored = text.parse::<Self>();
        stored.is_ok_and(|stored| stored.to_string() == self.to_string())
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
            Self::Rest { server, path } => write!(f, "rest:{}{path}/", server.origin()),
            Self::S3 {
                server,
                bucket,
                prefix,
            } => {
                write!(f, "s3:{}/{bucket}", server.origin())?;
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

/// What follows `rest:` or `s3:`.
struct HttpAddress {
    /// Without a login, a default port and a path.
    server: Url,
    login: Option<(String, String)>,
    /// The name of a folder or the prefix of keys, in which `%20` and `..` have no meaning. So it is no part of the URL.
    path: String,
}

impl HttpAddress {
    fn read(text: &str) -> Result<Self, BadAddress> {
        let bad = |why: &str| BadAddress(format!("that address {why}: {FORMS}"));
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| bad("does not begin with https:// or http://"))?;
        let default_port = match scheme {
            "https" => 443,
            "http" => 80,
            _ => return Err(bad("begins with neither https:// nor http://")),
        };
        if rest.contains(['?', '#', ' ']) {
            return Err(bad("has more than a host and a path"));
        }
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        // A password may have letters outside ASCII.
        let server = format!("{scheme}://{}", utf8_percent_encode(authority, CONTROLS));
        let mut server: Url = server.parse().map_err(|error| match error {
            BadUrl::Port => bad("has a port that is not a number"),
            _ => bad("names no host"),
        })?;
        let fine = |c: char| c.is_ascii_alphanumeric() || "._-:".contains(c);
        if !server.host().chars().all(fine) {
            return Err(bad("names no host"));
        }
        let without_password = server.user_info().map(|_| (server.user(), String::new()));
        let login = server.login().or(without_password);
        server.remove_login();
        if server.port() == Some(default_port) {
            server.remove_port();
        }
        let path = match path.trim_matches('/') {
            "" => String::new(),
            path => format!("/{path}"),
        };
        Ok(Self {
            server,
            login,
            path,
        })
    }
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
            // The text is a target's identity, so hosts and paths stay as they were written.
            (
                "rest:https://NAS:443/a/../%20ü",
                "rest:https://NAS/a/../%20ü/",
                None,
            ),
            (
                "rest:http://ann@127.1:443",
                "rest:http://127.1:443/",
                Some(("ann", "")),
            ),
            (
                "s3:http://a@b:ü:@h:80/b//p/",
                "s3:http://h/b/p",
                Some(("a@b", "ü:")),
            ),
            ("s3:b.minio.example", "s3:https://b.minio.example/", None),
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
    fn a_stored_address_stays_the_same_place() {
        let stored = "rest:http://[FD00:0::1]:8000/a/";
        let address: Address = stored.parse().unwrap();
        assert!(address.is_written_as(stored));
        assert!(!address.is_written_as("rest:http://[fd00::2]:8000/a/"));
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
