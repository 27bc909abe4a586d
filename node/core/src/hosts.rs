//! Decisions about the hosts themselves, for the daemon: which cluster an empty host joins, whose turn it is to
//! upgrade, which node holds a floating address, and how a node tests its network.

pub mod floating;
pub mod lan;
pub mod probes;
pub mod upgrade;
