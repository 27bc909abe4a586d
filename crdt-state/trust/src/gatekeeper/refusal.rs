//! Reasons for refusing a node, a user or a connection.

use thiserror::Error;

use crate::Seconds;
use crate::chain::ChainError;
use crate::encode::Malformed;
use crate::keys::ClusterId;

/// Why a node or person was refused, as both sides report it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refusal {
    #[error("the ticket is for another cluster ({0})")]
    ForeignTicket(ClusterId),
    #[error(
        "the ticket is not known here: it is too old, was altered, or was made a moment ago in a part of the cluster that cannot be reached"
    )]
    UnknownTicket,
    #[error("the ticket's proof is wrong: it was altered")]
    BadProof,
    #[error("the ticket expired {0} s ago: make a new one with `dunlin ticket`")]
    ExpiredTicket(Seconds),
    #[error("the ticket was revoked: make a new one with `dunlin ticket`")]
    RevokedTicket,
    #[error(
        "the ticket has been used as often as it was made for ({0}): make a new one with `dunlin ticket`"
    )]
    UsedUp(u32),
    #[error(
        "a ticket for the role '{0}' must be redeemed at an admin node, and this node is not one"
    )]
    NotHere(String),
    #[error(
        "this node's certificate chain is too long to make another admin: use a ticket from another admin node"
    )]
    TooFar,
    #[error("the ticket is for a host: `dunlin up --join` takes it")]
    ForHosts,
    #[error("the node was removed from the cluster")]
    Removed,
    #[error("the certificate is not valid: {0}")]
    Chain(#[from] ChainError),
    #[error("the certificate is not that of a node with this key")]
    NotItsOwn,
    /// The node was admitted with a key that is no longer trusted.
    #[error(
        "the certificate was made with a key that was replaced when a member was removed, and this node is not on record: join again with a new ticket"
    )]
    Outdated,
    #[error(
        "no admin has admitted this host, as far as is known here; if that lasts, join with a new ticket"
    )]
    Unrecorded,
    #[error(
        "the certificate was vouched for by a member that was removed: join again with a new ticket"
    )]
    RemovedIssuer,
    #[error("this node has not been let in itself yet")]
    NotYetMember,
    #[error("its version of Dunlin is too old: {0}")]
    OldProgram(&'static str),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GateError {
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error("refused by the other side: {0}")]
    RefusedUs(String),
    /// The other side showed an admin's order: this node was removed.
    #[error("this node was removed from its cluster")]
    WasRemoved,
    #[error("the other side belongs to another cluster")]
    Foreign,
    #[error("it speaks another protocol: {0}")]
    Malformed(#[from] Malformed),
}
