//! Keeps the data of volumes on this host's disk: its places, archives, snapshots, and transfers to other nodes.
//!
//! This crate runs no replica. To copy data that is in use, it asks a runtime to pause the writers ([`Freezes`]).

pub mod archive;
mod snapshot;
pub mod transfer;
mod volumes;

pub use snapshot::{
    Barrier, Freezes, Moment, NoSnapshot, Pause, Paused, copies_fit, disk_usage, has_room,
    snapshots_fit, times_are_reliable, wait_out_pause,
};
pub use transfer::{Snapshot, take_snapshots};
pub use volumes::{
    Attachment, Gap, MountError, NewData, PathError, ProgressFile, VolumeRoot, copy_beside,
    has_border,
};
