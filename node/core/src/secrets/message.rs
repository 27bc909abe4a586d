//! Messages between nodes about secrets, and requests to the key store.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::desired::Item;
use dunlin_state::model::{ContentId, ItemKey, NodeId};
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

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Try to open a version of a secret: with a stored key, with the box for this node in desired state, or with the
    /// box given here. Answered by [`Answer::Opened`].
    Open {
        secret: ItemKey,
        item: Arc<Item>,
        /// A sealed key that a peer has sent.
        sealed: Option<Bytes>,
    },
    /// Seal the key to a node. Answered by [`Answer::Sealed`].
    Seal {
        to: NodeId,
        secret: ItemKey,
        content: ContentId,
    },
    Forget(ItemKey),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Opened {
        secret: ItemKey,
        content: ContentId,
        opened: bool,
    },
    Sealed {
        to: NodeId,
        secret: ItemKey,
        content: ContentId,
        sealed: Bytes,
    },
}
