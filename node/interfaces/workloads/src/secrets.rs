//! Requests to the key store, and its answers.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::desired::Item;
use dunlin_state::model::{ContentId, ItemKey, NodeId};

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
