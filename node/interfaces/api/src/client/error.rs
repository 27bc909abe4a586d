//! Client errors, with hints for the user.

use std::io;
#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use rustls::CertificateError;

use super::Host;
use crate::{ErrorBody, ErrorCode, Exit};

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(
        "'{text}' is not a host ({reason}): expected something like unix:///run/dunlin/api.sock or tcp://10.0.0.5:7443"
    )]
    BadHost { text: String, reason: &'static str },
    #[error("no daemon answers on {host}: is `dunlin up` running?")]
    NotRunning { host: Host },
    #[error("no permission to use {host}: {advice}")]
    Denied { host: Host, advice: String },
    /// A remote node requires a certificate from its cluster.
    #[error("{host} is on another host, and there is no key to authenticate with")]
    NoCredentials { host: Host },
    #[error("the key of this context cannot be used: {0}")]
    BadCredentials(String),
    /// The server is not a node of the expected cluster. No request was sent.
    #[error("{host} is not trusted: {reason}")]
    Distrusted { host: Host, reason: String },
    #[error("cannot connect to {host}: {source}")]
    Connect { host: Host, source: io::Error },
    /// The connection closed before the response was complete; a change may or may not have happened.
    #[error("the daemon on {host} hung up in the middle of an answer: {source}")]
    Broken {
        host: Host,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The call timed out; a change may or may not have happened.
    #[error("the daemon on {host} did not answer within {} s", after.as_secs_f32())]
    TooLate { host: Host, after: Duration },
    /// The response does not match this version of the API.
    #[error("cannot understand the answer of {host}: {detail}")]
    Garbled { host: Host, detail: String },
    /// The request could not be written as JSON; nothing was sent.
    #[error("cannot write the request: {0}")]
    Unwritable(serde_json::Error),
    /// The node answered with an error.
    #[error("{0}")]
    Answered(ErrorBody),
}

impl ClientError {
    pub fn exit(&self) -> Exit {
        match self {
            Self::BadHost { .. } => Exit::Usage,
            Self::NotRunning { .. }
            | Self::Denied { .. }
            | Self::Connect { .. }
            | Self::Broken { .. }
            | Self::TooLate { .. } => Exit::Unreachable,
            Self::NoCredentials { .. } | Self::Distrusted { .. } => Exit::Forbidden,
            Self::Garbled { .. } | Self::Unwritable(_) | Self::BadCredentials(_) => Exit::Failed,
            Self::Answered(body) => body.code.exit(),
        }
    }

    /// The code that programs branch on: the node's own, or one that represents the client-side failure.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::BadHost { .. } | Self::Unwritable(_) => ErrorCode::BadRequest,
            Self::NotRunning { .. } | Self::Connect { .. } | Self::Broken { .. } => {
                ErrorCode::Unavailable
            }
            Self::Denied { .. } | Self::NoCredentials { .. } | Self::Distrusted { .. } => {
                ErrorCode::Forbidden
            }
            Self::TooLate { .. } => ErrorCode::Timeout,
            Self::Garbled { .. } | Self::BadCredentials(_) => ErrorCode::Internal,
            Self::Answered(body) => body.code,
        }
    }

    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Answered(body) if body.code == ErrorCode::NoSuchRoute && body.hint.is_none() => {
                Some("the daemon may be older than this command: `dunlin version` shows both".to_owned())
            }
Self::Answered(body) => body.hint.clone(),
            Self::NotRunning { host: Host::Unix(_) } if !cfg!(target_os = "linux") => Some(
                "the daemon runs only on Linux: connect to a cluster with `dunlin context add` and `dunlin context use`"
                    .to_owned(),
            ),
            Self::NotRunning { host: Host::Tcp(_) } => Some(
                "a daemon serves this port only with `--api-listen ADDR:PORT`; ssh://HOST and https://PANEL need no flag".to_owned(),
            ),
            Self::NotRunning { host: Host::Https(_) } => {
                Some("nodes serve the API there after `dunlin panel publish NAME`".to_owned())
            }
            Self::Distrusted { host: Host::Https(_), .. } => Some(
                "use the name of `dunlin panel publish`. If it has no public certificate, save `dunlin routes --authority` in a file and name that in SSL_CERT_FILE".to_owned(),
            ),
            Self::NotRunning { .. } => {
                Some("start it, or name another one with --host or DUNLIN_HOST".to_owned())
            }
            Self::NoCredentials { .. } | Self::BadCredentials(_) => Some(
                "set DUNLIN_TOKEN (`dunlin token create`), or run `dunlin context add NAME --host URL --ticket TICKET` with a ticket of `dunlin user add`"
                    .to_owned(),
            ),
            Self::TooLate { .. } => {
                Some("its host may be overloaded; the request may still take effect".to_owned())
            }
            Self::Garbled { .. } => {
                Some("`dunlin version` shows whether daemon and client differ".to_owned())
            }
            Self::BadHost { .. }
            | Self::Denied { .. }
            | Self::Distrusted { .. }
            | Self::Connect { .. }
            | Self::Broken { .. }
            | Self::Unwritable(_) => None,
        }
    }

    pub(super) fn broken(host: &Host, source: hyper::Error) -> Self {
        Self::Broken {
            host: host.clone(),
            source: source.into(),
        }
    }

    /// Classifies a failed handshake: the server is not a node of this cluster, or does not speak TLS.
    pub(super) fn from_tls(host: &Host, error: io::Error) -> Self {
        let inner = error
            .get_ref()
            .and_then(|e| e.downcast_ref::<rustls::Error>());
        let reason = match inner {
            Some(error) if matches!(host, Host::Https(_)) => error.to_string(),
            Some(rustls::Error::InvalidCertificate(CertificateError::Other(why))) => {
                why.0.to_string()
            }
            Some(rustls::Error::InvalidCertificate(_)) => {
                "its certificate is not a dunlin certificate".to_owned()
            }
            Some(other) => format!("it does not speak TLS as dunlin does ({other})"),
            None => return Self::from_connect(host, error),
        };
        Self::Distrusted {
            host: host.clone(),
            reason,
        }
    }

    pub(super) fn from_connect(host: &Host, source: io::Error) -> Self {
        let host = host.clone();
        match source.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => Self::NotRunning { host },
            #[cfg(unix)]
            io::ErrorKind::PermissionDenied => Self::Denied {
                advice: advice(&host),
                host,
            },
            _ => Self::Connect { host, source },
        }
    }
}

#[cfg(unix)]
fn advice(host: &Host) -> String {
    /// Permission bit that lets members of the group write.
    const GROUP: u32 = 0o020;
    let Some(Ok(meta)) = host.socket().map(std::fs::metadata) else {
        return "its directory is closed to this user. Use `sudo`, or name your own daemon with --host or \
                DUNLIN_HOST"
            .to_owned();
    };
    match (meta.mode() & GROUP != 0, meta.uid()) {
        (true, _) => format!(
            "use `sudo`, or join group {} and log in again",
            meta.gid()
        ),
        (false, 0) => "a daemon of root answers there. Use `sudo`, or let a group in with `dunlin up --api-group \
                       NAME`"
            .to_owned(),
        (false, user) => format!("the daemon is that of user {user}: `sudo -u '#{user}'`"),
    }
}
