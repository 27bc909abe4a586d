//! A register in memory: the encoded parts, their decoded values, and the proof.
//!
//! A register is split into *parts*: one for the host and one for each claim, load and scale. Each part records the seq
//! at which it last changed, so any node that holds the register can send a peer a delta from any version, without a
//! log. A removed part leaves its key behind for a while; the *floor* in the header is the seq from which these
//! tombstones are complete.
//!
//! The node signs the header and the list of all keys, seqs and body hashes. A receiver that applies a delta either
//! arrives at the same list or detects the mismatch. So a peer cannot forge a register, mix parts of two versions, or
//! withhold a part, and parts of kinds that this release does not know are passed on unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::check::{self, BadRegister, MAX_PARTS, MAX_REGISTER_BYTES, MAX_REMOVED, check};
use super::envelope::{self, BadEnvelope, Envelope, Header, Parcel};
use super::scaling;
use super::seal::{Proof, Seal};
use crate::model::{Claim, NodeId, NodeRegister, NodeReport, Slot, SlotId, Version};

/// Key of the part that holds everything except the claims.
const HOST: &[u8] = b"h";

/// The first byte of the key of a claim's part; its slot follows.
const CLAIM: u8 = b'c';

/// Most levels of nesting in a part; a claim needs five.
const MAX_DEPTH: usize = 16;

/// The reason why a register from a peer is refused. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refused {
    #[error(transparent)]
    Envelope(#[from] BadEnvelope),
    /// The delta's base version is not known here, so the whole register is needed.
    #[error("what it builds on is not known here")]
    NeedsBase,
    /// The node named in the register did not sign this content.
    #[error(
        "its signature does not match: it was forged, damaged or put together from two versions"
    )]
    Forged,
    #[error("the part '{key}' cannot be read: {reason}")]
    Part { key: String, reason: String },
    #[error(transparent)]
    Bounds(#[from] BadRegister),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Part {
    seq: u64,
    /// Empty when the part was removed.
    body: Bytes,
    hash: [u8; 32],
}

impl Part {
    pub(super) fn new(seq: u64, body: Bytes) -> Self {
        let hash = match body.is_empty() {
            true => [0; 32],
            false => *blake3::hash(&body).as_bytes(),
        };
        Self { seq, body, hash }
    }

    fn is_removed(&self) -> bool {
        self.body.is_empty()
    }
}

#[derive(Debug, Clone)]
pub struct Register {
    header: Header,
    parts: BTreeMap<Bytes, Part>,
    proof: Proof,
    digest: [u8; 32],
    view: Arc<NodeRegister>,
}

impl PartialEq for Register {
    fn eq(&self, other: &Self) -> bool {
        // The digest covers header and parts, and the view follows from these.
        self.digest == other.digest && self.proof == other.proof
    }
}

impl Eq for Register {}

impl Register {
    /// The first register of a boot epoch, or one that does not build on an earlier one.
    ///
    /// # Errors
    /// When the report exceeds a limit, so that no peer would accept it.
    pub fn first(
        node: NodeId,
        version: Version,
        report: NodeReport,
        seal: &dyn Seal,
    ) -> Result<Self, BadRegister> {
        let mut parts = BTreeMap::new();
        parts.insert(
            Bytes::from_static(HOST),
            Part::new(version.seq, encode_host(&report)?),
        );
        for claim in &report.claims {
            let part = Part::new(version.seq, encode(claim)?);
            parts.insert(key_of(&claim.slot), part);
        }
        scaling::write(&mut parts, version.seq, &NodeReport::default(), &report)?;
        let floor = version.seq;
        let header = Header {
            node,
            version,
            floor,
        };
        Self::sealed(header, parts, report, seal)
    }

