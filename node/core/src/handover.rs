//! How the data of a service goes to another node, and the service with it. The node that has the data decides.
//!
//! | step | the service | a crash of this node |
//! |---|---|---|
//! | copying | runs here | it runs on here |
//! | stopping, finishing | ends, and stands still while what changed last travels | it starts here |
//! | giving | stands still until the disk knows that the data is given away | it starts here, or the next step goes on |
//! | handing | starts there as soon as that node has taken the data | this goes on |
//!
//! Two nodes never write to one volume: until the record is on the disk the other one has only a copy, which counts
//! nowhere, and from then on nothing is started here. Only a refusal of the other node gives the data back.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use dunlin_state::model::{NodeId, SlotId, VolumeId};

/// A copying round this short leaves little for the time in which the service stands still.
const SHORT_MS: u64 = 1_000;
/// Rounds before the service is stopped. What changes faster than it travels never gets short.
const ROUNDS: u32 = 8;
/// The longest that the last round may take, by the one before.
const LONGEST_MS: u64 = 20_000;
/// Milliseconds for a replica to stop beyond its own grace, and then for the last round.
const STOP_MS: u64 = 120_000;
const FINISH_MS: u64 = 60_000;
/// Milliseconds until a node that did not answer is asked again to take the data: after it failed, and after
/// nothing was heard of that at all.
const AGAIN_MS: u64 = 1_000;
const UNHEARD_MS: u64 = 60_000;

/// What is to go where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// Comes back in every [`Task`].
    pub id: u64,
    /// All that the services need which go with them.
    pub volumes: BTreeSet<VolumeId>,
    pub to: NodeId,
}

/// When a round of copying begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Round {
    /// While what writes to the data runs.
    Live,
    /// While the service stops: a database flushes its memory then, and copying need not wait until it has exited.
    Stopping,
    /// When nothing writes to the data any more.
    Last,
}

/// What has happened outside the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Begin(Order),
    /// The copy is as the data was at the end of the last round.
    Copied {
        id: u64,
        round: Round,
        took_ms: u64,
    },
    /// Nothing was changed that counts.
    Failed {
        id: u64,
        why: String,
    },
    /// The other node has the data, and it is on its disk.
    Taken {
        id: u64,
    },
    /// The other node has not taken any of it, and will not.
    Refused {
        id: u64,
        why: String,
    },
    /// Nobody knows whether the other node has taken it.
    Unanswered {
        id: u64,
    },
    /// The user has changed their mind.
    Cancel {
        id: u64,
    },
}

impl Change {
    pub(crate) fn id(&self) -> u64 {
        match self {
            Self::Begin(order) => order.id,
            Self::Copied { id, .. }
            | Self::Failed { id, .. }
            | Self::Taken { id }
            | Self::Refused { id, .. }
            | Self::Unanswered { id }
            | Self::Cancel { id } => *id,
        }
    }
}

/// What is to be done outside the engine; answered by [`Change`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Send what differs between the data and its copy, after an earlier round has ended.
    Copy { order: Order, round: Round },
    /// Ask the other node to take the copies, each with the generation of its original.
    Hand {
        order: Order,
        generations: Vec<(VolumeId, u64)>,
    },
    /// Move a replica of this node with its data, to even out nodes; answered by [`Change::Begin`], or not at all.
    Move { slot: SlotId, to: NodeId },
    /// Put the copy of this node in the place of data that is lost, whose generation this is; answered by
    /// [`VolumeEvent::TakenOver`](crate::io::VolumeNews::TakenOver).
    TakeOver { volume: VolumeId, generation: u64 },
    /// It is over: the data counts there, or the service goes on here for this reason.
    End { id: u64, result: Result<(), String> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Copying { round: u32, before_ms: u64 },
    Stopping { until: u64 },
    Finishing { until: u64 },
    Giving,
    Handing { again: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    Copied {
        round: Round,
        took_ms: u64,
    },
    Failed(String),
    /// No replica writes to the data any more.
    Stopped,
    /// The disk knows that the data is given away.
    Saved,
    Taken,
    Refused(String),
    Unanswered,
    Cancelled,
    /// Time has passed.
    Due,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    Wait,
    Copy(Round),
    /// Stop what writes to the data, and start nothing with it. Copying goes on.
    Stop,
    /// Note that the data is given away.
    Give,
    Hand,
    /// The data is there.
    Done,
    /// The service goes on here, with its data.
    Return(String),
}

#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) order: Order,
    pub(crate) step: Step,
}

