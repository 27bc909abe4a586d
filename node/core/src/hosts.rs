//! Decisions about the hosts themselves, for the daemon: which cluster an empty host joins, whose turn it is to
//! upgrade, and which node holds a floating address.

pub mod floating;
pub mod lan;
pub mod upgrade;
