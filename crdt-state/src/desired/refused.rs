//! Errors for input from a peer or from disk that was refused.

use thiserror::Error;

use super::document::DocumentId;

/// The reason why bytes from a peer were refused. The document is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refused {
    #[error("{what} takes {bytes} bytes, at most {max} are taken; the sender is faulty or hostile")]
    TooLarge {
        /// A change, a batch, a step or a document.
        what: &'static str,
        bytes: usize,
        max: usize,
    },
    #[error("{what} is malformed ({reason}); the sender is faulty or hostile")]
    Malformed {
        /// A change, a step or a document.
        what: &'static str,
        reason: String,
    },
    /// The same bytes have been refused before and are not inspected again.
    #[error("change {0} has been refused before")]
    Quarantined(String),
    /// A change does not continue its writer's earlier ones: two writers share an identity, most
    /// likely because a data directory was copied or restored from a backup.
    #[error(
        "change {number} of writer {actor} does not continue what is known of it (expected {expected}); two nodes share an identity, or one lost its latest writes: remove that node's data directory and join it anew"
    )]
    SplitHistory {
        actor: String,
        number: u64,
        expected: u64,
    },
    #[error("a change leaps ahead of every counter known; the sender is faulty or hostile")]
    CounterLeap,
    #[error("the document is {found}, and not {claimed} as its sender claims")]
    WrongDocument {
        claimed: DocumentId,
        found: DocumentId,
    },
    #[error("document {theirs} does not supersede {ours}; nothing to do")]
    NotGreater {
        ours: DocumentId,
        theirs: DocumentId,
    },
    #[error("this node has not been let in yet and does not know which keys to trust")]
    NotJoined,
    #[error("the state document failed ({0}) and is as before")]
    Internal(String),
}

/// The reason why a saved document could not be loaded. Peers hold the same state, so a node can deliberately start
/// empty (with `Document::new`) and sync from them.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LoadError {
    #[error(
        "the saved state document ({bytes} bytes) is corrupted ({reason}); move it away and start with a fresh one: the peers' copy takes its place"
    )]
    SavedCorrupt { bytes: usize, reason: String },
    #[error(
        "change {index} of {count} after the saved state document is corrupted ({reason}); the part before it can be kept, and peers bring the rest"
    )]
    ChangeCorrupt {
        index: usize,
        count: usize,
        reason: String,
    },
}
