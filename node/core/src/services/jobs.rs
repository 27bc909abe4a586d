//! Jobs: derives their runs, and records the results.
//!
//! A run is a derived service that is not stored: every node derives it from the job's specification, users' requests,
//! the recorded runs and the time ([`derive`]). So its slots are auctioned, held, logged and explained like those of
//! any other service, two runs never share a slot, and no leader has to trigger a schedule. Its name identifies the job
//! and the run, and is the same on all nodes.
//!
//! The node that ran a slot to its end keeps the claim as *completed*, and a node that may write in the namespace
//! records it ([`record`]): the first in rank at once, and later ones if no record appears. While nodes are connected,
//! a slot that was seen to end is not started again. It is started again if its node is gone before any other node saw
//! or recorded the end.
//!
//! Services with programs that run once are not jobs, but work the same way: a replica's successful exit is recorded
//! ([`ends`]), and its slot stays closed until the service is started, scaled or deployed again.

mod ahead;
mod derive;
mod ends;
mod expansion;
pub(crate) mod gangs;
pub(crate) mod offline;
mod record;
mod recorder;
#[cfg(test)]
mod tests;

pub(crate) use ahead::Ahead;
pub use derive::scheduled_at;
pub(crate) use derive::stand_in;
pub(crate) use ends::Ends;
pub(crate) use expansion::Expansion;
pub(crate) use record::{due, unrecorded};
pub(crate) use recorder::Recorder;

use dunlin_state::model::MAX_ACTIVE_RUNS as MAX_ACTIVE;

/// Milliseconds after its scheduled time within which a run without catch-up may still start. Nodes need a moment to
/// notice, and some may have been stalled.
const BEGIN_WITHIN_MS: u64 = 60_000;

/// Maximum ended runs that are remembered after their replicas are no longer kept.
const MAX_ENDED: usize = 16;

/// Milliseconds until the schedules are rechecked even if nothing is due, since the host's clock may have been set.
const LOOK_AGAIN_MS: u64 = 30_000;
