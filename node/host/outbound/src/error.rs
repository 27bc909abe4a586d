use std::io;

/// No message contains a URL, whose path and query are secrets for many services.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the request is invalid: {0}")]
    Invalid(String),
    #[error("no CA certificates: {0}")]
    NoRoots(String),
    /// The server has no address within the caller's [`Reach`](crate::Reach).
    #[error("its address is not allowed")]
    Forbidden,
    /// The server is not within the caller's [`Ceiling`](crate::Ceiling).
    #[error(
        "the egress ceiling of the namespace does not allow it; an admin lists it in `dunlin namespace set --max-egress`"
    )]
    AboveCeiling,
    #[error("it does not answer")]
    Timeout,
    #[error("the answer is too long")]
    TooLong,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        // The outer errors only name layers of the library.
        let mut cause: &dyn std::error::Error = &error;
        let mut by = "";
        while let Some(inner) = cause.source() {
            if cause.to_string().starts_with("tunnel error") {
                by = "the proxy: ";
            }
            cause = inner;
        }
        if error.is_timeout() {
            Self::Timeout
        } else if error.is_builder() {
            Self::Invalid(cause.to_string())
        } else {
            Self::Io(io::Error::other(format!("{by}{cause}")))
        }
    }
}
