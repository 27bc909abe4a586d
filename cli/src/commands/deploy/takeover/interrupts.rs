//! Holds back signals during a takeover, so that an interrupt cannot leave the project running nowhere.

use dunlin_api::Exit;

use crate::failure::Failure;
use crate::keyboard::{Signal, SignalKind, signal};

/// Keeps this process alive when it is interrupted, until it is released.
#[derive(Debug)]
pub(super) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Interrupts {
    pub(super) fn hold() -> Result<Self, Failure> {
        let heed = |kind| {
            signal(kind).map_err(|source| Failure::System {
                message: "cannot wait for signals".to_owned(),
                source,
            })
        };
        Ok(Self {
            interrupt: heed(SignalKind::interrupt())?,
            terminate: heed(SignalKind::terminate())?,
            hangup: heed(SignalKind::hangup())?,
        })
    }

    /// Waits for a termination signal, also one that came earlier.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }

    /// Lets signals end the process again. The code that waits for the deploy handles Ctrl-C itself.
    pub(super) fn release(self) {
        let (mut terminate, mut hangup) = (self.terminate, self.hangup);
        tokio::spawn(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
            std::process::exit(Exit::Interrupted.code().into());
        });
    }
}
