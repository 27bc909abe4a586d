//! The operations of this subject, as the node that a client asks performs them.

pub mod backups;
pub mod history;
mod kept;
pub mod state;
pub mod undo;
pub mod volumes;
