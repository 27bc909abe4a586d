//! Inputs and effects of the replication state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::desired::Signed;
use dunlin_state::desired::{Command, Rules};
use dunlin_state::model::{NodeId, NodeReport, Version};
use dunlin_state::observed::Register;
use serde::{Deserialize, Serialize};

use super::limits;
use super::pushed::Pushed;
use crate::membership::Distance;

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
    /// Registers of desired state from a leaf, an uplink or a bundle. They are answered like a proposal.
    Import {
        id: ProposalId,
        registers: Signed,
    },
    /// Registers of nodes from a leaf or an uplink, which is not a peer.
    Relayed {
        from: NodeId,
        registers: Vec<Pushed>,
    },
    Report(Box<NodeReport>),
    /// Stop withholding this node's register from peers: see [`super::Replication::withholding_own`].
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
    /// The node sent a first-hand message, so it is not fabricated.
    Heard(NodeId),
    /// A node was removed from the cluster: forget it and ignore its data from now on.
    Expel(NodeId),
    /// The peers at other sites.
    Distances(BTreeMap<NodeId, Distance>),
    /// Trust rules that replace the current ones.
    Rules(Box<Rules>),
    VariableKeys(dunlin_state::desired::VariableKeys),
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
    /// A proposal is durable here and being replicated, or was refused and changed nothing.
    Proposed {
        id: ProposalId,
        /// Whether it changed anything, or why it was refused.
        result: Result<bool, dunlin_state::desired::Rejection>,
    },
    /// Desired state has changed; read the new snapshot.
    DesiredChanged,
    ObservedChanged(Vec<NodeId>),
    /// This node's register from an earlier boot epoch, as a peer remembers it. Emitted only while its own register is
    /// withheld.
    PreviousRegister(Arc<Register>),
    /// The registers of these nodes were evicted for lack of space. This node never heard from them first-hand.
    Evicted(Vec<NodeId>),
    /// A warning for the operator, for example about a peer that sends invalid data.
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
    /// Anti-entropy: a short summary of the sender's state. The side that finds a difference acts on it.
    Summary {
        document: dunlin_state::desired::DocumentId,
        /// Fingerprint of its history: equal ones mean equal documents.
        heads: [u8; 32],
        /// Hash of the versions of all registers; absent in an answer, so that registers are
        /// compared once per exchange.
        table: Option<[u8; 16]>,
        /// Whether the receiver should answer with its own summary if the sender is the side that must act.
        reply: bool,
    },
    /// Anti-entropy of the document: one step of automerge's sync protocol.
    Sync {
        document: dunlin_state::desired::DocumentId,
        /// The exchange that this step belongs to. The node with the smaller id opens exchanges and numbers them
        /// upwards; a step of any other exchange is stale.
        round: u64,
        step: Bytes,
    },
    /// The whole document, for a peer that has a document with another identity.
    Document {
        document: dunlin_state::desired::DocumentId,
        saved: Bytes,
    },
    /// A part of a whole document of `total` bytes.
    Piece {
        document: dunlin_state::desired::DocumentId,
        total: usize,
        offset: usize,
        bytes: Bytes,
    },
    NextPiece {
        document: dunlin_state::desired::DocumentId,
        offset: usize,
    },
    /// Push: whole registers or deltas.
    Registers(Vec<Pushed>),
    /// The sender lacks the base of a pushed delta. It lists the versions that it has, if any, and requests newer ones.
    Want(Vec<(NodeId, Option<Version>)>),
    /// Anti-entropy of registers in a large cluster: a hash for each of 64 groups of nodes, so
    /// that only the groups that differ are compared register by register.
    Buckets(Vec<u64>),
    /// Anti-entropy of registers: the sender lists its versions and requests newer ones. `reply` asks for the
    /// receiver's digest if the receiver lacks something.
    Digest {
        versions: Vec<(NodeId, Version)>,
        /// Bit mask of the node groups that the digest covers. The sender has no register for an unlisted node in these
        /// groups.
        buckets: u64,
        /// Whether the receiver should answer with a digest of its own.
        reply: bool,
    },
}

impl Message {
    /// Whether the message asks for an answer. Such messages are harmless to lose.
    pub(super) fn asks(&self) -> bool {
        match self {
            Self::Summary { .. }
            | Self::Sync { .. }
            | Self::Want(_)
            | Self::Buckets(_)
            | Self::Digest { .. } => true,
            // A transfer that has begun is finished.
            Self::NextPiece { .. } => false,
            Self::Changes { .. }
            | Self::Document { .. }
            | Self::Piece { .. }
            | Self::Registers(_) => false,
        }
    }

    /// The bytes that count against the receiver's rate limit: about the size on the wire. A document in pieces counts
    /// once, and no more than one in a message, so that the limit lets any document through.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Changes { changes, .. } => changes.iter().map(limits::change_weight).sum(),
            Self::Piece {
                offset: 0, bytes, ..
            } => bytes.len(),
            Self::Summary { .. } | Self::Piece { .. } | Self::NextPiece { .. } => 100,
            Self::Sync { step, .. } => step.len(),
            Self::Document { saved, .. } => saved.len(),
            Self::Registers(pushes) => pushes.iter().map(Pushed::size).sum(),
            Self::Want(wanted) => wanted.len() * 50,
            Self::Buckets(buckets) => buckets.len() * 9,
            Self::Digest { versions, .. } => versions.len() * 50,
        }
    }
}
