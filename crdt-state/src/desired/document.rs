//! The document: desired state, replicated on all nodes.
//!
//! # Choices
//! - **One key, one aspect.** A service is four registers: specification, image, scale, running. Concurrent edits of
//!   different aspects both take effect. For the same aspect the greater [`Stamp`](super::Stamp) wins, on every node
//!   and across compactions; the other edit stays visible in [`Document::history`] and [`Document::conflicts`].
//! - **A service exists while its specification is live.** Removal writes tombstones into all four registers. Against a
//!   concurrent deploy that wrote a new specification, the greater stamp decides. A concurrent change of only the image
//!   or the scale does not bring a removed service back.
//! - **Changes from other releases are kept.** Keys that this release does not know are preserved. A register that it
//!   cannot read is set aside ([`Document::invalid`]), and the newest valid revision is used instead.
//! - **Clocks order nothing.** Wall time is only shown to users and used to age tombstones.
//!
//! # Bounded history
//! Automerge keeps every change. When there are too many, [`Document::compact`] starts a new document that holds only
//! the newest registers. Nodes with the same registers and correct clocks compact to
//! the same document without coordination. Otherwise the document with the greater [`DocumentId`] wins, and
//! [`Document::adopt`] carries over the newer registers of the other, so that no accepted write is lost.
//!
//! Seven days after a removal, only one tombstone of the object is left. It keeps a returning node from resurrecting it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_trust::{Credential, PublicKey};
use serde::{Deserialize, Serialize};

use super::asks::PastRun;
use super::command::Command;

use super::draft::{Writes, draft};
use super::engine::{Engine, EngineFault, Limits, Whole};
use super::import::least_counter;
use super::keys::{Aspect, Key, TrustKey};
use super::pending::{Pending, Quarantine};
use super::refused::LoadError;
use super::register::{Actor, Register, Stamp};
use super::rejection::Rejection;
use super::removal;
use super::rules::Rules;
use super::snapshot::Desired;
use super::table::Table;
use super::validate::MAX_REGISTER_BYTES;
use crate::Now;
use crate::model::ServiceKey;

/// Largest change, in bytes: a gossip message must be able to carry one.
pub const MAX_CHANGE_BYTES: usize = 1024 * 1024;

/// Number of changes in the history at which a compaction is due, unless there are very many registers. Until then each
/// change takes up to 17 kB of a daemon's memory (with 12 constantly changing services), so this limits the history to
/// 2 MB. Applying a change also walks the flat map: with 1,000 services that takes 0.2 ms at 1,000 changes, 6 ms at
/// 20,000 and 40 ms at 50,000.
pub const COMPACT_AT: usize = 128;

/// Revisions kept of each aspect.
pub const MAX_REVISIONS: usize = 10;

/// Limit in bytes for the values and keys of one proposal. The rest of [`MAX_CHANGE_BYTES`] is left for automerge's
/// overhead beyond [`OPERATION_BYTES`], which is already counted. Every peer would refuse an oversized change, so one
/// must never be made.
const MAX_PROPOSAL_BYTES: usize = MAX_CHANGE_BYTES / 4 * 3;

/// Automerge's overhead per operation, beyond key and value: lengths, counters, predecessors.
const OPERATION_BYTES: usize = 32;

const MAX_AUTHOR_BYTES: usize = 128;

/// Identity of a document: only documents with the same identity share history and can exchange changes. Of two
/// different documents the greater wins, and the other's registers are carried over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DocumentId {
    /// Counts compactions.
    pub epoch: u64,
    /// Hash of the first change.
    pub root: [u8; 32],
}

impl fmt::Display for DocumentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let root = data_encoding::HEXLOWER.encode(&self.root[..6]);
        write!(f, "{}-{root}", self.epoch)
    }
}

/// A register that is kept but not used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidRegister {
    pub key: String,
    pub reason: String,
}

/// A document that was loaded up to a damaged part.
#[derive(Debug)]
pub struct Recovered {
    pub document: Document,
    /// The position and cause of the damage; `None` if everything was loaded.
    pub dropped: Option<LoadError>,
}

