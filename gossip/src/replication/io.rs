//! What goes into the replication machine and what comes out.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::desired::{Command, Rules};
use dunlin_state::model::{NodeId, NodeReport, Version};
use dunlin_state::observed::Register;
use serde::{Deserialize, Serialize};

use super::limits;
use super::pushed::Pushed;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistId(pub u64);

#[derive(Debug, Clone)]
pub enum Input {
    /// A user's change, made through this node's API.
    Propose {
        id: ProposalId,
        /// Applied as one change: all or none.
        commands: Vec<Command>,
        /// Recorded in the history.
        author: String,
    },
    Report(Box<NodeReport>),
    /// Peers may hear what this node reports: see [`super::Replication::withholding_own`].
    Release,
    Connected(NodeId),
    Disconnected(NodeId),
    Message {
        /// The authenticated sender.
        from: NodeId,
        message: Message,
    },
    Persisted(PersistId),
    PersistFailed {
        id: PersistId,
        reason: String,
    },
    /// Drops the register of a departed node.
    Forget(NodeId),
    /// This node was heard, in its own name: it is nobody's invention.
    Heard(NodeId),
    /// A node was removed from the cluster: forget it and take nothing from it any more.
    Expel(NodeId),
    /// Whom to believe from now on, and in whose name to write.
    Rules(Box<Rules>),
}

#[derive(Debug, Clone)]
pub enum Effect {
    /// Send to a connected peer; losing it is harmless.
    Send {
        to: NodeId,
        message: Message,
    },
    /// Write in this order, sync, and answer with the id.
    Persist {
        id: PersistId,
        /// Applied atomically.
        writes: Vec<Write>,
    },
    /// A proposal is durable here and on its way, or was refused and changed nothing.
    Proposed {
        id: ProposalId,
        /// Whether it changed anything, or why it was refused.
        result: Result<bool, dunlin_state::desired::Rejection>,
    },
    /// Desired state has changed; read the new snapshot.
    DesiredChanged,
    ObservedChanged(Vec<NodeId>),
    /// What this node reported in an earlier life, as a peer remembers it. Only while its own register
    /// is withheld.
    PreviousRegister(Arc<Register>),
    /// There is no room any more for what these nodes reported; they have never been heard.
    Evicted(Vec<NodeId>),
    /// Something that an operator should know, such as a peer that sends rubbish.
    Warning(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Replace everything by this saved document.
    Document(Bytes),
    Change(Bytes),
}

/// Messages between peers. Every size is checked before and after decoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Push: changes of the document with this identity, oldest first.
    Changes {
        document: dunlin_state::desired::DocumentId,
        changes: Vec<Bytes>,
    },
    /// Anti-entropy: what the sender has, in a few bytes. Whoever finds a difference acts on it.
    Summary {
        document: dunlin_state::desired::DocumentId,
        /// Fingerprint of its history: equal ones mean equal documents.
        heads: [u8; 32],
        /// Hash of the versions of all registers; absent in an answer, so that registers are
        /// compared once per exchange.
        table: Option<[u8; 16]>,
        /// Whether the receiver should answer with a summary of its own when the sender is the
        /// one who must act.
        reply: bool,
    },
    /// Anti-entropy of the document: one step of automerge's sync protocol.
    Sync {
        document: dunlin_state::desired::DocumentId,
        /// The exchange that this step belongs to. The smaller of two nodes opens exchanges and
        /// numbers them upwards; a step of another one is stale.
        round: u64,
        step: Bytes,
    },
    /// The whole document, for a peer whose document has another identity.
    Document {
        document: dunlin_state::desired::DocumentId,
        saved: Bytes,
    },
    /// Push: whole registers, or only what has changed in them.
    Registers(Vec<Pushed>),
    /// The sender cannot use a push, because it does not know what that builds on: it knows these
    /// versions, or nothing, and wants what is newer.
    Want(Vec<(NodeId, Option<Version>)>),
    /// Anti-entropy of registers in a large cluster: a hash for each of 64 groups of nodes, so
    /// that only the groups that differ are compared register by register.
    Buckets(Vec<u64>),
    /// Anti-entropy of registers: the versions the sender knows; it wants what is newer, and
    /// `reply` asks for the receiver's digest when that one lacks something.
    Digest {
        versions: Vec<(NodeId, Version)>,
        /// The groups of nodes that this is about, one bit for each. Of a node in one of them that
        /// is not listed, the sender knows nothing.
        buckets: u64,
        /// Whether the receiver should answer with a digest of its own.
        reply: bool,
    },
}

impl Message {
    /// Whether it is there to be answered, and harmless to lose.
    pub(super) fn asks(&self) -> bool {
        match self {
            Self::Summary { .. }
            | Self::Sync { .. }
            | Self::Want(_)
            | Self::Buckets(_)
            | Self::Digest { .. } => true,
            Self::Changes { .. } | Self::Document { .. } | Self::Registers(_) => false,
        }
    }

    /// Bytes that it takes on the wire, roughly; at least that many where it is large.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Changes { changes, .. } => changes.iter().map(limits::change_weight).sum(),
            Self::Summary { .. } => 100,
            Self::Sync { step, .. } => step.len(),
            Self::Document { saved, .. } => saved.len(),
            Self::Registers(pushes) => pushes.iter().map(Pushed::size).sum(),
            Self::Want(wanted) => wanted.len() * 50,
            Self::Buckets(buckets) => buckets.len() * 9,
            Self::Digest { versions, .. } => versions.len() * 50,
        }
    }
}
