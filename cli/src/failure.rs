//! Why a command failed, and with which exit code.

use std::io;

use dunlin_api::client::ClientError;
use dunlin_api::{ErrorBody, ErrorCode, Exit};
use dunlin_deploy::Refusal;
use thiserror::Error;

use crate::contexts::ContextError;

/// Why a command failed. Whether anything changed depends on the command; after a usage error no request was sent to
/// the node.
#[derive(Debug, Error)]
pub enum Failure {
    /// Invalid arguments or an invalid file.
    #[error("{message}")]
    Usage {
        /// The problem.
        message: String,
        /// How to correct it.
        hint: Option<String>,
    },
    /// The node was unreachable or refused the request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Refused by the client, before anything changed.
    #[error("{message}")]
    Refused {
        /// The reason.
        message: String,
        /// How to proceed.
        hint: Option<String>,
    },
    /// Reading or changing the user's contexts failed.
    #[error(transparent)]
    Context(#[from] ContextError),
    /// Writing the output failed.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    /// An operation on this host failed.
    #[error("{message}: {source}")]
    System {
        /// The operation that failed.
        message: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The daemon, or another component in this process, failed with this message.
    #[error("{0}")]
    Ended(String),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let hint = refusal.advice();
        let message = refusal.message;
        match refusal.code {
            ErrorCode::BadRequest => Self::Usage { message, hint },
            _ => Self::Refused { message, hint },
        }
    }
}

impl Failure {
    /// A usage error without a hint.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::Usage {
            message: message.into(),
            hint: None,
        }
    }

    pub fn exit(&self) -> Exit {
        match self {
            Self::Usage { .. } => Exit::Usage,
            Self::Client(error) => error.exit(),
            Self::Refused { .. } => Exit::Refused,
            Self::Context(error) => match error {
                ContextError::BadName(_) | ContextError::Local => Exit::Usage,
                ContextError::Unknown(_) => Exit::NotFound,
                ContextError::Exists(_) | ContextError::Open { .. } => Exit::Refused,
                ContextError::Damaged { .. } | ContextError::Io(_) => Exit::Failed,
            },
            // The reader closed the pipe: `dunlin ps | head -1` is no failure.
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
            Self::Output(_) | Self::System { .. } | Self::Ended(_) => Exit::Failed,
        }
    }

    pub fn is_silent(&self) -> bool {
        self.exit() == Exit::Ok
    }

    /// The failure in the API's error format, for `--json`.
    pub fn body(&self) -> ErrorBody {
        let code = match self {
            Self::Usage { .. } => ErrorCode::BadRequest,
            Self::Client(error) => error.code(),
            Self::Context(_) => ErrorCode::Refused,
            Self::Refused { .. } => ErrorCode::Refused,
            Self::Output(_) | Self::System { .. } | Self::Ended(_) => ErrorCode::Internal,
        };
        let body = ErrorBody::new(code, self.to_string());
        let (choices, faults) = match self {
            Self::Client(ClientError::Answered(body)) => {
                (body.choices.clone(), body.faults.clone())
            }
            _ => Default::default(),
        };
        ErrorBody {
            hint: self.hint(),
            choices,
            faults,
            ..body
        }
    }

    /// The message and the hint, if a command or a node has worded them.
    pub fn texts_mut(&mut self) -> Vec<&mut String> {
        let (message, hint) = match self {
            Self::Usage { message, hint } | Self::Refused { message, hint } => (message, hint),
            Self::Client(ClientError::Answered(body)) => (&mut body.message, &mut body.hint),
            Self::Ended(message) => return vec![message],
            Self::Client(_) | Self::Context(_) | Self::Output(_) | Self::System { .. } => {
                return Vec::new();
            }
        };
        std::iter::once(message).chain(hint).collect()
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Usage { hint, .. } | Self::Refused { hint, .. } => hint.clone(),
            Self::Client(error) => error.hint(),
            Self::Context(_) | Self::Output(_) | Self::System { .. } | Self::Ended(_) => None,
        }
    }
}
