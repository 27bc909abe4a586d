//! Revocation: orders of admins that end certificates before they expire.
//!
//! An order removes a key from the cluster, or ends the key's role. The key's earlier statements stay valid, and so do
//! the certificates that it had granted to members: the order lists both by their hashes. Anything that the key signs
//! later is on no list and is void, regardless of its date and counter.
//!
//! If the root key was stored on a removed node, a thief of that disk has the root key too. The same rule then applies
//! to the root key's signatures, and the cluster continues with its existing admins.

use std::collections::{BTreeMap, BTreeSet};

use crate::Seconds;
use crate::certificate::Certificate;
use crate::chain::Chain;
use crate::keys::PublicKey;
use crate::power::{Power, Role};

/// A short hash: finding another text that matches one of 15,000 hashes takes 2^82 tries.
pub type Digest = [u8; 12];

pub fn digest(text: &[u8]) -> Digest {
    let mut digest = Digest::default();
    let length = digest.len();
    digest.copy_from_slice(&blake3::hash(text).as_bytes()[..length]);
    digest
}

/// The scope of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ends {
    /// The key's membership, with all its rights.
    Key,
    /// Certificates for roles other than node that became valid up to this time.
    Role(Seconds),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    pub ends: Ends,
    /// The key's statements are valid only up to this counter.
    pub counter: u64,
    /// The key's valid statements; without a list, all statements up to `counter`.
    pub kept: Option<BTreeSet<Digest>>,
    /// Certificates that the key had granted and that stay valid.
    pub granted: BTreeSet<Digest>,
    /// Set if the removed node held the root key: the last keyring epoch that the root key may certify.
    pub root: Option<u64>,
}

impl Order {
    /// Whether a statement is void, given that this order is [against](Orders::against) its chain.
    pub fn voids(&self, counter: u64, statement: &[u8]) -> bool {
        let listed = |kept: &BTreeSet<Digest>| kept.contains(&digest(statement));
        counter > self.counter || !self.kept.as_ref().is_none_or(listed)
    }

    /// Whether a certificate that the ended key has issued stays valid.
    fn spares(&self, granted: &Certificate) -> bool {
        // A node that loses a role stays a member, and so do the nodes that its keyring admitted.
        let is_lowered = matches!(self.ends, Ends::Role(_));
        (is_lowered && matches!(granted.power, Power::Admission(_)))
            || self.granted.contains(&granted.digest())
    }

    /// Whether a certificate that the root key has issued stays valid, in case the root key was lost with this node.
    fn spares_root_signed(&self, granted: &Certificate) -> bool {
        let of_old_keyring = |last: u64| matches!(granted.power, Power::Admission(n) if n <= last);
        self.root.is_none_or(of_old_keyring) || self.granted.contains(&granted.digest())
    }

    fn ends(&self, certificate: &Certificate) -> bool {
        match self.ends {
            Ends::Key => true,
            Ends::Role(until) => certificate.is_for_role() && certificate.not_before <= until,
        }
    }
}

/// All orders that a node knows of. No order undoes another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Orders(BTreeMap<PublicKey, Vec<Order>>);

impl Orders {
    pub fn insert(&mut self, key: PublicKey, order: Order) {
        self.0.entry(key).or_default().push(order);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this key was removed from the cluster.
    pub fn removed(&self, key: &PublicKey) -> bool {
        self.of(key).any(|order| order.ends == Ends::Key)
    }

    /// The latest start time of this key's role certificates that orders have ended.
    pub fn lowered(&self, key: &PublicKey) -> Option<Seconds> {
        let times = self.of(key).filter_map(|order| match order.ends {
            Ends::Role(until) => Some(until),
            Ends::Key => None,
        });
        times.max()
    }

    /// Whether the root key may be compromised, so that it can no longer appoint admins.
    pub fn has_lost_root(&self) -> bool {
        self.0.values().flatten().any(|order| order.root.is_some())
    }

    /// The orders that invalidate a chain.
    pub fn against(&self, chain: &Chain) -> Vec<&Order> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let links = chain.links();
        let mut against = Vec::new();
        for (at, certificate) in links.iter().enumerate() {
            let next = links.get(at + 1);
            let orders = self.of(&certificate.subject);
            let orders = orders.filter(|order| order.ends(certificate));
            against.extend(orders.filter(|order| !next.is_some_and(|next| order.spares(next))));
        }
        if let Some(first) = links.first() {
            let all = self.0.values().flatten();
            against.extend(all.filter(|order| !order.spares_root_signed(first)));
        }
        against
    }

    fn of(&self, key: &PublicKey) -> impl Iterator<Item = &Order> {
        self.0.get(key).into_iter().flatten()
    }
}

impl Chain {
    /// Hashes of the chain's role certificates that `issuer` has granted; `None` stands for the root key.
    pub fn granted_by(&self, issuer: Option<&PublicKey>) -> impl Iterator<Item = Digest> {
        let links = self.links();
        let granted = links.iter().enumerate().filter(move |(at, certificate)| {
            let by = at.checked_sub(1).map(|before| &links[before].subject);
            by == issuer && certificate.is_for_role()
        });
        granted.map(|(_, certificate)| certificate.digest())
    }
}

impl Certificate {
    fn is_for_role(&self) -> bool {
        match &self.power {
            Power::Role(role) => *role != Role::Node,
            Power::Admission(_) => false,
        }
    }

    fn digest(&self) -> Digest {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        digest(&bytes)
    }
}

#[cfg(test)]
mod tests;
