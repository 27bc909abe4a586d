//! Trust rules: which signers this node accepts, and with which credentials it signs.
//!
//! Every register is sent as a [`Signed`] statement about its key: the author's certificates, the signature, and then
//! the register's JSON. It is checked before automerge sees it, whether it comes from a push, an anti-entropy step, a
//! whole document or the disk. Acceptance depends on the change alone: signature, chain, rights, and the register's own
//! timestamp. So all honest nodes reach the same verdict, and a change that one node accepts never depends on a change
//! that another refuses. The removal of an author depends on what else a node knows, so it is applied when registers
//! are read ([`Voids`]).
//!
//! A rebase copies statements unchanged, so any node can do it without the authors.
//!
//! A member can replay a register that another member once signed. Therefore every version of a register is also kept
//! under a key that contains its stamp, a change never deletes anything, and the newest of all versions wins, not the
//! one that was written last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_trust::{
    Chain, ClusterId, Credential, Namespaces, Orders, PublicKey, Role, Seconds, Signed, Verified,
    rights, sign_all,
};

use super::confined::ConfinedSigner;
use super::engine::{Incoming, Registers};
use super::keys::{FORMAT_KEY, Key, TrustKey};
use super::register::Register;
use super::rejection::Rejection;
use super::removal;
use crate::model::NodeId;

/// Capacity of the cache of verified chains; more than a cluster has operators.
const MAX_CHAINS: usize = 256;
/// Capacity of the cache of verified signatures. The registers of a change share one signature, and arrive again with
/// the next anti-entropy step.
const MAX_SIGNATURES: usize = 256;

/// The signers that a document accepts, and its own credentials. See the [module](self).
#[derive(Debug, Clone, Default)]
pub struct Rules {
    root: Option<PublicKey>,
    /// In the order in which they are tried.
    credentials: Arc<Vec<Credential>>,
    chains: BTreeMap<[u8; 32], Verified>,
    signatures: BTreeSet<[u8; 32]>,
}

impl Rules {
    /// Accepts signers with a chain to `root`, and none while `root` is unknown. Signs each key with the first
    /// credential that may write it.
    pub fn new(root: Option<PublicKey>, credentials: Vec<Credential>) -> Self {
        Self {
            root,
            credentials: Arc::new(credentials),
            ..Self::default()
        }
    }

    pub fn root(&self) -> Option<PublicKey> {
        self.root
    }

    /// Credentials that this node signs its writes with.
    pub fn credentials(&self) -> &[Credential] {
        &self.credentials
    }

    /// The bounds of this node, if its role is limited to namespaces.
    pub(super) fn bounds(&self) -> Option<super::Bounds> {
        let mut roles = self.credentials.iter().filter_map(|c| c.verified().role());
        super::Permit::preset(roles.find(|role| role.is_confined())?.clone()).bounds()
    }

    pub(super) fn is_admin(&self) -> bool {
        self.credentials
            .iter()
            .any(|own| own.verified().role() == Some(&Role::Admin))
    }

    /// Whether the root key is known, so that signatures can be checked.
    pub(super) fn is_ready(&self) -> bool {
        self.root.is_some()
    }

    /// Whether any credential's role allows writing `key`.
    pub(super) fn may(&self, key: &Key) -> bool {
        let context = key.to_string();
        let mut credentials = self.credentials.iter();
        credentials.any(|c| rights::check(&c.verified().power, &context).is_ok())
    }

    /// Checks that a credential may write this register.
    pub(super) fn may_write(&self, key: &Key, register: &Register) -> Result<(), Rejection> {
        self.credential(&key.to_string(), register).map(drop)
    }

    /// The timestamp for a register, in milliseconds: the wall clock, but not before the credential became valid, which
    /// peers would refuse. That happens if the local clock is behind or the issuer's was ahead.
    pub(super) fn time_of(&self, key: &Key, wall: u64) -> u64 {
        let context = key.to_string();
        let may = |c: &&Credential| rights::check(&c.verified().power, &context).is_ok();
        let begins = self.credentials.iter().find(may);
        let begins = begins.map_or(0, |c| c.verified().not_before);
        wall.max(begins.saturating_mul(1_000))
    }

