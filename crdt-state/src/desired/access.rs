//! Users, their logins, and tokens.
//!
//! Each is a grant, which an admin's node writes once under a new id. A second record ends it for good. Neither is ever
//! rewritten, so a member that replays old records cannot bring an access or an earlier role back.

use std::collections::BTreeMap;

use dunlin_trust::{ADMIN_SECONDS, OPERATOR_SECONDS, PublicKey, Role};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::permit::Permit;
use super::register::{Register, Stamp};
use super::settings::Settings;
use crate::model::{OpenIdAccount, PanelLogin};

/// The longest life of a ticket. An ended login stays on record this long, since it counts as a use of its ticket.
pub const MAX_TICKET_MS: u64 = 30 * 24 * 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrantKind {
    User,
    /// A later role of a user.
    Role,
    /// Lets a user log in this many times. Its id is the ticket's invite key.
    Ticket(u32),
    /// A context of the command line. Its id is the context's public key.
    Device,
    /// A session of the panel. Its id is a hash of the cookie.
    Browser,
    Token,
    /// The key of a certificate that a ticket without a name has given.
    Certificate,
}

impl GrantKind {
    pub fn is_login(self) -> bool {
        matches!(self, Self::Device | Self::Browser | Self::Certificate)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Role => "role",
            Self::Ticket(_) => "ticket",
            Self::Device => "context",
            Self::Browser => "browser",
            Self::Token => "token",
            Self::Certificate => "certificate",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub kind: GrantKind,
    pub name: String,
    /// Absent if the role follows `user` or `account`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The id of its user. Removing the user ends this grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<OpenIdAccount>,
    /// The id of the ticket that this login has used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<String>,
    /// In milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// Whether its access to hosts follows the rights of namespaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bounded: bool,
}

impl Grant {
    pub fn new(kind: GrantKind, name: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
            role: None,
            user: None,
            account: None,
            ticket: None,
            expires_at: None,
            bounded: kind != GrantKind::Certificate,
        }
    }

    pub fn certificate(key: &PublicKey, role: &Role, expires_at: u64) -> Self {
        Self {
            role: Some(role.to_string()),
            expires_at: Some(expires_at),
            ..Self::new(GrantKind::Certificate, key.short())
        }
    }