    /// The next version in the same boot epoch. Unchanged parts keep their seq.
    ///
    /// # Errors
    /// When the report exceeds a limit, so that no peer would accept it.
    pub fn next(&self, seq: u64, report: NodeReport, seal: &dyn Seal) -> Result<Self, BadRegister> {
        let mut header = self.header;
        header.version.seq = seq;
        let mut parts = self.parts.clone();
        let before = &self.view.report;
        if !same_host(before, &report) {
            parts.insert(
                Bytes::from_static(HOST),
                Part::new(seq, encode_host(&report)?),
            );
        }
        let claims = |report: &'_ NodeReport| -> BTreeMap<SlotId, usize> {
            let slots = report.claims.iter().map(|c| c.slot.clone());
            slots.zip(0..).collect()
        };
        let (old, new) = (claims(before), claims(&report));
        for slot in old.keys().filter(|slot| !new.contains_key(slot)) {
            parts.insert(key_of(slot), Part::new(seq, Bytes::new()));
        }
        for (slot, index) in &new {
            let claim = &report.claims[*index];
            if old.get(slot).is_none_or(|o| before.claims[*o] != *claim) {
                parts.insert(key_of(slot), Part::new(seq, encode(claim)?));
            }
        }
        scaling::write(&mut parts, seq, before, &report)?;
        header.floor = forget_removed(&mut parts, header.floor);
        Self::sealed(header, parts, report, seal)
    }

    fn sealed(
        header: Header,
        parts: BTreeMap<Bytes, Part>,
        mut report: NodeReport,
        seal: &dyn Seal,
    ) -> Result<Self, BadRegister> {
        // Sort the claims as a receiver does when it assembles the parts.
        report.claims.sort_by(|a, b| a.slot.cmp(&b.slot));
        let view = NodeRegister {
            node: header.node,
            version: header.version,
            report,
        };
        check(&view)?;
        let digest = digest(&header, &parts);
        Ok(Self {
            header,
            parts,
            proof: seal.sign(&digest),
            digest,
            view: Arc::new(view),
        })
    }

    /// Opens an envelope from a peer: applies it to `known` if it is a delta, checks the signature, and only then
    /// decodes the new parts.
    ///
    /// # Errors
    /// The reason why the envelope is refused.
    pub fn open(
        envelope: Envelope,
        known: Option<&Self>,
        seal: &dyn Seal,
    ) -> Result<Self, Refused> {
        let header = envelope.header;
        let known = match envelope.base {
            None => None,
            Some(base) => Some(
                known
                    .filter(|k| k.can_take(header.version, base))
                    .ok_or(Refused::NeedsBase)?,
            ),
        };
        let mut parts = known.map(|k| k.parts.clone()).unwrap_or_default();
        for Parcel { key, seq, body } in &envelope.parts {
            parts.insert(key.clone(), Part::new(*seq, body.clone()));
        }
        parts.retain(|_, part| !part.is_removed() || part.seq > header.floor);
        check_parts(&parts)?;
        let digest = digest(&header, &parts);
        if !seal.verify(header.node, &digest, &envelope.proof) {
            return Err(Refused::Forged);
        }
        let before = known.map(|k| &k.view.report);
        let view = NodeRegister {
            node: header.node,
            version: header.version,
            report: read(before, &envelope.parts)?,
        };
        check(&view)?;
        Ok(Self {
            header,
            parts,
            proof: envelope.proof,
            digest,
            view: Arc::new(view),
        })
    }

    /// Whether the named node signed the register. [`Self::open`] already checks this; the method is for a register
    /// that was passed whole within one process.
    pub fn is_genuine(&self, seal: &dyn Seal) -> bool {
        seal.verify(self.header.node, &self.digest, &self.proof)
    }

    /// Whether a delta from `base` to `version` can be applied to this register.
    pub fn can_take(&self, version: Version, base: u64) -> bool {
        self.header.version.boot == version.boot && self.header.version.seq >= base
    }

    /// The base seq of a delta for a peer that has version `known`; `None` if the peer needs the whole register.
    pub fn base_for(&self, known: Option<Version>) -> Option<u64> {
        let known = known.filter(|known| known.boot == self.header.version.boot)?;
        (known.seq >= self.header.floor && known.seq < self.header.version.seq).then_some(known.seq)
    }

    pub fn node(&self) -> NodeId {
        self.header.node
    }

    pub fn version(&self) -> Version {
        self.header.version
    }

    pub fn proof(&self) -> &Proof {
        &self.proof
    }

    pub fn view(&self) -> &Arc<NodeRegister> {
        &self.view
    }

    /// Encodes the delta from `base`, or the whole register for `None`.
    pub fn encode(&self, base: Option<u64>) -> Bytes {
        envelope::encode(&self.header, base, self.since(base), &self.proof)
    }

    /// Upper estimate of the length of [`Self::encode`], in bytes.
    pub fn size(&self, base: Option<u64>) -> usize {
        const HEAD: usize = 160;
        const PART: usize = 12;
        let parts = self.since(base);
        HEAD + parts
            .map(|(key, _, body)| PART + key.len() + body.len())
            .sum::<usize>()
    }

    fn since(&self, base: Option<u64>) -> impl Iterator<Item = (&Bytes, u64, &Bytes)> + Clone {
        let parts = self.parts.iter();
        parts
            .filter(move |(_, part)| base.is_none_or(|base| part.seq > base))
            .map(|(key, part)| (key, part.seq, &part.body))
    }
}

