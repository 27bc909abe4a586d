//! Decisions about the hosts themselves, for the daemon: which cluster an empty host joins, whose turn it is to
//! upgrade, which node holds a floating address, how a node tests its network, and which hosts may still run containers
//! under looser rules.

pub mod disks;
pub mod floating;
pub mod lan;
pub mod loose_rules;
pub mod names;
pub mod probes;

pub use crate::engine::upgrade;