    pub fn user(&self) -> Option<PublicKey> {
        self.user.as_ref()?.parse().ok()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantRecord {
    pub grant: Grant,
    pub author: String,
    /// The node on which it was made.
    pub signer: Option<PublicKey>,
    pub at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum NoAccess {
    #[error("is not known in this cluster")]
    Unknown,
    #[error("was removed from the cluster")]
    Ended,
    #[error("has expired")]
    Expired,
    #[error("has no role here")]
    NoRole,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Grants {
    pub records: BTreeMap<PublicKey, GrantRecord>,
    /// Certificates that the uses of tickets show. Uses are dropped with their tickets, so admin nodes record these as grants.
    pub certified: BTreeMap<PublicKey, Grant>,
    /// When each grant was ended.
    ended: BTreeMap<PublicKey, u64>,
    /// The newest role of each user whose role has changed.
    roles: BTreeMap<PublicKey, (Stamp, Option<String>, bool)>,
}

impl Grants {
    /// The role that a grant gives at `now`, under the present rules for OpenID accounts.
    pub fn role(
        &self,
        id: &PublicKey,
        (rules, settings): (Option<&PanelLogin>, &Settings),
        now: u64,
    ) -> Result<Permit, NoAccess> {
        let grant = self.valid(id, now)?;
        if let Some(account) = &grant.account {
            return rules
                .and_then(|rules| openid_role(rules, account, settings))
                .ok_or(NoAccess::NoRole);
        }
        let owner = grant.user().unwrap_or(*id);
        let first = self.valid(&owner, now)?;
        let (role, is_bounded) = self
            .roles
            .get(&owner)
            .map_or((&first.role, first.bounded), |(_, role, bounded)| {
                (role, *bounded)
            });
        let permit = role
            .as_ref()
            .and_then(|role| Permit::read(role, settings))
            .ok_or(NoAccess::NoRole)?;
        Ok(if is_bounded {
            permit
        } else {
            permit.grandfathered(settings)
        })
    }

    /// The grant, unless it has expired or was ended itself.
    pub fn valid(&self, id: &PublicKey, now: u64) -> Result<&Grant, NoAccess> {
        if self.has_ended(id) {
            return Err(NoAccess::Ended);
        }
        let grant = &self.records.get(id).ok_or(NoAccess::Unknown)?.grant;
        match grant.expires_at.is_some_and(|end| end <= now) {
            true => Err(NoAccess::Expired),
            false => Ok(grant),
        }
    }

    /// The users, logins and tokens that give access at `now`, each user with the present role.
    pub fn lasting(&self, now: u64) -> impl Iterator<Item = (PublicKey, Grant)> {
        self.records.keys().filter_map(move |id| {
            let mut grant = self
                .valid(id, now)
                .ok()
                .filter(|grant| grant.kind != GrantKind::Role)?
                .clone();
            self.valid(&grant.user().unwrap_or(*id), now).ok()?;
            if let Some((_, role, bounded)) = self.roles.get(id) {
                (grant.role, grant.bounded) = (role.clone(), *bounded);
            }
            Some((*id, grant))
        })
    }

    pub fn has_ended(&self, id: &PublicKey) -> bool {
        self.ended.contains_key(id)
    }

    pub fn knows(&self, id: &PublicKey) -> bool {
        self.records.contains_key(id) || self.has_ended(id)
    }

    pub(super) fn add(&mut self, id: PublicKey, register: &Register, signer: Option<PublicKey>) {
        // A kind of a later release gives no access here.
        let Ok(grant) = Grant::deserialize(&register.value) else {
            return;
        };
        if let (GrantKind::Role, Some(user)) = (grant.kind, grant.user()) {
            let newest = self.roles.entry(user).or_default();
            *newest = newest
                .clone()
                .max((register.stamp, grant.role.clone(), grant.bounded));
        }
        let (author, at) = (register.author.clone(), register.time);
        self.records.insert(
            id,
            GrantRecord {
                grant,
                author,
                signer,
                at,
            },
        );
    }

    pub(super) fn end(&mut self, id: PublicKey, register: &Register) {
        self.ended.insert(id, register.time);
    }

    pub(super) fn certify(&mut self, key: PublicKey, role: &Role, at: u64) {
        let life = if *role == Role::Admin {
            ADMIN_SECONDS
        } else {
            OPERATOR_SECONDS
        };
        let grant = Grant::certificate(&key, role, at.saturating_add(life * 1_000));
        self.certified.insert(key, grant);
    }

    /// The grants that were over before `horizon`. Certificates stay: they show that a removed key was not a node's.
    pub(super) fn obsolete(&self, horizon: u64) -> impl Iterator<Item = PublicKey> {
        self.records
            .iter()
            .filter_map(move |(id, GrantRecord { grant, .. })| {
                let ended = [Some(*id), grant.user()].into_iter().flatten();
                let ended =
                    ended.filter_map(|id| Some(self.ended.get(&id)?.saturating_add(MAX_TICKET_MS)));
                let is_over = ended.chain(grant.expires_at).any(|end| end < horizon);
                (is_over && grant.kind != GrantKind::Certificate).then_some(*id)
            })
    }
}

/// The role of an account. Several groups add up to the widest right to deploy.
pub fn openid_role(
    rules: &PanelLogin,
    account: &OpenIdAccount,
    settings: &Settings,
) -> Option<Permit> {
    let roles = rules
        .roles_of(account)
        .into_iter()
        .filter_map(|role| Permit::read(role, settings));
    // Operators can write the rules, so the rules must not be able to make an admin.
    roles
        .filter(|permit| matches!(permit.role, Role::Viewer | Role::Operator(_)))
        .reduce(Permit::wider)
}
