//! Write permissions for the keys of desired state. They depend only on the key's text, so that every release and every
//! node reaches the same verdict.
//!
//! | key | writers |
//! |---|---|
//! | `svc/`, `vip/`, `job/`, `config/`, `secret/`, `rev/` + `<namespace>/…` | operators of that namespace, admins |
//! | `node/…`, `noderev/…`, `rebalancing` | operators of all namespaces, admins |
//! | `trust/invite/node/<invite>`, `trust/use/<invite>/<key>` | nodes, admins |
//! | `trust/…` otherwise | admins |
//! | anything else | admins |
//!
//! Viewers write nothing.

use thiserror::Error;

use crate::keys::PublicKey;
use crate::power::{Namespaces, Power, Role};

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("a certificate for '{power}' may not write '{key}'")]
pub struct Forbidden {
    pub power: String,
    pub key: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("a node may write {MAX_NODE_TEXT} bytes under a key, and this takes {0}")]
pub struct TooLong(pub usize);

/// The key of desired state under which an admin records a key's removal.
pub fn revocation_key(removed: &PublicKey) -> String {
    format!("trust/revoked/{removed}")
}

/// The part of desired state that a key belongs to, for access checks.
enum Scope<'a> {
    Namespace(&'a str),
    Nodes,
    Admission,
    Cluster,
}

pub fn check(power: &Power, key: &str) -> Result<(), Forbidden> {
    let Power::Role(role) = power else {
        return Err(forbidden(power, key));
    };
    let allowed = match scope(key) {
        Scope::Namespace(namespace) => role.may_write_in(namespace),
        Scope::Nodes => matches!(role, Role::Admin | Role::Operator(Namespaces::All)),
        Scope::Admission => matches!(role, Role::Admin | Role::Node),
        Scope::Cluster => matches!(role, Role::Admin),
    };
    match allowed {
        true => Ok(()),
        false => Err(forbidden(power, key)),
    }
}

fn scope(key: &str) -> Scope<'_> {
    let mut parts = key.split('/');
    match (parts.next(), parts.next(), parts.next()) {
        (Some("svc" | "vip" | "job" | "config" | "secret" | "rev"), Some(namespace), Some(_)) => {
            Scope::Namespace(namespace)
        }
        (Some("node" | "noderev"), Some(_), Some(_)) => Scope::Nodes,
        (Some("rebalancing"), _, None) => Scope::Nodes,
        (Some("trust"), ..) if is_of_admission(key) => Scope::Admission,
        _ => Scope::Cluster,
    }
}

/// Whether `key` is that of a node ticket or of a ticket's use. Only the canonical spelling counts: readers ignore
/// other spellings, so compaction would never remove them.
fn is_of_admission(key: &str) -> bool {
    let is_key = |text: &str| {
        let parsed = text.parse::<PublicKey>();
        parsed.is_ok_and(|key| key.to_string() == text)
    };
    if let Some(invite) = key.strip_prefix("trust/invite/node/") {
        return is_key(invite);
    }
    let both = key.strip_prefix("trust/use/");
    let both = both.and_then(|both| both.split_once('/'));
    both.is_some_and(|(invite, node)| is_key(invite) && is_key(node))
}

/// Size limit in bytes for a node's write to one key. Honest values hold a number, a date and a name, about 300 bytes.
/// Every member can admit nodes, and desired state must fit into a message.
pub const MAX_NODE_TEXT: usize = 1024;

/// Checks that a signer with this power may write `bytes` bytes under one key.
pub fn check_size(power: &Power, bytes: usize) -> Result<(), TooLong> {
    let is_node = matches!(power, Power::Role(Role::Node));
    match is_node && bytes > MAX_NODE_TEXT {
        true => Err(TooLong(bytes)),
        false => Ok(()),
    }
}

fn forbidden(power: &Power, key: &str) -> Forbidden {
    Forbidden {
        power: power.to_string(),
        key: key.chars().take(200).collect(),
    }
}
