//! The operations of this subject, as the node that a client asks performs them.

pub mod backups;
pub mod history;
pub(crate) mod kept;
pub mod protect;
pub(crate) mod series;
pub mod state;
pub mod undo;
pub mod volumes;
