//! What a receiver says about its copy and about itself.

use dunlin_storage::transfer::CopyState;
use serde::{Deserialize, Serialize};

/// The state of a copy, sent at the end of its listing.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Listed {
    #[serde(flatten)]
    pub(super) state: CopyState,
    /// Whether the node can rename files. Older releases do not send this.
    #[serde(default)]
    pub(super) renames: bool,
    /// Whether it takes named pipes, and all extended attributes that backups have.
    #[serde(default)]
    pub(super) is_exact: bool,
    /// Whether it takes a confirmation in place of an update without differences.
    #[serde(default)]
    pub(super) confirms: bool,
    /// The generation that the node gave to the requester, if the copy is that data and has not changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) as_given: Option<u64>,
}
