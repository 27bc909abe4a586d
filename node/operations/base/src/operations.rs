//! Operations of several steps, which survive a restart of their daemon.
//!
//! An operation is a value. A pure function of that value names the next step, and the step changes the value. The
//! [`Entry`] saves the value before each step, so that the next daemon can [`resume`] or undo the operation. A step
//! may therefore run twice.

mod journal;
mod resume;

use std::ops::Deref;
use std::time::Duration;

use dunlin_api::ErrorCode;
use dunlin_core::engine::Engine;
use dunlin_state::model::{ServiceKey, UnfinishedOperation};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::journal::{Entry, Journal, Left, QUEUE_TIME, left, take_turn};
pub use self::resume::{Absence, Resumed, catch_up, resume};
use crate::handle::Unanswered;
use crate::{Answer, Caller, Context, Failure};

/// Interval between looks at the engine while a step waits.
pub const POLL: Duration = Duration::from_millis(50);

/// What the journal keeps.
pub trait Recorded: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Its name in the journal, which must never change.
    const KIND: &'static str;
    /// Whether the operation is refused if the disk does not take its record.
    const NEEDS_RECORD: bool = true;

    /// What `dunlin status` shows, if anything.
    fn summary(&self) -> Option<UnfinishedOperation>;

    fn hold(&self) -> Hold {
        Hold::Nothing
    }
}

/// How an operation meets other commands on this node.
#[derive(Debug, Clone, Default)]
pub enum Hold {
    #[default]
    Nothing,
    /// Other deploys to the namespaces of these services wait: they would take a stopping service for a stopped one.
    Exclusive(Vec<ServiceKey>),
    /// The operation ends if one of these services is deployed or started.
    Yielding(Vec<ServiceKey>),
}

pub trait Procedure: Recorded {
    type Context: Deref<Target = Context> + Clone + Send + Sync + 'static;
    type Step: Send;

    /// `None` at the end.
    fn next(&self) -> Option<Self::Step>;

    /// Performs the step, and notes that it is done.
    fn perform(
        &mut self,
        context: &Self::Context,
        caller: &Caller,
        step: Self::Step,
    ) -> impl Future<Output = Answer<()>> + Send;

    /// Turns to the steps that follow a failure. Returns whether there are any.
    fn undo(&mut self) -> bool {
        false
    }

    /// Adapts a saved value to what has happened since. Its last step may or may not have had its effect.
    fn resume(&mut self, engine: &Engine, absence: Absence) -> Resumed;
}

impl Entry {
    /// Performs all steps. After a failure it performs those that undo the operation, and then returns the failure.
    pub async fn run<P: Procedure>(
        &mut self,
        work: &mut P,
        context: &P::Context,
        caller: &Caller,
    ) -> Answer<()> {
        self.run_until(work, context, caller, |_| false).await
    }

    /// Like [`Self::run`], but returns early once the operation `is_far_enough`. The caller must run the rest.
    pub async fn run_until<P: Procedure>(
        &mut self,
        work: &mut P,
        context: &P::Context,
        caller: &Caller,
        is_far_enough: impl Fn(&P) -> bool,
    ) -> Answer<()> {
        let mut result = Ok(());
        while let Some(step) = work.next() {
            self.save(caller, work).await?;
            if result.is_ok() && is_far_enough(work) {
                return Ok(());
            }
            let performing = Box::pin(work.perform(context, caller, step));
            match self.superseded.run_until_cancelled(performing).await {
                Some(Ok(())) => {}
                Some(Err(failure)) => {
                    // The next daemon goes on where this one has to stop.
                    if let Err(Unanswered::Closing) = context.engine.ask(|_| ()).await {
                        return Err(failure);
                    }
                    let was_undoing = std::mem::replace(&mut result, Err(failure)).is_err();
                    if was_undoing || !work.undo() {
                        break;
                    }
                }
                None => {
                    result = Err(superseded());
                    break;
                }
            }
        }
        self.close().await;
        result
    }
}

/// Not a conflict: a client that tried again would undo the later command.
pub fn superseded() -> Failure {
    let text = "one of the services was deployed or started again, so this command leaves the others unchanged";
    Failure::new(ErrorCode::Refused, text)
}

/// Names for the title of an operation.
pub fn names(all: &[impl ToString]) -> String {
    const MOST: usize = 3;
    let first = Vec::from_iter(all.iter().take(MOST).map(ToString::to_string)).join(", ");
    match all.len().saturating_sub(MOST) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
