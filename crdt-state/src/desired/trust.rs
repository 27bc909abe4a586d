//! The trust records in desired state: tickets, their uses, removed members, and the keyrings made after removals. The
//! roles of members are in [`super::roles`].
//!
//! Removals are only ever added. Tickets of a removed member are void.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_trust::{Chain, KeyringOrder, Orders, PublicKey, Role};
use serde::{Deserialize, Serialize};

use super::access::{Grant, GrantKind, Grants};
use super::engine::Registers;
use super::keys::{Key, TrustKey};
use super::register::{Register, Stamp, newest};
use super::roles::{RoleRecord, Roles};
use super::rules::{Voids, author, chain_of};
use super::settings::{Setting, Settings};

/// Maximum number of valid admissions recorded by members that were later removed; the earliest count. The largest
/// clusters have this many nodes. A malicious member can record any number, and each one goes into the next keyring.
const MAX_DOUBTFUL: usize = 1_000;

/// Prefix of the role in the record of a user's ticket use; a user is not a member.
pub const PERSON: &str = "person:";

/// A command that changes the cluster's membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrustCommand {
    /// Publish a ticket.
    Invite {
        /// The ticket's public key, as text.
        invite: String,
        role: String,
        /// Expiry time, in seconds since the Unix epoch.
        not_after: u64,
        /// 0 means any number of times.
        uses: u32,
        #[serde(default)]
        labels: BTreeMap<String, String>,
    },
    /// End a ticket for good.
    RevokeInvite {
        invite: String,
    },
    Set(Setting),
    /// Record that a node joined with a ticket.
    Use {
        invite: String,
        node: String,
        role: String,
    },
    Revoke {
        key: String,
        reason: String,
        /// Set if this member held the root key: the epoch of the newest keyring. From then on the recorded admins, and
        /// no longer the root key, create keyrings and admins.
        root: Option<u64>,
    },
    /// End a member's role, for certificates that became valid up to `until`, in seconds.
    Lower {
        key: String,
        until: u64,
    },
    /// Record the role of a member.
    Role {
        key: String,
        role: String,
        /// The role's certificate, in base64; empty for a node that only runs workloads.
        chain: String,
        /// Whether the root key is stored on the member's host.
        has_root: bool,
    },
    /// Record a user, a login or a token. An id that is known already keeps its grant.
    Grant {
        id: String,
        grant: Box<Grant>,
    },
    /// End a grant for good.
    End {
        id: String,
    },
    /// Replace the keyring.
    Keyring {
        /// A keyring with a higher epoch replaces earlier ones.
        epoch: u64,
        /// The public half of the keyring's admission key.
        admission: String,
        /// The whole keyring, sealed to each member's key; base64.
        boxes: BTreeMap<String, String>,
        /// The removed keys that the keyring's creator knew of; none of them has the keyring.
        without: BTreeSet<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InviteRecord {
    pub role: String,
    /// Expiry time, in seconds since the Unix epoch.
    pub not_after: u64,
    /// 0 means any number of times.
    pub uses: u32,
    pub author: String,
    /// Milliseconds since the Unix epoch.
    pub made_at: u64,
    pub labels: BTreeMap<String, String>,
    /// Whether an admin's node has signed it.
    pub by_admin: bool,
    /// The node that has signed it. The ticket ends with the removal of that node.
    pub signer: Option<PublicKey>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revocation {
    pub by: Option<PublicKey>,
    /// Milliseconds since the Unix epoch, by the clock of the remover.
    pub at: u64,
    pub reason: String,
    /// The signed order.
    pub order: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrustRecords {
    pub revoked: BTreeMap<PublicKey, Revocation>,
    pub invites: BTreeMap<PublicKey, InviteRecord>,
    /// Keys of the nodes and users that joined, by ticket.
    pub uses: BTreeMap<PublicKey, BTreeSet<PublicKey>>,
    /// Keys in `uses` that belong to nodes.
    pub hosts: BTreeSet<PublicKey>,
    /// The order in which those nodes first joined.
    pub joined: BTreeMap<PublicKey, Stamp>,
    /// When they first joined, in milliseconds since the Unix epoch.
    pub joined_at: BTreeMap<PublicKey, u64>,
    pub keyrings: BTreeMap<KeyringOrder, KeyringRecord>,
    /// Members that may do more than run workloads.
    pub roles: BTreeMap<PublicKey, RoleRecord>,
    /// The orders that limit certificates: removals and lowered roles.
    pub orders: Arc<Orders>,
    pub grants: Grants,
    pub settings: Settings,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyringRecord {
    /// The keyring sealed to each member.
    pub boxes: BTreeMap<PublicKey, Vec<u8>>,
    /// Keys that were already removed when this keyring was made.
    pub without: BTreeSet<PublicKey>,
}

impl TrustRecords {
    pub fn newest_keyring(&self) -> Option<(&KeyringOrder, &KeyringRecord)> {
        self.keyrings.last_key_value()
    }

    /// Whether a removed member may have the newest keyring, because its creator did not know of the removal.
    pub fn is_compromised(&self) -> bool {
        let newest = self.newest_keyring();
        newest.is_some_and(|(_, keyring)| {
            let mut removed = self.revoked.keys();
            removed.any(|key| !keyring.without.contains(key))
        })
    }

    /// All recorded members: those with a box of the newest keyring and those that were admitted, minus removed ones.
    pub fn members(&self) -> BTreeSet<PublicKey> {
        let boxed = self
            .newest_keyring()
            .into_iter()
            .flat_map(|(_, k)| k.boxes.keys());
        let mut all: BTreeSet<_> = match self.settings.is_tight() {
            // Any node can record a host.
            true => self
                .settings
                .pooled()
                .map(|node| PublicKey(*node.as_bytes()))
                .chain(self.admins().copied())
                .collect(),
            false => boxed.chain(&self.hosts).copied().collect(),
        };
        all.retain(|key| !self.revoked.contains_key(key));
        all
    }

    /// Removed keys, except those known to belong to users.
    pub fn removed_nodes(&self) -> impl Iterator<Item = &PublicKey> {
        let is_person = move |key: &&PublicKey| {
            let mut used = self.uses.values();
            let is_known = self
                .grants
                .records
                .get(*key)
                .is_some_and(|record| record.grant.kind == GrantKind::Certificate);
            !self.hosts.contains(*key) && (is_known || used.any(|keys| keys.contains(*key)))
        };
        self.revoked.keys().filter(move |key| !is_person(key))
    }

    /// The tickets that can still be used at `now`, in seconds since the Unix epoch.
    pub fn open_invites(&self, now: u64) -> impl Iterator<Item = (&PublicKey, &InviteRecord)> {
        self.invites.iter().filter(move |(id, invite)| {
            let used = self.uses.get(*id).map_or(0, BTreeSet::len);
            now <= invite.not_after && (invite.uses == 0 || used < invite.uses as usize)
        })
    }

    /// Members that may do everything.
    pub fn admins(&self) -> impl Iterator<Item = &PublicKey> {
        let admins = self.roles.iter();
        admins.filter_map(|(key, record)| (record.role == Role::Admin).then_some(key))
    }

    /// Whether a time, in milliseconds since the Unix epoch, is before the certificates of all members with a role.
    pub fn predates(&self, wall: u64) -> bool {
        let chains = self
            .roles
            .values()
            .filter_map(|record| record.chain.as_ref());
        chains
            .map(Chain::begins)
            .min()
            .is_some_and(|first| wall / 1_000 < first)
    }

    /// Reads all trust records of a document, and counts the void ones. Unreadable records are skipped.
    pub(super) fn read(all: &impl Registers, voids: &Voids) -> (Self, usize) {
        let mut chosen = Vec::new();
        for text in all.keys() {
            let Some(Key::Trust(key)) = Key::parse(&text) else {
                continue;
            };
            let values = match key {
                TrustKey::Kept(..) => continue,
                TrustKey::Revoked(_) | TrustKey::Lowered(..) | TrustKey::Ended(_) => {
                    all.values(&text)
                }
                TrustKey::Invite(..)
                | TrustKey::Use(..)
                | TrustKey::Role(_)
                | TrustKey::Setting(..)
                | TrustKey::Grant(_)
                | TrustKey::Keyring(..) => voids.sift(all.values(&text)),
            };
            if let Some((bytes, Ok(register))) = newest(values) {
                chosen.push((key, bytes, register));
            }
        }
        let signed = chosen.iter().map(|(key, bytes, r)| (key, bytes, r.stamp));
        let void = void_records(signed, voids);
        let mut records = Self {
            orders: Arc::clone(voids.orders()),
            ..Self::default()
        };
        let mut roles = Roles::default();
        for (key, bytes, register) in chosen {
            if !void.contains(&key) {
                roles.note(&key, &bytes, &register);
                records.add(key, &bytes, &register);
            }
        }
        records.roles = roles.finish(&records.orders);
        // Any node may write the record of a ticket anew, so its end has a record of its own.
        for (id, invite) in &mut records.invites {
            if records.grants.has_ended(id) || records.settings.is_tight() && !invite.by_admin {
                invite.not_after = 0;
            }
        }
        (records, void.len())
    }

    fn add(&mut self, key: TrustKey, bytes: &Bytes, register: &Register) {
        let number = |name: &str| register.value.get(name).and_then(|v| v.as_u64());
        let text = |name: &str| register.value.get(name).and_then(|v| v.as_str());
        match key {
            TrustKey::Revoked(key) => {
                let revocation = Revocation {
                    by: author(bytes).map(|(key, _)| key),
                    at: register.time,
                    reason: text("reason").unwrap_or_default().to_owned(),
                    order: bytes.clone(),
                };
                self.revoked.insert(key, revocation);
                self.grants.end(key, register);
            }
            TrustKey::Kept(..) | TrustKey::Lowered(..) | TrustKey::Role(_) => {}
            TrustKey::Grant(id) => self
                .grants
                .add(id, register, author(bytes).map(|(key, _)| key)),
            TrustKey::Ended(id) => self.grants.end(id, register),
            TrustKey::Setting(name, version) => self.settings.add(name, version, &register.value),
            TrustKey::Invite(role, invite) => {
                let record = InviteRecord {
                    by_admin: chain_of(bytes).is_some_and(|by| by.role() == Some(&Role::Admin)),
                    signer: author(bytes).map(|(key, _)| key),
                    author: register.author.clone(),
                    made_at: register.time,
                    role,
                    labels: BTreeMap::deserialize(&register.value["labels"]).unwrap_or_default(),
                    not_after: number("not_after").unwrap_or(0),
                    // An unreadable number must not allow unlimited uses.
                    uses: number("uses").map_or(1, |n| u32::try_from(n).unwrap_or(1)),
                };
                self.invites.insert(invite, record);
            }
            TrustKey::Use(invite, node) => {
                self.uses.entry(invite).or_default().insert(node);
                if text("role").is_some_and(|role| !role.starts_with(PERSON)) {
                    self.hosts.insert(node);
                    let first = self.joined.entry(node).or_insert(register.stamp);
                    *first = register.stamp.min(*first);
                    let first = self.joined_at.entry(node).or_insert(register.time);
                    *first = register.time.min(*first);
                }
                // Any node may record a use, and a certificate without a grant ends with its issuer.
                let is_admin = |by: Chain| {
                    by.role() == Some(&Role::Admin) && self.orders.against(&by).is_empty()
                };
                let role = text("role").and_then(|role| role.strip_prefix(PERSON)?.parse().ok());
                if let Some(role) = role
                    && chain_of(bytes).is_some_and(is_admin)
                {
                    self.grants.certify(node, &role, register.time);
                }
            }
            TrustKey::Keyring(order, _) => {
                let held = self.keyrings.entry(order).or_default();
                let without = register.value.get("without").and_then(|v| v.as_array());
                let without = without.into_iter().flatten();
                let keys = without.filter_map(|key| key.as_str()?.parse::<PublicKey>().ok());
                held.without.extend(keys);
                let boxes = register.value.get("boxes").and_then(|v| v.as_object());
                for (member, sealed) in boxes.into_iter().flatten() {
                    let sealed = sealed.as_str().unwrap_or_default().as_bytes();
                    let sealed = data_encoding::BASE64.decode(sealed);
                    if let (Ok(member), Ok(sealed)) = (member.parse(), sealed) {
                        held.boxes.insert(member, sealed);
                    }
                }
            }
        }
    }
}

/// The records, among the newest of each key, that are void because of their signer: tickets of removed members, and
/// such members' admissions beyond the limit. Compaction drops them, so the result depends on the records alone.
pub(super) fn void_records<'a>(
    records: impl Iterator<Item = (&'a TrustKey, &'a Bytes, Stamp)>,
    voids: &Voids,
) -> BTreeSet<TrustKey> {
    let mut void = BTreeSet::new();
    let mut doubtful = BTreeSet::new();
    if voids.is_empty() {
        return void;
    }
    for (key, bytes, stamp) in records {
        match key {
            TrustKey::Invite(..) if voids.touch(bytes) => drop(void.insert(key.clone())),
            TrustKey::Use(..) if author(bytes).is_some_and(|(key, _)| voids.has(&key)) => {
                doubtful.insert((stamp, key.clone()));
            }
            TrustKey::Invite(..)
            | TrustKey::Use(..)
            | TrustKey::Revoked(_)
            | TrustKey::Lowered(..)
            | TrustKey::Role(_)
            | TrustKey::Kept(..)
            | TrustKey::Grant(_)
            | TrustKey::Setting(..)
            | TrustKey::Ended(_)
            | TrustKey::Keyring(..) => {}
        }
    }
    void.extend(doubtful.into_iter().skip(MAX_DOUBTFUL).map(|(_, key)| key));
    void
}
