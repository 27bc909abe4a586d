//! Moves a service and its data to another node. The node that has the data drives the move.
//!
//! | step | the service | after a crash of this node |
//! |---|---|---|
//! | copying | runs here | it keeps running here |
//! | stopping, finishing | stops, and is down while the last changes are copied | it starts here |
//! | giving | is down until the handover is recorded on disk | it starts here, or the next step resumes |
//! | handing | starts on the target as soon as that has taken the data | this step resumes |
//!
//! Two nodes never write to one volume. Until the record is on disk the target has only a copy that is not
//! authoritative, and from then on nothing is started here. Only a refusal by the target gives the data back.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use dunlin_state::model::{NodeId, SlotId, VolumeId};

/// A copy round this short leaves little to copy while the service is down.
const SHORT_MS: u64 = 1_000;
/// Maximum rounds before the service is stopped. Rounds never get short if the data changes faster than it is copied.
const ROUNDS: u32 = 8;
/// The longest acceptable final round, estimated from the round before.
const LONGEST_MS: u64 = 20_000;
/// Timeouts in milliseconds: for the replicas to stop, beyond their grace period, and for the final round.
const STOP_MS: u64 = 60_000;
const FINISH_MS: u64 = 60_000;
/// Milliseconds until an unresponsive target is asked again to take the data: after a failed request, and after a
/// request with no result at all.
const AGAIN_MS: u64 = 1_000;
const UNHEARD_MS: u64 = 60_000;

/// The volumes to move and their target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// Included in every [`Task`].
    pub id: u64,
    /// All volumes that the moving services need.
    pub volumes: BTreeSet<VolumeId>,
    pub to: NodeId,
}

/// A move that has ended with the data still on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedMove {
    pub to: NodeId,
    pub why: String,
    /// In milliseconds since the Unix epoch.
    pub at: u64,
}

/// The phase in which a copy round starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Round {
    /// While the replicas that write to the data are running.
    Live,
    /// While the service stops: a database flushes its memory then, and copying need not wait until it has exited.
    Stopping,
    /// When nothing writes to the data any more.
    Last,
}

/// An event from outside the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Begin(Order),
    /// The copy matches the data as of the end of the last round.
    Copied {
        id: u64,
        round: Round,
        took_ms: u64,
    },
    /// The step failed without changing authoritative data.
    Failed {
        id: u64,
        why: String,
    },
    /// The target has taken the data and saved it to disk.
    Taken {
        id: u64,
    },
    /// The target has taken none of the data, and will not.
    Refused {
        id: u64,
        why: String,
    },
    /// It is unknown whether the target has taken the data.
    Unanswered {
        id: u64,
    },
    /// The user has cancelled the move.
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

/// A task for the shell; answered by [`Change`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Send the differences between the data and its copy, after any earlier round has ended.
    Copy { order: Order, round: Round },
    /// Ask the other node to take the copies, each with the generation of its original.
    Hand {
        order: Order,
        generations: Vec<(VolumeId, u64)>,
    },
    /// Move a replica of this node with its data, to even out nodes; answered by [`Change::Begin`], or not at all.
    Move { slot: SlotId, to: NodeId },
    /// Replace lost data of this generation with this node's copy; answered by
    /// [`VolumeEvent::TakenOver`](crate::io::VolumeEvent::TakenOver).
    TakeOver { volume: VolumeId, generation: u64 },
    /// The move is over: either the data is authoritative on the target, or the service stays here for the given
    /// reason.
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
    /// The handover is recorded on disk.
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
    /// Stop the replicas that write to the data, and start no new ones. Copying continues.
    Stop,
    /// Record that the data is handed over.
    Give,
    Hand,
    /// The target has the data.
    Done,
    /// The service stays here with its data.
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

    /// Resumes a handover that was recorded before this node restarted.
    pub(crate) fn resumed(order: Order) -> Self {
        let step = Step::Handing { again: 0 };
        Self { order, step }
    }

    /// Whether replicas may use the data here.
    pub(crate) fn lets_run(&self) -> bool {
        matches!(self.step, Step::Copying { .. })
    }

    /// Extends the time for the replicas to stop by their longest grace period.
    pub(crate) fn allow_grace(&mut self, grace_ms: u64) {
        if let Step::Stopping { until } = &mut self.step {
            *until = until.saturating_add(grace_ms);
        }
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