impl Handover {
    pub(crate) fn new(order: Order) -> Self {
        let step = Step::Copying {
            round: 1,
            before_ms: u64::MAX,
        };
        Self { order, step }
    }

    /// Goes on with data that was given away before this node was restarted.
    pub(crate) fn resumed(order: Order) -> Self {
        let step = Step::Handing { again: 0 };
        Self { order, step }
    }

    /// Whether replicas may use the data here.
    pub(crate) fn lets_run(&self) -> bool {
        matches!(self.step, Step::Copying { .. })
    }

    pub(crate) fn due(&self) -> Option<u64> {
        match self.step {
            Step::Copying { .. } | Step::Giving => None,
            Step::Stopping { until } | Step::Finishing { until } => Some(until),
            Step::Handing { again } => Some(again),
        }
    }

    pub(crate) fn handle(&mut self, event: Event, now: u64) -> Action {
        let (step, action) = self.next(event, now);
        self.step = step;
        action
    }

    fn next(&self, event: Event, now: u64) -> (Step, Action) {
        let step = self.step;
        let is_due = self.due().is_some_and(|due| due <= now);
        match (step, event) {
            (Step::Copying { round, before_ms }, Event::Copied { took_ms, .. }) => {
                copied(round, before_ms, took_ms, now)
            }
            (Step::Stopping { .. }, Event::Copied { .. }) => (step, Action::Copy(Round::Stopping)),
            (Step::Stopping { .. }, Event::Stopped) => {
                let until = now.saturating_add(FINISH_MS);
                (Step::Finishing { until }, Action::Copy(Round::Last))
            }
            (
                Step::Finishing { .. },
                Event::Copied {
                    round: Round::Last, ..
                },
            ) => (Step::Giving, Action::Give),
            (Step::Giving, Event::Saved) => hand(now),
            (Step::Handing { .. }, Event::Taken) => (step, Action::Done),
            (Step::Handing { .. }, Event::Refused(why)) => (step, Action::Return(why)),
            (Step::Handing { .. }, Event::Unanswered) => {
                let again = now.saturating_add(AGAIN_MS);
                (Step::Handing { again }, Action::Wait)
            }
            (Step::Handing { .. }, Event::Due) if is_due => hand(now),
            (
                Step::Copying { .. } | Step::Stopping { .. } | Step::Finishing { .. },
                Event::Failed(why),
            ) => (step, Action::Return(why)),
            (
                Step::Copying { .. } | Step::Stopping { .. } | Step::Finishing { .. },
                Event::Cancelled,
            ) => (step, Action::Return("it was cancelled".to_owned())),
            (Step::Stopping { .. }, Event::Due) if is_due => {
                let why = "the replicas that write to the data did not stop in time";
                (step, Action::Return(why.to_owned()))
            }
            (Step::Finishing { .. }, Event::Due) if is_due => {
                let why = "the last changes did not arrive in time";
                (step, Action::Return(why.to_owned()))
            }
            // Late answers, and early timers.
            (_, _) => (step, Action::Wait),
        }
    }
}

fn hand(now: u64) -> (Step, Action) {
    let again = now.saturating_add(UNHEARD_MS);
    (Step::Handing { again }, Action::Hand)
}

fn copied(round: u32, before_ms: u64, took_ms: u64, now: u64) -> (Step, Action) {
    let shrinks = took_ms < before_ms / 10 * 8;
    if took_ms > SHORT_MS && shrinks && round < ROUNDS {
        let step = Step::Copying {
            round: round + 1,
            before_ms: took_ms,
        };
        return (step, Action::Copy(Round::Live));
    }
    if took_ms > LONGEST_MS {
        let step = Step::Copying { round, before_ms };
        let why = "the data changes faster than it can be sent";
        return (step, Action::Return(why.to_owned()));
    }
    let until = now.saturating_add(STOP_MS);
    (Step::Stopping { until }, Action::Stop)
}
