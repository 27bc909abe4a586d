//! The cluster's mergeable desired and observed state, and the snapshots that other components read.
//!
//! The two kinds of state never mix. *Desired state* ([`desired`]) is the configuration that users wrote: an automerge
//! document of flat registers, kept with its history. *Observed state* ([`observed`]) holds the reports of nodes: one
//! register per node, written by that node alone, where the newest wins and there is no history. Both use the types of
//! [`model`]; [`route`] projects them for DNS and the proxies.
//!
//! The crate is pure: time, randomness and identities are arguments, and bytes to be written to disk are returned to
//! the caller.

pub mod desired;
mod migration;
pub mod observed;
pub mod route;
mod time;
pub mod timetable;
pub mod windows;
mod zone;

pub use dunlin_model::{self as model, limit};
pub use time::Now;
