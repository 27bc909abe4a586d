//! The recorded roles of members.
//!
//! An admin's node records each role that it grants, with the certificate. This way the member gets the role without
//! joining again, every node can list the admins, and the certificate survives a later removal of that admin.

use std::collections::BTreeMap;

use bytes::Bytes;
use dunlin_trust::{Chain, Orders, PublicKey, Role};

use super::keys::TrustKey;
use super::register::Register;
use super::rules::chain_of;
use super::trust::PERSON;

/// A member's role beyond running workloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRecord {
    pub role: Role,
    /// The role's certificate; `None` if only the member's ticket shows its role.
    pub chain: Option<Chain>,
    /// Whether the root key is stored on the member's host.
    pub has_root: bool,
}

/// Collects roles from the trust records. Later sources override earlier ones.
#[derive(Debug, Default)]
pub(super) struct Roles {
    /// Roles from the tickets that members joined with.
    tickets: BTreeMap<PublicKey, Role>,
    /// Roles from the certificates that members sign with.
    signers: BTreeMap<PublicKey, Chain>,
    records: BTreeMap<PublicKey, RoleRecord>,
}

impl Roles {
    /// Collects the roles in one valid record.
    pub(super) fn note(&mut self, key: &TrustKey, bytes: &Bytes, register: &Register) {
        let author = chain_of(bytes);
        let is_by_admin = author
            .as_ref()
            .is_some_and(|author| author.role() == Some(&Role::Admin));
        if let Some(chain) = author
            && let Some(signer) = chain.subject()
            && chain.role().is_some_and(|role| *role != Role::Node)
        {
            self.signers.insert(signer, chain);
        }
        let role = || register.value.get("role")?.as_str();
        match key {
            // Nodes write such records too, but only an admin's record can grant more than the node role.
            TrustKey::Use(_, node) if is_by_admin => {
                let role = role().filter(|role| !role.starts_with(PERSON));
                if let Some(role) = role.and_then(|role| role.parse().ok()) {
                    self.tickets.insert(*node, role);
                }
            }
            TrustKey::Role(node) => {
                let Some(role) = role().and_then(|role| role.parse().ok()) else {
                    return;
                };
                let chain = chain_in(register).filter(|chain| chain.subject() == Some(*node));
                let record = RoleRecord {
                    role: chain
                        .as_ref()
                        .and_then(Chain::role)
                        .cloned()
                        .unwrap_or(role),
                    chain,
                    has_root: register.value.get("root").is_some_and(|root| root == true),
                };
                self.records.insert(*node, record);
            }
            TrustKey::Use(..)
            | TrustKey::Revoked(_)
            | TrustKey::Lowered(..)
            | TrustKey::Kept(..)
            | TrustKey::Invite(..)
            | TrustKey::Grant(_)
            | TrustKey::Ended(_)
            | TrustKey::Setting(..)
            | TrustKey::Keyring(..) => {}
        }
    }

    /// The roles that no order has ended, omitting members that only run workloads.
    pub(super) fn finish(self, orders: &Orders) -> BTreeMap<PublicKey, RoleRecord> {
        let signers = self.signers.into_iter().filter_map(|(key, chain)| {
            let role = chain.role()?.clone();
            let record = RoleRecord {
                role,
                chain: Some(chain),
                has_root: false,
            };
            Some((key, record))
        });
        let tickets = self.tickets.into_iter().map(|(key, role)| {
            let record = RoleRecord {
                role,
                chain: None,
                has_root: false,
            };
            (key, record)
        });
        let mut roles: BTreeMap<_, _> = tickets.chain(signers).chain(self.records).collect();
        roles.retain(|key, record| {
            let is_good = match &record.chain {
                Some(chain) => orders.against(chain).is_empty(),
                // A member that gets a role again has a certificate on record.
                None => orders.lowered(key).is_none(),
            };
            record.role != Role::Node && !orders.removed(key) && is_good
        });
        roles
    }
}

/// The certificate in the record of a role.
pub(super) fn recorded(value: &Bytes) -> Option<Chain> {
    chain_in(&Register::decode(value).ok()?)
}

fn chain_in(register: &Register) -> Option<Chain> {
    let text = register.value.get("chain")?.as_str()?;
    let bytes = data_encoding::BASE64.decode(text.as_bytes()).ok()?;
    Chain::decode(&bytes).ok()
}
