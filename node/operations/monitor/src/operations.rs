//! The operations of this subject, as the node that a client asks performs them.

pub mod alerts;
pub mod events;
pub mod log_targets;
pub mod logs;
mod outside;
pub mod stats;
pub mod traffic;
pub mod usage;
