//! Retries ACME requests after transient errors. An order that is abandoned because of one counts against the
//! authority's rate limits, and the next order has to wait.

use std::io;
use std::time::Duration;

use instant_acme::Error;
use tokio::time::sleep;

const ATTEMPTS: u32 = 6;

/// Delay before the first retry. It doubles with each retry.
const PAUSE: Duration = Duration::from_millis(100);

/// Retries a request until it succeeds or fails for good. This is a macro because the compiler cannot prove that the
/// futures of borrowing closures are `Send`.
macro_rules! again {
    ($ask:expr) => {{
        let mut attempts = $crate::http_proxy::certificates::acme::again::Attempts::default();
        loop {
            match $ask.await {
                Ok(answer) => break Ok(answer),
                Err(error) => {
                    if let Err(error) = attempts.failed(error).await {
                        break Err(error);
                    }
                }
            }
        }
    }};
}
pub(super) use again;

pub(super) struct Attempts {
    left: u32,
    pause: Duration,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            left: ATTEMPTS - 1,
            pause: PAUSE,
        }
    }
}

impl Attempts {
    /// Sleeps until the next attempt, or returns the error if it should not be retried.
    pub(super) async fn failed(&mut self, error: Error) -> Result<(), Error> {
        if self.left == 0 || !passes(&error) {
            return Err(error);
        }
        tracing::debug!(%error, "an authority is asked again");
        sleep(self.pause).await;
        self.left -= 1;
        self.pause *= 2;
        Ok(())
    }
}

/// Whether an error is transient: a broken connection, a server error, or a rejected nonce.
fn passes(error: &Error) -> bool {
    match error {
        Error::Api(problem) => {
            is(problem.r#type.as_deref(), "badNonce") || problem.status.is_some_and(|s| s >= 500)
        }
        // Invalid data, such as a bad server certificate, is permanent.
        Error::Other(cause) => matches!(
            cause.downcast_ref(),
            Some(dunlin_outbound::Error::Io(error)) if error.kind() != io::ErrorKind::InvalidData
        ),
        _ => false,
    }
}

/// Whether the authority no longer knows the account.
pub(super) fn is_unknown_account(error: &Error) -> bool {
    matches!(error, Error::Api(problem) if is(problem.r#type.as_deref(), "accountDoesNotExist"))
}

fn is(kind: Option<&str>, name: &str) -> bool {
    kind.and_then(|kind| kind.strip_prefix("urn:ietf:params:acme:error:")) == Some(name)
}

#[cfg(test)]
mod tests {
    use instant_acme::Problem;

    use super::*;

    fn refused(kind: &str) -> Error {
        let text = format!(r#"{{"type": "urn:ietf:params:acme:error:{kind}", "status": 400}}"#);
        Error::Api(serde_json::from_str::<Problem>(&text).unwrap())
    }

    #[tokio::test]
    async fn only_what_may_go_better_is_asked_again() {
        let broken = || {
            Error::Other(dunlin_outbound::Error::Io(io::ErrorKind::ConnectionReset.into()).into())
        };
        let program = || Error::Other("the owner's program failed".into());
        for (error, expected) in [
            (&(|| refused("badNonce")) as &dyn Fn() -> Error, ATTEMPTS),
            (&broken, ATTEMPTS),
            (&program, 1),
            (&|| refused("rateLimited"), 1),
        ] {
            let mut attempts = Attempts {
                pause: Duration::ZERO,
                ..Attempts::default()
            };
            let mut asked = 1;
            while attempts.failed(error()).await.is_ok() {
                asked += 1;
            }
            assert_eq!(asked, expected, "{}", error());
        }
        assert!(is_unknown_account(&refused("accountDoesNotExist")));
    }
}
