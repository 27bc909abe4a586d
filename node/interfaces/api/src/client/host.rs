//! The address of a node's API.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::ClientError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    Unix(PathBuf),
    /// A TCP address, used with TLS: `name:port`, `1.2.3.4:port` or `[::1]:port`.
    Tcp(String),
    /// The name of a published panel, always with its port.
    Https(String),
    /// The socket of another host, reached with the `ssh` program.
    Ssh {
        /// `[USER@]HOST[:PORT]`
        destination: String,
        /// Empty for the default socket.
        socket: String,
    },
}

impl Host {
    pub fn unix(socket: impl Into<PathBuf>) -> Self {
        Self::Unix(socket.into())
    }

    pub fn socket(&self) -> Option<&Path> {
        match self {
            Self::Unix(path) => Some(path),
            Self::Tcp(_) | Self::Https(_) | Self::Ssh { .. } => None,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp(authority) => write!(f, "tcp://{authority}"),
            Self::Https(authority) => write!(f, "https://{}", authority.trim_end_matches(":443")),
            Self::Ssh {
                destination,
                socket,
            } => write!(f, "ssh://{destination}{socket}"),
        }
    }
}

impl FromStr for Host {
    type Err = ClientError;

    /// Reads `unix:///path`, a bare absolute path, `tcp://host:port`, `https://name` or `ssh://user@host`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = |reason| ClientError::BadHost {
            text: text.to_owned(),
            reason,
        };
        let path = match text.split_once("://") {
            Some(("unix", path)) => path,
            Some(("tcp", authority)) => {
                return match is_authority(authority) {
                    true => Ok(Self::Tcp(authority.to_owned())),
                    false => Err(bad(
                        "a host and a port must follow, as in tcp://10.0.0.5:7443",
                    )),
                };
            }
            Some(("https", name)) => {
                let authority = with_port(name.trim_end_matches('/'), 443);
                return authority.map(Self::Https).ok_or_else(|| {
                    bad("only the panel's name may follow, as in https://panel.example.org")
                });
            }
            Some(("ssh", rest)) => {
                return ssh(rest).ok_or_else(|| bad("write ssh://[USER@]HOST[:PORT][/SOCKET]"));
            }
            Some(_) => {
                return Err(bad(
                    "only unix://, tcp://, https:// and ssh:// are supported",
                ));
            }
            None => text,
        };
        if path.is_empty() || !path.starts_with('/') {
            return Err(bad("the path must be absolute"));
        }
        Ok(Self::unix(path))
    }
}

/// Whether this is a host and a port, and not a whole URL.
fn is_authority(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let address = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let host_fine = match address {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.len() <= 253 && host.chars().all(plain),
    };
    host_fine && port.parse::<u16>().is_ok_and(|port| port > 0)
}

fn with_port(text: &str, default: u16) -> Option<String> {
    [text.to_owned(), format!("{text}:{default}")]
        .into_iter()
        .find(|text| is_authority(text))
}

/// The socket's path passes through the remote shell, and ssh gives the names to a `ProxyCommand`: all must be plain.
fn ssh(text: &str) -> Option<Host> {
    let text = text.trim_end_matches('/');
    let (destination, socket) = text.split_at(text.find('/').unwrap_or(text.len()));
    let (user, host) = destination.split_once('@').unwrap_or(("", destination));
    with_port(host, 22)?;
    let is_plain = user
        .chars()
        .chain(socket.chars())
        .all(|c| c.is_ascii_alphanumeric() || "-._/".contains(c));
    (is_plain && !destination.starts_with(['-', '@']) && !host.starts_with('-')).then(|| {
        Host::Ssh {
            destination: destination.to_owned(),
            socket: socket.to_owned(),
        }
    })
}
