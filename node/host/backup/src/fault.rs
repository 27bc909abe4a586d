//! Backup errors, each described in one line.

use std::fmt::Display;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustic_core::RusticError;
use thiserror::Error;

/// Maximum number of faults that a message lists; the rest are only counted.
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
    /// Data in the repository is missing or corrupt.
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Failed(String),
}

/// Cancels operations that run on other threads: their next read or write fails.
#[derive(Debug, Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        match self.0.load(Ordering::Relaxed) {
            // `Unsupported` errors are never retried.
            true => Err(io::Error::new(io::ErrorKind::Unsupported, "it was ended")),
            false => Ok(()),
        }
    }
}

/// Collects the read and write errors of an operation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    noted: Arc<Mutex<Noted>>,
    pub(crate) stop: Stop,
}

#[derive(Debug, Default)]
struct Noted {
    texts: Vec<String>,
    more: usize,
    /// Whether any error other than a missing or truncated repository file occurred.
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

    /// Records that a repository file is damaged.
    pub(crate) fn note_damage(&self, fault: &dyn Display) {
        self.add(fault, false);
    }

    fn add(&self, fault: &dyn Display, is_failure: bool) {
        let mut noted = self.noted.lock().unwrap_or_else(PoisonError::into_inner);
        noted.is_failure |= is_failure;
        let text = fault.to_string();
        // Skip duplicates: several threads may hit the same full disk.
        match noted.texts.len() < NAMED {
            _ if noted.texts.contains(&text) => {}
            true => noted.texts.push(text),
            false => noted.more += 1,
        }
    }

    /// Takes the faults recorded since the last call.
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

    /// Runs a library operation. It fails if it returns an error, if it panics (some do when they cannot write), or if
    /// a fault was recorded while it ran.
    pub(crate) fn run<T>(
        &self,
        operation: impl FnOnce() -> Result<T, Box<RusticError>>,
    ) -> Result<T, Fault> {
        let _earlier = self.take();
        let done = catch_unwind(AssertUnwindSafe(operation));
        match (done, self.take()) {
            (Ok(Ok(done)), None) => Ok(done),
            (_, Some(noted)) => Err(noted),
            // No I/O error was recorded, so the data itself is invalid.
            (Ok(Err(error)), None) => Err(Fault::Damaged(brief(&error))),
            (Err(panic), None) => Err(aborted(
                panic.downcast_ref::<String>().map_or("", String::as_str),
            )),
        }
    }
}

/// Interprets a panic of the library, which unwraps the errors of a restore: those of the disk, and of decryption.
fn aborted(message: &str) -> Fault {
    let code = message
        .split_once("Os { code: ")
        .and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
    match code {
        Some(code) => failed(format!(
            "a file cannot be written: {}",
            io::Error::from_raw_os_error(code)
        )),
        None => Fault::Damaged(format!("it was aborted: {message:.200}")),
    }
}

pub(crate) fn failed(why: impl Display) -> Fault {
    Fault::Failed(why.to_string())
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The library's error message without the bug-report boilerplate.
pub(crate) fn brief(error: &RusticError) -> String {
    let text = error.display_log();
    let text = text.strip_prefix("Error: ").unwrap_or(&text);
    let (message, cause) = text.split_once(" (kind: ").unwrap_or((text, ""));
    match cause.split_once("caused by: ") {
        Some((_, cause)) => format!("{message} {cause}"),
        None => message.to_owned(),
    }
}
