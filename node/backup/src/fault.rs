//! What went wrong, in one line.

use std::fmt::Display;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rustic_core::RusticError;
use thiserror::Error;

/// Faults that are named; of more, only their number.
const NAMED: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Fault {
    /// There is no repository.
    #[error("{0} has no repository")]
    Absent(String),
    #[error("the passphrase does not open the repository at {0}")]
    Passphrase(String),
    /// No such backup, or no such file in it.
    #[error("{0}")]
    Unknown(String),
    /// What the repository should have is missing or wrong.
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Failed(String),
}

/// Ends operations that are under way on other threads: the next thing that they read or write fails.
#[derive(Debug, Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        match self.0.load(Ordering::Relaxed) {
            // Nothing is tried again that is unsupported.
            true => Err(io::Error::new(io::ErrorKind::Unsupported, "it was ended")),
            false => Ok(()),
        }
    }
}

/// What could not be read or written while an operation went on.
#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    noted: Arc<Mutex<Noted>>,
    pub(crate) stop: Stop,
}

#[derive(Debug, Default)]
struct Noted {
    texts: Vec<String>,
    more: usize,
    /// Whether anything went wrong but that files of the repository are missing or cut.
    is_failure: bool,
}

impl Faults {
    pub(crate) fn until(stop: &Stop) -> Self {
        Self {
            noted: Arc::default(),
            stop: stop.clone(),
        }
    }

    pub(crate) fn note(&self, fault: &dyn Display) {
        self.add(fault, true);
    }

    /// Notes that a file of the repository is not as it was written.
    pub(crate) fn note_damage(&self, fault: &dyn Display) {
        self.add(fault, false);
    }

    fn add(&self, fault: &dyn Display, is_failure: bool) {
        let mut noted = self.noted.lock().unwrap_or_else(PoisonError::into_inner);
        noted.is_failure |= is_failure;
        let text = fault.to_string();
        // Several threads write to a disk that is full.
        match noted.texts.len() < NAMED {
            _ if noted.texts.contains(&text) => {}
            true => noted.texts.push(text),
            false => noted.more += 1,
        }
    }

    /// What an error means that is usual: unless something was noted, it is that what was asked for is unknown.
    pub(crate) fn unknown(&self, text: String) -> Fault {
        match self.take() {
            Some(noted) => noted,
            None => Fault::Unknown(text),
        }
    }

    /// Takes what was noted since the last time.
    fn take(&self) -> Option<Fault> {
        let mut noted = self.noted.lock().unwrap_or_else(PoisonError::into_inner);
        let Noted {
            texts,
            more,
            is_failure,
        } = std::mem::take(&mut *noted);
        let mut text = texts.join("; ");
        if more > 0 {
            text.push_str(&format!("; and {more} more"));
        }
        match (texts.is_empty(), is_failure) {
            (true, _) => None,
            (false, true) => Some(Fault::Failed(text)),
            (false, false) => Some(Fault::Damaged(text)),
        }
    }

    /// Runs an operation of the library. It has failed if it says so, if it panics, as some do when they cannot
    /// write, and if anything was noted meanwhile.
    pub(crate) fn run<T>(
        &self,
        operation: impl FnOnce() -> Result<T, Box<RusticError>>,
    ) -> Result<T, Fault> {
        let _earlier = self.take();
        let done = catch_unwind(AssertUnwindSafe(operation));
        match (done, self.take()) {
            (Ok(Ok(done)), None) => Ok(done),
            (_, Some(noted)) => Err(noted),
            // What was read makes no sense.
            (Ok(Err(error)), None) => Err(Fault::Damaged(brief(&error))),
            (Err(_panic), None) => Err(Fault::Failed("it was aborted".to_owned())),
        }
    }
}

/// The library's message without its frame for bug reports.
pub(crate) fn brief(error: &RusticError) -> String {
    let text = error.display_log();
    let text = text.strip_prefix("Error: ").unwrap_or(&text);
    let (message, cause) = text.split_once(" (kind: ").unwrap_or((text, ""));
    match cause.split_once("caused by: ") {
        Some((_, cause)) => format!("{message} {cause}"),
        None => message.to_owned(),
    }
}
