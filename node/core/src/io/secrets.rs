//! Requests to the key store and its answers, and the certificates that the daemon has for services.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::desired::Item;
use dunlin_state::model::{ContentId, ItemKey, NodeId, Problem, ServiceKey};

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

/// What the daemon has for a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdentityState {
    /// Changes with the content of the files; `None` without a certificate.
    pub version: Option<[u8; 32]>,
    /// Why the last request for a certificate failed.
    pub failure: Option<String>,
    pub problem: Option<Problem>,
}

pub type IdentityStates = BTreeMap<ServiceKey, IdentityState>;