/// Desired state with its history. See the [module](self) for its guarantees. A clone writes as the same actor, so if
/// two clones both write, one must be dropped before its changes are published.
#[derive(Clone)]
pub struct Document {
    pub(super) engine: Engine,
    pub(super) actor: Actor,
    pub(super) table: Table,
    pub(super) pending: Pending,
    /// The newest keyring at the last compaction. Older ones must not cause the next: a stored document may have kept them.
    pub(super) compacted_keyring: Option<dunlin_trust::KeyringOrder>,
    pub(super) quarantine: Quarantine,
    /// The trust rules that decide which signers are accepted; without rules, all are.
    pub(super) rules: Option<Rules>,
}

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Document")
            .field("id", &self.id())
            .field("changes", &self.change_count())
            .field("services", &self.snapshot().services.len())
            .finish_non_exhaustive()
    }
}

impl Document {
    /// The empty document that every new cluster starts from, identical on all nodes. It accepts every change and signs
    /// nothing until it is given rules ([`Self::set_rules`]).
    ///
    /// # Panics
    /// When automerge cannot write an empty document, which no input influences.
    pub fn new(actor: Actor) -> Self {
        match Engine::rebase(0, &BTreeMap::new(), actor) {
            Ok(engine) => Self::over(engine, actor),
            Err(fault) => panic!("the empty state document cannot be made: {fault}"),
        }
    }

    pub(super) fn over(engine: Engine, actor: Actor) -> Self {
        let table = Table::read(&engine.whole(), &Default::default());
        Self::with(engine, table, actor)
    }

    fn with(engine: Engine, table: Table, actor: Actor) -> Self {
        Self {
            table,
            engine,
            actor,
            pending: Pending::default(),
            compacted_keyring: None,
            quarantine: Quarantine::default(),
            rules: None,
        }
    }

