//! Authentication and authorization: keys, certificates, tickets, signatures, sealed boxes.
//!
//! Everything here is a pure function of its arguments. The caller passes the time as seconds since the Unix epoch and
//! randomness as bytes; the crate does no I/O. `docs/internals/trust.md` explains how the parts are used. In short:
//!
//! - A cluster *is* its root key: [`ClusterId`] is a hash of it.
//! - A [`Chain`] of [`Certificate`]s leads from the root key to a key and grants that key a [`Power`].
//!   [`Power::may_issue`] alone decides which power may grant which, and [`rights::check`] which power may write which
//!   key of desired state.
//! - The [`Keyring`] is the secret that all members share: it seals membership datagrams and admits nodes. It is
//!   replaced when a member is removed.
//! - [`Orders`] record which keys and roles have ended, and which of their signatures stay valid.
//! - A [`Ticket`] is a secret that a member accepts once or a few times in place of a certificate.
//! - A [`Credential`] is a key with its chain; [`sign`] makes [`Signed`] statements with it.

mod certificate;
mod chain;
mod credential;
mod encode;
mod founding;
mod gatekeeper;
mod keyring;
mod keys;
mod orders;
mod pair;
mod power;
pub mod rights;
mod sealed;
mod secret;
mod statement;
#[cfg(test)]
mod tests;
mod ticket;
mod token;
mod tree;

pub use certificate::{Certificate, MAX_CERTIFICATE};
pub use chain::{Chain, ChainError, MAX_CHAIN, SKEW_SECONDS, Verified};
pub use credential::Credential;
pub use encode::Malformed;
pub use founding::{
    ADMIN_SECONDS, ADMISSION_SECONDS, Founding, NODE_SECONDS, OPERATOR_SECONDS, issue_admin,
    issue_admission, issue_node, issue_node_until, issue_role,
};
pub use gatekeeper::{
    Admission, Answered, GateError, Gatekeeper, Heard, Invite, Knowledge, MAX_GATE_MESSAGE,
    Redeemed, Refusal, Welcome,
};
pub use keyring::{Keyring, KeyringOrder, KeyringSecret};
pub use keys::{ClusterId, PublicKey, SecretKey, Signature};
pub use orders::{Digest, Ends, Order, Orders, digest};
pub use pair::pair_key;
pub use power::{BadRole, Namespaces, Power, Role};
pub use sealed::{BOX_OVERHEAD, BoxError, PassphraseError, SealedFile, open_box, seal_box};
pub use secret::{BadSecret, ContentKey, SECRET_OVERHEAD, SealedKey};
pub use statement::{Seal, Signed, StatementError, sign, sign_all};
pub use ticket::{BadTicket, InviteKey, MAX_ADDRESSES, MAX_TICKET_LABELS, Ticket};
pub use token::Token;

/// Seconds since the Unix epoch.
pub type Seconds = u64;