    fn credential(&self, context: &str, register: &Register) -> Result<usize, Rejection> {
        if self.credentials.is_empty() {
            return Err(Rejection::NotJoined);
        }
        let may = |c: &Credential| rights::check(&c.verified().power, context).is_ok();
        let Some(at) = self.credentials.iter().position(may) else {
            return Err(Rejection::NotAllowed {
                what: context.to_owned(),
                roles: self.roles(),
            });
        };
        let verified = self.credentials[at].verified();
        verified
            .check_time(seconds(register))
            .map_err(|error| Rejection::Certificate(error.to_string()))?;
        Ok(at)
    }

    /// Signs registers together, each with the credential that may write it, and returns them in order. Refuses writes
    /// that would be void.
    pub(super) fn seal(
        &self,
        registers: &[(Key, Register)],
        voids: &Voids,
    ) -> Result<Vec<Bytes>, Rejection> {
        let root = self.root.ok_or(Rejection::NotJoined)?;
        let mut by_credential: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        let mut texts = Vec::with_capacity(registers.len());
        for (at, (key, register)) in registers.iter().enumerate() {
            let context = key.to_string();
            let credential = self.credential(&context, register)?;
            by_credential.entry(credential).or_default().push(at);
            texts.push((context, register.encode()));
        }
        let mut sealed = vec![Bytes::new(); registers.len()];
        for (credential, places) in by_credential {
            let texts: Vec<_> = places.iter().map(|at| texts[*at].clone()).collect();
            let cluster = ClusterId::of(&root);
            let signed = sign_all(&self.credentials[credential], cluster, &texts);
            for (at, bytes) in places.into_iter().zip(signed) {
                sealed[at] = bytes.into();
            }
        }
        match sealed.iter().any(|bytes| voids.covers(bytes)) {
            true => Err(Rejection::GrantorRemoved),
            false => Ok(sealed),
        }
    }

    fn roles(&self) -> String {
        let roles = self.credentials.iter().map(|c| &c.verified().power);
        let roles: Vec<String> = roles.map(ToString::to_string).collect();
        roles.join(", ")
    }

    /// Checks every write of a change. The error gives the reason for the refusal.
    pub(super) fn check(&mut self, change: &Incoming) -> Result<(), String> {
        change
            .writes()
            .try_for_each(|(key, value)| self.check_write(key, value))
    }