/// The digest that the node signs.
fn digest(header: &Header, parts: &BTreeMap<Bytes, Part>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(b"dunlin register 1");
    hasher.update(header.node.as_bytes());
    for number in [header.version.boot, header.version.seq, header.floor] {
        hasher.update(&number.to_be_bytes());
    }
    for (key, part) in parts {
        hasher.update(&(key.len() as u64).to_be_bytes());
        hasher.update(key);
        hasher.update(&part.seq.to_be_bytes());
        hasher.update(&part.hash);
    }
    *hasher.finalize().as_bytes()
}

/// Drops the oldest removals beyond the bound. Returns the new floor.
fn forget_removed(parts: &mut BTreeMap<Bytes, Part>, floor: u64) -> u64 {
    let removed = parts.values().filter(|part| part.is_removed());
    let mut seqs: Vec<u64> = removed.map(|part| part.seq).collect();
    let Some(excess) = seqs.len().checked_sub(MAX_REMOVED + 1) else {
        return floor;
    };
    let (_, newest_dropped, _) = seqs.select_nth_unstable(excess);
    let floor = floor.max(*newest_dropped);
    parts.retain(|_, part| !part.is_removed() || part.seq > floor);
    floor
}

fn check_parts(parts: &BTreeMap<Bytes, Part>) -> Result<(), Refused> {
    if parts.len() > MAX_PARTS {
        return Err(BadEnvelope::TooLarge {
            what: "number of parts",
            max: MAX_PARTS,
        }
        .into());
    }
    let bytes: usize = parts.iter().map(|(k, p)| k.len() + p.body.len()).sum();
    if bytes > MAX_REGISTER_BYTES {
        return Err(BadEnvelope::TooLarge {
            what: "content",
            max: MAX_REGISTER_BYTES,
        }
        .into());
    }
    Ok(())
}

/// Decodes the received parts and takes the unchanged ones from `before`.
fn read(before: Option<&NodeReport>, parts: &[Parcel]) -> Result<NodeReport, Refused> {
    let mut claims = before.map(|b| b.claims.clone()).unwrap_or_default();
    let mut loads = before.map(|b| b.loads.clone()).unwrap_or_default();
    let mut scales = before.map(|b| b.scales.clone()).unwrap_or_default();
    let mut host = None;
    for Parcel { key, body, .. } in parts {
        match key.split_first() {
            Some((&CLAIM, name)) => {
                let slot = slot_of(name).ok_or_else(|| unreadable(key, "it names no slot"))?;
                let place = claims.binary_search_by(|c: &Claim| c.slot.cmp(&slot));
                if body.is_empty() {
                    place.into_iter().for_each(|at| drop(claims.remove(at)));
                    continue;
                }
                let claim: Claim = decode(key, body)?;
                if claim.slot != slot {
                    return Err(unreadable(key, "it claims another slot"));
                }
                match place {
                    Ok(at) => claims[at] = claim,
                    Err(at) => claims.insert(at, claim),
                }
            }
            Some((&scaling::LOAD, _)) => scaling::read_one(&mut loads, key, body)?,
            Some((&scaling::SCALE, _)) => scaling::read_one(&mut scales, key, body)?,
            _ if key == HOST => host = Some(decode::<NodeReport>(key, body)?),
            // A kind of part from a newer daemon.
            Some(_) | None => {}
        }
    }
    let host = match (host, before) {
        (Some(host), _) => host,
        (None, Some(before)) => check::host_of(before),
        (None, None) => return Err(unreadable(HOST, "it is not there")),
    };
    Ok(NodeReport {
        claims,
        loads,
        scales,
        ..host
    })
}

