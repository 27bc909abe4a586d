//! Messages between nodes about secrets.

use bytes::Bytes;
use dunlin_state::model::{ContentId, ItemKey};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Asks for the key of a version of a secret.
    Want {
        secret: ItemKey,
        content: ContentId,
        /// The requester's certificates, if they are what entitles it.
        proof: Option<Bytes>,
    },
    /// The key, sealed to the node that asked for it.
    Give {
        secret: ItemKey,
        content: ContentId,
        sealed: Bytes,
    },
}

impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Want { secret, .. } => write!(f, "Want({secret})"),
            Self::Give { secret, .. } => write!(f, "Give({secret})"),
        }
    }
}