    /// Checks every value of a whole document, except those that `known` also holds.
    pub(super) fn check_all(
        &mut self,
        all: &impl Registers,
        known: Option<&impl Registers>,
    ) -> Result<(), String> {
        for key in all.keys().iter().filter(|key| *key != FORMAT_KEY) {
            let held = known.map_or_else(Vec::new, |known| known.values(key));
            for value in all.values(key) {
                if !held.contains(&value) {
                    self.check_write(key, &value)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_write(&mut self, text: &str, value: &[u8]) -> Result<(), String> {
        let at = |reason: String| format!("what it writes to '{text}' is refused: {reason}");
        let root = self.root.ok_or("this node has not been let in yet")?;
        let key = Key::parse(text);
        let context = match &key {
            Some(key) => key.current().to_string(),
            None => text.to_owned(),
        };
        let signed = Signed::decode(value).map_err(|e| at(e.to_string()))?;
        let author = self.author(&root, signed.chain).map_err(at)?;
        self.check_signature(&author, &root, &context, &signed)
            .map_err(at)?;
        rights::check(&author.power, &context).map_err(|e| at(e.to_string()))?;
        rights::check_size(&author.power, signed.text.len()).map_err(|e| at(e.to_string()))?;
        let register = Register::decode(value).map_err(|e| at(e.to_string()))?;
        author
            .check_time(seconds(&register))
            .map_err(|e| at(e.to_string()))?;
        match key.and_then(|key| key.stamp()) {
            Some(stamp) if stamp != register.stamp => {
                Err(at("it is kept under another version's name".to_owned()))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn author(&mut self, root: &PublicKey, chain: &[u8]) -> Result<Verified, String> {
        let hash = *blake3::hash(chain).as_bytes();
        if let Some(known) = self.chains.get(&hash) {
            return Ok(known.clone());
        }
        let chain = Chain::decode(chain).map_err(|e| e.to_string())?;
        let verified = chain.verify(root).map_err(|e| e.to_string())?;
        if self.chains.len() >= MAX_CHAINS {
            self.chains.clear();
        }
        self.chains.insert(hash, verified.clone());
        Ok(verified)
    }

    fn check_signature(
        &mut self,
        author: &Verified,
        root: &PublicKey,
        context: &str,
        signed: &Signed<'_>,
    ) -> Result<(), String> {
        let seal = signed.seal(ClusterId::of(root), context);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&author.subject.0).update(&seal.to_bytes());
        let hash = *hasher.finalize().as_bytes();
        if self.signatures.contains(&hash) {
            return Ok(());
        }
        seal.verify_by(&author.subject).map_err(|e| e.to_string())?;
        if self.signatures.len() >= MAX_SIGNATURES {
            self.signatures.clear();
        }
        self.signatures.insert(hash);
        Ok(())
    }
}

fn seconds(register: &Register) -> Seconds {
    register.time / 1_000
}

/// The orders that ended keys and roles. Writes of those keys that an order's author had not seen are void.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Voids(Arc<Orders>);

impl Voids {
    /// Reads the orders. No order undoes another: if two admins remove each other across a partition, both are removed.
    pub(super) fn read(all: &impl Registers) -> Self {
        let mut orders = Orders::default();
        for text in all.keys() {
            let Some(Key::Trust(TrustKey::Revoked(key) | TrustKey::Lowered(key, _))) =
                Key::parse(&text)
            else {
                continue;
            };
            for value in all.values(&text) {
                let order = Register::decode(&value).unwrap_or_default();
                orders.insert(key, removal::read(all, key, &order));
            }
        }
        Self(Arc::new(orders))
    }

    pub(super) fn orders(&self) -> &Arc<Orders> {
        &self.0
    }

    /// Whether a register is void because its author, or the member that vouched for its author, had been removed.
    pub(super) fn covers(&self, value: &[u8]) -> bool {
        if self.0.is_empty() {
            return false;
        }

        let Some(chain) = chain_of(value) else {
            return false;
        };
        let mut orders = self.0.against(&chain).into_iter();
        orders.any(|order| {
            Register::decode(value).is_ok_and(|register| order.voids(register.stamp.counter, value))
        })
    }

    /// Whether the register's author has lost the right that allowed the write, whether before or after it.
    pub(super) fn touch(&self, value: &[u8]) -> bool {
        chain_of(value).is_some_and(|chain| !self.0.against(&chain).is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this key was removed.
    pub(super) fn has(&self, key: &PublicKey) -> bool {
        self.0.removed(key)
    }

    /// Drops values that the removal of their author has made invalid.
    pub(super) fn sift(&self, mut values: Vec<Bytes>) -> Vec<Bytes> {
        if !self.0.is_empty() {
            values.retain(|value| !self.covers(value));
        }
        values
    }
}

/// The certificates of a register's author; `None` for one that is not signed.
pub(super) fn chain_of(value: &[u8]) -> Option<Chain> {
    let chain = Signed::decode(value).and_then(|signed| Chain::decode(signed.chain));
    chain.ok()
}

pub(super) fn confined_signer(value: &[u8]) -> Option<ConfinedSigner> {
    let chain = chain_of(value)?;
    let Role::Operator(Namespaces::Only(namespaces)) = chain.role()?.clone() else {
        return None;
    };
    let node = NodeId::from_bytes(chain.subject()?.0);
    Some(ConfinedSigner { node, namespaces })
}

/// The signer's key and its permissions.
pub(super) fn author(value: &[u8]) -> Option<(PublicKey, String)> {
    let chain = chain_of(value)?;
    Some((chain.subject()?, chain.power()?.to_string()))
}