pub(super) fn unreadable(key: &[u8], reason: &str) -> Refused {
    Refused::Part {
        key: String::from_utf8_lossy(key).into_owned(),
        reason: reason.to_owned(),
    }
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(
    key: &[u8],
    body: &[u8],
) -> Result<T, Refused> {
    ciborium::de::from_reader_with_recursion_limit(body, MAX_DEPTH)
        .map_err(|error| unreadable(key, &error.to_string()))
}

pub(super) fn encode(value: &impl serde::Serialize) -> Result<Bytes, BadRegister> {
    let mut bytes = Vec::with_capacity(512);
    ciborium::into_writer(value, &mut bytes)
        .map_err(|error| BadRegister::Unencodable(error.to_string()))?;
    Ok(Bytes::from(bytes))
}

fn encode_host(report: &NodeReport) -> Result<Bytes, BadRegister> {
    encode(&check::host_of(report))
}

/// Whether two reports have the same host part, ignoring claims, loads and scales.
fn same_host(a: &NodeReport, b: &NodeReport) -> bool {
    let NodeReport {
        name,
        dunlin_version,
        feature_level,
        address,
        facts,
        labels,
        capacity,
        runtimes,
        disk_ok,
        disk_faults,
        claims: _,
        preempted,
        volumes,
        loads: _,
        scales: _,
        closed_ports,
        failed_starts,
        problems,
        notices,
        copies,
        forgotten_backups,
        pauses,
        sizes,
        room,
        acknowledgement,
        unchecked_tags,
        operations,
        kept,
        nominees,
        waiting,
        floating,
        private,
        rules,
        upgrade,
        stopping,
        started_at,
        leaves,
        left,
        has_backup_key,
    } = a;
    *name == b.name
        && *dunlin_version == b.dunlin_version
        && *feature_level == b.feature_level
        && *address == b.address
        && *facts == b.facts
        && *labels == b.labels
        && *capacity == b.capacity
        && *runtimes == b.runtimes
        && (disk_ok, disk_faults) == (&b.disk_ok, &b.disk_faults)
        && *preempted == b.preempted
        && *volumes == b.volumes
        && *unchecked_tags == b.unchecked_tags
        && (kept, operations) == (&b.kept, &b.operations)
        && *nominees == b.nominees
        && *waiting == b.waiting
        && *floating == b.floating
        && (private, rules) == (&b.private, &b.rules)
        && *upgrade == b.upgrade
        && *stopping == b.stopping
        && *leaves == b.leaves
        && (left, has_backup_key) == (&b.left, &b.has_backup_key)
        && *closed_ports == b.closed_ports
        && *failed_starts == b.failed_starts
        && *problems == b.problems
        && *notices == b.notices
        && (copies, pauses) == (&b.copies, &b.pauses)
        && (sizes, room, acknowledgement) == (&b.sizes, &b.room, &b.acknowledgement)
        && *forgotten_backups == b.forgotten_backups
        && *started_at == b.started_at
}

/// The key of a claim's part: `c`, the service, a dot, and the slot.
fn key_of(slot: &SlotId) -> Bytes {
    let SlotId { service, slot } = slot;
    let text = match slot {
        Slot::Replica(index) => format!("c{service}.{index}"),
        Slot::Node(node) => format!("c{service}.{node}"),
    };
    Bytes::from(text)
}

/// Parses the slot that follows a key's first byte.
fn slot_of(name: &[u8]) -> Option<SlotId> {
    let (service, slot) = std::str::from_utf8(name).ok()?.rsplit_once('.')?;
    let slot = match slot.parse() {
        Ok(index) => Slot::Replica(index),
        Err(_) => Slot::Node(slot.parse().ok()?),
    };
    let service = service.parse().ok()?;
    let slot = SlotId { service, slot };
    // Accept only the canonical key: no leading zeros, no capitals, no omitted default namespace.
    (key_of(&slot)[1..] == *name).then_some(slot)
}