    /// Replaces the trust rules: the accepted signers and this node's signing credentials.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = Some(rules);
    }

    /// The credentials with which this node signs its changes.
    pub fn credentials(&self) -> &[Credential] {
        self.rules.as_ref().map_or(&[], Rules::credentials)
    }

    /// Loads a saved document and the changes written after it. `actor` must never have written before, so use the
    /// actor of a new boot.
    ///
    /// # Errors
    /// When any byte is damaged; [`Self::load_prefix`] keeps the intact part.
    pub fn load(saved: &[u8], changes: &[Bytes], actor: Actor) -> Result<Self, LoadError> {
        let recovered = Self::load_prefix(saved, changes, actor, None)?;
        match recovered.dropped {
            None => Ok(recovered.document),
            Some(error) => Err(error),
        }
    }

    /// Like [`Self::load`], but checks signers against `rules`, and stops at the first damaged change and reports it.
    /// Peers supply the dropped changes again. The caller must save the whole document before it writes anything else
    /// to this disk.
    ///
    /// # Errors
    /// When the saved document itself is damaged.
    pub fn load_prefix(
        saved: &[u8],
        changes: &[Bytes],
        actor: Actor,
        rules: Option<Rules>,
    ) -> Result<Recovered, LoadError> {
        let corrupt = |reason| LoadError::SavedCorrupt {
            bytes: saved.len(),
            reason,
        };
        let engine =
            Engine::load(saved, Limits::OWN, actor).map_err(|fault| corrupt(fault.to_string()))?;
        let all = engine.whole();
        let mut document = Self::with(engine, Table::read(&all, &Default::default()), actor);
        document.rules = rules;
        if let Some(rules) = &mut document.rules {
            rules.check_all(&all, None::<&Whole>).map_err(corrupt)?;
        }
        drop(all);
        let dropped = document.replay(changes);
        Ok(Recovered { document, dropped })
    }

    pub fn id(&self) -> DocumentId {
        self.engine.id()
    }

    /// Hash of everything in the document's history. Documents with equal fingerprints are equal.
    pub fn fingerprint(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.id().root);
        for head in self.engine.heads() {
            hasher.update(&head);
        }
        *hasher.finalize().as_bytes()
    }

    /// The whole document, compressed.
    pub fn save(&self) -> Bytes {
        self.engine.save()
    }

    /// The whole document, in a form that a peer [adopts](Self::adopt).
    pub fn save_for_peer(&self) -> Bytes {
        match self.rules {
            Some(_) => self.engine.save_padded(),
            None => self.save(),
        }
    }

    pub fn change_count(&self) -> usize {
        self.engine.changes()
    }

    /// Number of changes that wait for their predecessors. They are limited in number and not saved.
    pub fn waiting(&self) -> usize {
        self.pending.len()
    }

    pub fn snapshot(&self) -> Arc<Desired> {
        Arc::clone(self.table.desired())
    }

    /// Registers that are kept but not used, ordered by key.
    pub fn invalid(&self) -> Vec<InvalidRegister> {
        let invalid = self.table.invalid().into_iter();
        invalid
            .map(|(key, reason)| InvalidRegister { key, reason })
            .collect()
    }

    /// Whether this node has a credential that allows changes to `service`.
    pub fn may_change(&self, service: &ServiceKey) -> bool {
        let key = Key::Service(service.clone(), Aspect::Rollout);
        self.rules.as_ref().is_none_or(|rules| rules.may(&key))
    }

    /// Checks commands and writes them atomically as one change. Returns the change, which must be on disk before it is
    /// sent, or `None` if the commands change nothing.
    ///
    /// # Errors
    /// When a command is refused; nothing has changed then.
    pub fn propose(
        &mut self,
        commands: &[Command],
        author: &str,
        now: Now,
    ) -> Result<Option<Bytes>, Rejection> {
        let Some(writes) = self.writes(commands, author, now)? else {
            return Ok(None);
        };
        let change = self.engine.write(&writes, now.wall).map_err(internal)?;
        let _seen = self.table.refresh(&self.engine, writes.into_keys());
        Ok(Some(change))
    }

    /// The change that [`Self::propose`] would write, without writing it. It takes effect once it is applied.
    ///
    /// # Errors
    /// When a command is refused.
    pub fn prepare(
        &self,
        commands: &[Command],
        author: &str,
        now: Now,
    ) -> Result<Option<Bytes>, Rejection> {
        let writes = self.writes(commands, author, now)?;
        let change = writes.map(|writes| self.engine.compose(&writes, now.wall));
        change.transpose().map_err(internal)
    }

    /// The bounds of this node, if its role is limited to namespaces.
    pub fn bounds(&self) -> Option<super::Bounds> {
        self.rules.as_ref()?.bounds()
    }

    /// The registers that the commands write; `None` if they change nothing.
    fn writes(
        &self,
        commands: &[Command],
        author: &str,
        now: Now,
    ) -> Result<Option<BTreeMap<String, Bytes>>, Rejection> {
        let mut writes = draft(self.table.desired(), commands, self.bounds().is_some())?;
        if writes.is_empty() {
            return Ok(None);
        }
        if let Some(bounds) = self.bounds() {
            bounds.check_commands(self.table.desired(), commands)?;
        }
        if self.table.desired().trust.settings.is_tight()
            && self.rules.as_ref().is_some_and(|rules| !rules.is_admin())
            && let Some(ticket) = writes
                .keys()
                .find(|key| matches!(key, Key::Trust(TrustKey::Invite(..))))
        {
            return Err(Rejection::NotAllowed {
                what: ticket.to_string(),
                roles: "node".to_owned(),
            });
        }
        for (key, value) in &mut writes {
            self.table.keys.seal(self.table.desired(), key, value)?;
        }
        self.table.check_room_for_runs(commands, now.wall)?;
        if self.lacks_room_for(commands) {
            let parts = self.largest_parts();
            return Err(Rejection::NoRoom { parts });
        }
        let removal = super::Removal::among(commands);
        self.registers(writes, removal, author, now).map(Some)
    }

    /// Stamps and signs the values, and stores each aspect's new register as a revision too. The next compaction drops
    /// revisions beyond the newest [`MAX_REVISIONS`].
    fn registers(
        &self,
        writes: Writes,
        removal: Option<&super::Removal>,
        author: &str,
        now: Now,
    ) -> Result<BTreeMap<String, Bytes>, Rejection> {
        let stamp = Stamp {
            counter: self.table.next_counter().max(least_counter(
                writes.keys(),
                self.table.desired(),
                now.wall,
            )),
            actor: self.actor,
        };
        let author = cut(author, MAX_AUTHOR_BYTES);
        let mut registers = Vec::with_capacity(writes.len());
        for (mut key, mut value) in writes {
            if let Key::Trust(TrustKey::Lowered(_, order)) = &mut key {
                *order = stamp;
            }
            let rules = self.rules.as_ref();
            let time = rules.map_or(now.wall, |rules| rules.time_of(&key, now.wall));
            let register = |base, value| Register {
                stamp,
                author: author.to_owned(),
                time,
                base,
                seen: None,
                value,
                past: serde_json::Value::Null,
            };
            if let Key::Trust(TrustKey::Revoked(ended) | TrustKey::Lowered(ended, _)) = &key {
                for (part, list) in self.complete(&mut value, ended) {
                    let key = Key::Trust(TrustKey::Kept(*ended, stamp, part));
                    registers.push((key, register(None, list)));
                }
            }
            let mut register = register(self.base(&key), value);
            register.seen = self.table.seen(&self.engine, &key);
            if matches!(key, Key::Ask(..)) && PastRun::is_stored_in(&register.value) {
                register.past = register.value.take();
            } else if let Some(removal) = removal.filter(|_| register.is_tombstone()) {
                register.past = removal.stored_at(&key);
            }
            // A proposal also records virtual addresses, including those of services in namespaces that the author may
            // not write to. Leave those to a node that may.
            let may_not = |rules: &Rules| {
                let verdict = rules.may_write(&key, &register);
                matches!(verdict, Err(Rejection::NotAllowed { .. }))
            };
            if matches!(key, Key::Vip(_)) && self.rules.as_ref().is_some_and(may_not) {
                continue;
            }
            registers.push((key, register));
        }
        let sealed = match &self.rules {
            Some(rules) => rules.seal(&registers, self.table.voids())?,
            None => registers.iter().map(|(_, r)| r.encode()).collect(),
        };
        let keys = registers.into_iter().map(|(key, _)| key);
        Self::with_revisions(keys.zip(sealed), stamp)
    }

    fn with_revisions(
        registers: impl Iterator<Item = (Key, Bytes)>,
        stamp: Stamp,
    ) -> Result<BTreeMap<String, Bytes>, Rejection> {
        let mut bytes = BTreeMap::new();
        for (key, encoded) in registers {
            if encoded.len() > MAX_REGISTER_BYTES {
                return Err(Rejection::ValueTooLarge {
                    what: key.to_string(),
                    bytes: encoded.len(),
                    max: MAX_REGISTER_BYTES,
                });
            }
            if let Some(revision) = key.revision(stamp) {
                bytes.insert(revision.to_string(), encoded.clone());
            }
            bytes.insert(key.to_string(), encoded);
        }
        let total: usize = bytes
            .iter()
            .map(|(key, value)| OPERATION_BYTES + key.len() + value.len())
            .sum();
        if total > MAX_PROPOSAL_BYTES {
            return Err(Rejection::ChangeTooLarge {
                bytes: total,
                max: MAX_PROPOSAL_BYTES,
            });
        }
        Ok(bytes)
    }

    fn complete(
        &self,
        order: &mut serde_json::Value,
        ended: &PublicKey,
    ) -> Vec<(u16, serde_json::Value)> {
        removal::complete(order, &self.engine.whole(), ended, self.credentials())
    }

    fn base(&self, key: &Key) -> Option<Stamp> {
        match key {
            Key::Service(service, aspect) => self.table.service(service)?.stamp(*aspect),
            Key::Node(..)
            | Key::Ask(..)
            | Key::Revision(..)
            | Key::NodeRevision(..)
            | Key::Item(..)
            | Key::ItemRevision(..)
            | Key::Quota(_)
            | Key::QuotaRevision(..)
            | Key::Rebalancing
            | Key::RebalancingRevision(_)
            | Key::Trust(_)
            | Key::Vip(_) => None,
        }
    }
}

fn internal(fault: EngineFault) -> Rejection {
    Rejection::Internal(fault.to_string())
}

/// Truncates a text to `max` bytes without splitting a character.
pub(super) fn cut(text: &str, max: usize) -> &str {
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}
