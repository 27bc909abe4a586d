//! API errors, with codes for programs and messages for people.

mod risks;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{AnswerChoice, FileFault};

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[error("{message}")]
pub struct ErrorBody {
    /// The kind of failure; stable, so that programs can branch on it.
    pub code: ErrorCode,
    /// A human-readable description.
    pub message: String,
    /// A suggested fix, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The possible answers, if the error asks the user a question.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<AnswerChoice>,
    /// The individual errors in a Compose file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<FileFault>,
    #[serde(skip)]
    pub cause: Option<Cause>,
}

/// Tells apart errors of one code, for code that acts on them. It does not leave the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Another change came first, so the request may pass if it is decided again.
    Outdated,
    /// A service asks for access to hosts that the caller may not give.
    HostAccess,
    /// A git repository lacks the branch.
    NoBranch,
    /// A person has cancelled a deploy from git.
    Cancelled,
    /// A newer commit or request has ended a deploy from git.
    NewerCommit,
}

impl ErrorBody {
    /// Whether the request would pass with this consent.
    pub fn is_accepted(&self, consent: &dunlin_model::Consent) -> bool {
        self.risks()
            .is_some_and(|risks| risks.split(',').all(|risk| consent.names(risk)))
    }

    /// The value of `accept` with which the refused request would pass.
    pub fn risks(&self) -> Option<&str> {
        let named = self
            .choices
            .iter()
            .find(|choice| choice.parameter == dunlin_model::Consent::PARAMETER);
        let shared = (self.code == ErrorCode::SharedData)
            .then_some(dunlin_model::RiskKind::SharedData.name());
        named.map(|choice| choice.value.as_str()).or(shared)
    }

    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            hint: None,
            choices: Vec::new(),
            faults: Vec::new(),
            cause: None,
        }
    }

    #[must_use]
    pub fn because(mut self, cause: Cause) -> Self {
        self.cause = Some(cause);
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// The kinds of failure. Each has one HTTP status and one exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request cannot be read: malformed JSON, a bad name, a bad query.
    BadRequest,
    /// The request is well-formed but invalid, such as a limit below its reservation.
    Invalid,
    /// The caller may not do this.
    Forbidden,
    /// No such route.
    NoSuchRoute,
    /// No such service.
    NoSuchService,
    /// No such node.
    NoSuchNode,
    /// No such slot of that service.
    NoSuchSlot,
    /// No such secret, config or volume.
    NoSuchItem,
    /// The name matches more than one object; the message lists the candidates.
    Ambiguous,
    /// The request conflicts with the current state.
    Conflict,
    /// The request is valid but refused; the message gives the reason.
    Refused,
    /// Several replicas would write to data that only one has used so far; `share_data` allows it.
    SharedData,
    /// The body is larger than the node accepts.
    TooLarge,
    /// The node's disk did not accept the change; nothing has changed.
    NotDurable,
    /// The node is overloaded. Nothing has changed, and the request may be retried.
    Busy,
    /// The node is starting or stopping; nothing has changed.
    Unavailable,
    /// Another node that the request needs did not respond.
    PeerUnreachable,
    /// The request timed out; the change may or may not have happened.
    Timeout,
    /// A bug in the node.
    #[serde(other)]
    Internal,
}

impl ErrorCode {
    pub const ALL: [Self; 19] = [
        Self::BadRequest,
        Self::Invalid,
        Self::Forbidden,
        Self::NoSuchRoute,
        Self::NoSuchService,
        Self::NoSuchNode,
        Self::NoSuchSlot,
        Self::NoSuchItem,
        Self::Ambiguous,
        Self::Conflict,
        Self::Refused,
        Self::SharedData,
        Self::TooLarge,
        Self::NotDurable,
        Self::Busy,
        Self::Unavailable,
        Self::PeerUnreachable,
        Self::Timeout,
        Self::Internal,
    ];

    /// The HTTP status for this code.
    pub const fn status(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Forbidden => 403,
            Self::NoSuchRoute
            | Self::NoSuchService
            | Self::NoSuchNode
            | Self::NoSuchSlot
            | Self::NoSuchItem => 404,
            Self::Ambiguous | Self::Conflict | Self::Refused | Self::SharedData => 409,
            Self::TooLarge => 413,
            Self::Invalid => 422,
            Self::Busy => 429,
            Self::Internal => 500,
            Self::PeerUnreachable => 502,
            Self::Unavailable => 503,
            Self::Timeout => 504,
            Self::NotDurable => 507,
        }
    }

    pub const fn exit(self) -> Exit {
        match self {
            Self::NoSuchService | Self::NoSuchNode | Self::NoSuchSlot | Self::NoSuchItem => {
                Exit::NotFound
            }
            Self::Forbidden => Exit::Forbidden,
            Self::Ambiguous
            | Self::Conflict
            | Self::Refused
            | Self::SharedData
            | Self::Invalid
            | Self::TooLarge => Exit::Refused,
            Self::Timeout => Exit::TimedOut,
            Self::Unavailable | Self::PeerUnreachable => Exit::Unreachable,
            Self::BadRequest
            | Self::NoSuchRoute
            | Self::NotDurable
            | Self::Busy
            | Self::Internal => Exit::Failed,
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match serde_json::to_value(self) {
            Ok(serde_json::Value::String(text)) => f.write_str(&text),
            Ok(_) | Err(_) => f.write_str("internal"),
        }
    }
}

/// The exit codes of the command line. Scripts rely on them, so their meanings never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Exit {
    /// Success.
    Ok,
    /// Any other error.
    Failed,
    /// Invalid arguments or invalid file.
    Usage,
    /// The daemon, or another node that the request needs, does not respond.
    Unreachable,
    /// The operation is in progress but did not finish in time.
    TimedOut,
    /// No such service, node, slot, secret or config.
    NotFound,
    /// Understood and refused: a conflict, an ambiguous name, an invalid specification.
    Refused,
    /// The caller may not do this, or one side does not trust the other's certificate.
    Forbidden,
    /// Ctrl-C ended the wait; the operation continues. 128 + SIGINT, as in shells.
    Interrupted,
    /// The exit code of the command that `dunlin exec` ran; 128 + n for signal n.
    Command(u8),
}

impl Exit {
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Unreachable => 3,
            Self::TimedOut => 4,
            Self::NotFound => 5,
            Self::Refused => 6,
            Self::Forbidden => 7,
            Self::Interrupted => 130,
            Self::Command(code) => code,
        }
    }
}
