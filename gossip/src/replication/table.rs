//! The registers that this node knows, its own among them, and the digests that compare them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::model::{NodeId, NodeReport, Version};
use dunlin_state::observed::{BadRegister, ObservedTable, Refused, Register, Seal};

use super::limits::{MAX_NODES, MAX_TABLE_BYTES, max_table_bytes_new};
use super::pushed::Pushed;

/// Groups of nodes in a digest, by the first six bits of the key, which are random.
pub(super) const BUCKETS: usize = 64;

pub(super) const ALL_BUCKETS: u64 = u64::MAX;

/// Milliseconds for which a forgotten node's old registers are refused. All nodes forget a node within seconds of each
/// other. A longer partition brings back a register, which membership then declares gone again.
const FORGOTTEN_MS: u64 = 600_000;

const MAX_FORGOTTEN: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Insertion {
    /// Holds the version that it replaced, if any.
    Newer(Option<Version>),
    /// It may be newer, but the base of its delta is missing.
    NeedsBase,
    Known,
    Older,
    Forgotten,
    /// There are too many registers, or they are too large. The forwarding peer is not at fault.
    NoRoom(String),
    /// It names this node as its writer and was not stored.
    Mine(Impostor),
    /// This node's register from before it lost its state, as a peer remembers it.
    PreviousRegister(Arc<Register>),
    /// It is malformed, breaks a bound, or was not signed by its node.
    Refused(String),
    /// The delta does not match its base: one of the two was tampered with.
    Mismatch(String),
}

/// Whether another daemon writes registers in this node's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Impostor {
    /// This node wrote it, in this or an earlier boot epoch.
    No,
    SameBoot,
    LaterBoot(u64),
}

#[derive(Debug)]
pub(super) struct Registers {
    me: NodeId,
    own: Version,
    /// Whether this node's register is still withheld from peers. A newer register would overwrite the previous one,
    /// which this node is requesting from them.
    withheld: bool,
    seal: Arc<dyn Seal>,
    table: ObservedTable,
    forgotten: BTreeMap<NodeId, (Version, u64)>,
    /// Nodes heard first-hand. Any member can sign registers for fabricated nodes, and those are evicted in favour of
    /// these.
    heard: BTreeSet<NodeId>,
    /// The other nodes with a register, each with its position in the order of arrival.
    unheard: BTreeMap<NodeId, u64>,
    arrivals: u64,
    /// Nodes that were evicted and have not been reported yet.
    evicted: Vec<NodeId>,
    /// The cached hash of each group; `None` if it is outdated.
    hashes: [Option<u64>; BUCKETS],
}

impl Registers {
    pub(super) fn new(me: NodeId, boot: u64, seal: Arc<dyn Seal>) -> Self {
        Self {
            me,
            own: Version { boot, seq: 0 },
            withheld: false,
            seal,
            table: ObservedTable::default(),
            forgotten: BTreeMap::new(),
            heard: BTreeSet::new(),
            unheard: BTreeMap::new(),
            arrivals: 0,
            evicted: Vec::new(),
            hashes: [None; BUCKETS],
        }
    }

    pub(super) fn table(&self) -> &ObservedTable {
        &self.table
    }

    pub(super) fn withhold_own(&mut self, withheld: bool) {
        self.withheld = withheld;
    }

    pub(super) fn withholds_own(&self) -> bool {
        self.withheld
    }

    /// Writes this node's own register. Returns whether the report says anything new.
    pub(super) fn report(&mut self, report: NodeReport) -> Result<bool, BadRegister> {
        let current = self.table.sealed(self.me);
        if current.is_some_and(|r| r.view().report == report && r.version() == self.own) {
            return Ok(false);
        }
        let mut version = self.own;
        version.seq = version.seq.saturating_add(1);
        // After another writer has used a number, peers cannot be expected to have the base of a delta.
        let register = match current.filter(|r| r.version() == self.own) {
            Some(current) => current.next(version.seq, report, &*self.seal)?,
            None => Register::first(self.me, version, report, &*self.seal)?,
        };
        self.own = version;
        self.put(Arc::new(register));
        Ok(true)
    }

    /// Writes the current report again, with a higher number than any peer has seen.
    pub(super) fn republish(&mut self) -> Result<bool, BadRegister> {
        match self.table.get(self.me).map(|r| r.report.clone()) {
            Some(report) => self.report(report),
            None => Ok(false),
        }
    }

    fn put(&mut self, register: Arc<Register>) {
        let node = register.node();
        self.hashes[bucket(node)] = None;
        if node != self.me && !self.heard.contains(&node) {
            self.arrivals += 1;
            self.unheard.entry(node).or_insert(self.arrivals);
        }
        self.table.merge(register);
    }

    /// Stores a pushed register if it is newer and genuine. The version is checked first, since most registers arrive
    /// from several peers.
    pub(super) fn take(&mut self, pushed: &Pushed, mono: u64) -> Insertion {
        let (node, version) = match pushed.head() {
            Ok(head) => head,
            Err(bad) => return Insertion::Refused(format!("a register: {bad}")),
        };
        if node == self.me {
            return self.meet_self(pushed, version);
        }
        let forgotten = self.forgotten.get(&node);
        if forgotten.is_some_and(|(old, until)| mono < *until && version <= *old) {
            return Insertion::Forgotten;
        }
        let known = self.table.sealed(node);
        let before = known.map(|r| r.version());
        match before {
            Some(known) if known == version => return Insertion::Known,
            Some(known) if known > version => return Insertion::Older,
            None if self.table.len() >= MAX_NODES && !self.may_evict_for(node) => {
                return Insertion::NoRoom(format!(
                    "registers of {MAX_NODES} nodes are kept already"
                ));
            }
            Some(_) | None => {}
        }
        match pushed.open(known.map(|k| &**k), &*self.seal) {
            Ok(register) => {
                if let Err(full) = self.make_room(&register) {
                    return Insertion::NoRoom(full);
                }
                self.forgotten.remove(&node);
                self.put(register);
                Insertion::Newer(before)
            }
            Err(refused) => refusal(node, refused),
        }
    }

    /// Makes room for another node's register, or returns why there is none. A register that shrinks always fits. A
    /// node heard first-hand evicts unheard nodes, oldest first, since an honest node does not stay unheard for long.
    fn make_room(&mut self, register: &Register) -> Result<(), String> {
        let Some(full) = self.lacks_room(register) else {
            return Ok(());
        };
        if !self.may_evict_for(register.node()) {
            return Err(full);
        }
        let mut others: Vec<(u64, NodeId)> = self.unheard.iter().map(|(n, at)| (*at, *n)).collect();
        others.sort_unstable();
        for (_, other) in others {
            self.unheard.remove(&other);
            self.drop_register(other);
            self.evicted.push(other);
            if self.lacks_room(register).is_none() {
                return Ok(());
            }
        }
        Err(full)
    }

    fn lacks_room(&self, register: &Register) -> Option<String> {
        let (node, size) = (register.node(), register.size(None));
        let known = self.table.sealed(node).map(|known| known.size(None));
        let new = max_table_bytes_new(self.heard.len());
        let most = match (self.heard.contains(&node), known) {
            (true, _) => MAX_TABLE_BYTES,
            (false, Some(_)) => new / 2 * 3,
            (false, None) => new,
        };
        let before = known.unwrap_or(0);
        let all = self.table.bytes() - before + size;
        if known.is_none() && self.table.len() >= MAX_NODES {
            return Some(format!("registers of {MAX_NODES} nodes are kept already"));
        }
        (size > before && all > most)
            .then(|| format!("its {size} bytes would make {all} of all registers; {most} are kept"))
    }

    fn may_evict_for(&self, node: NodeId) -> bool {
        self.heard.contains(&node) && !self.unheard.is_empty()
    }

    /// Records that a node was heard first-hand, which entitles it to room in the table.
    pub(super) fn hear(&mut self, node: NodeId) {
        if self.heard.len() >= MAX_NODES {
            // A node without a register loses nothing by being dropped from the set.
            let idle = self
                .heard
                .iter()
                .find(|n| self.table.version(**n).is_none());
            let Some(idle) = idle.copied() else {
                return;
            };
            self.heard.remove(&idle);
        }
        self.heard.insert(node);
        self.unheard.remove(&node);
    }

    /// A node that sends its own register is back, even if that has not changed since it was forgotten.
    pub(super) fn welcome(&mut self, node: NodeId) {
        self.forgotten.remove(&node);
        self.hear(node);
    }

    /// Returns the nodes evicted since the last call.
    pub(super) fn take_evicted(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.evicted)
    }

    fn drop_register(&mut self, node: NodeId) {
        self.table.forget(node);
        self.hashes[bucket(node)] = None;
    }

    /// Only this node writes its register, so a newer one means that another daemon has this node's key, or that the
    /// disk lost a boot epoch. Within one epoch this node can skip past that version. A peer without the key cannot
    /// trigger this.
    fn meet_self(&mut self, pushed: &Pushed, theirs: Version) -> Insertion {
        if self.withheld && theirs.boot < self.own.boot {
            return match pushed.open(None, &*self.seal) {
                Ok(register) => Insertion::PreviousRegister(register),
                Err(refused) => refusal(self.me, refused),
            };
        }
        let ours = self.table.sealed(self.me);
        if theirs < self.own {
            return Insertion::Mine(Impostor::No);
        }
        let register = match pushed.open(ours.map(|k| &**k), &*self.seal) {
            Ok(register) => register,
            Err(refused) => return refusal(self.me, refused),
        };
        if theirs.boot > self.own.boot {
            return Insertion::Mine(Impostor::LaterBoot(theirs.boot));
        }
        if theirs == self.own && ours.is_some_and(|ours| *ours == register) {
            return Insertion::Mine(Impostor::No);
        }
        self.own.seq = theirs.seq.saturating_add(1);
        Insertion::Mine(Impostor::SameBoot)
    }

    /// Forgets a node, and for a while refuses its registers up to the current version.
    pub(super) fn forget(&mut self, node: NodeId, mono: u64) -> bool {
        self.heard.remove(&node);
        self.unheard.remove(&node);
        let Some(version) = self.table.version(node).filter(|_| node != self.me) else {
            return false;
        };
        if self.forgotten.len() >= MAX_FORGOTTEN {
            let oldest = self.forgotten.iter().min_by_key(|(_, (_, until))| *until);
            let oldest = oldest.map(|(node, _)| *node);
            oldest.and_then(|node| self.forgotten.remove(&node));
        }
        let until = mono.saturating_add(FORGOTTEN_MS);
        self.forgotten.insert(node, (version, until));
        self.drop_register(node);
        true
    }

    /// One hash for each group of nodes. Only groups in which something has changed are hashed
    /// again.
    pub(super) fn buckets(&mut self) -> [u64; BUCKETS] {
        // A hasher takes 2 kB, so an array of one per group would be costly to move on every call.
        let mut hashers: BTreeMap<usize, blake3::Hasher> = BTreeMap::new();
        if self.hashes.iter().any(Option::is_none) {
            for register in self.table.all_sealed() {
                let at = bucket(register.node());
                if self.hashes[at].is_some() {
                    continue;
                }
                let Version { boot, seq } = register.version();
                let hasher = hashers.entry(at).or_default();
                hasher.update(register.node().as_bytes());
                hasher.update(&boot.to_le_bytes());
                hasher.update(&seq.to_le_bytes());
            }
        }
        let mut hashes = [0; BUCKETS];
        for (at, (known, hash)) in self.hashes.iter_mut().zip(&mut hashes).enumerate() {
            *hash = *known.get_or_insert_with(|| {
                let mut word = [0; 8];
                if let Some(hasher) = hashers.get(&at) {
                    word.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
                }
                u64::from_le_bytes(word)
            });
        }
        hashes
    }

    /// One hash over all registers.
    pub(super) fn summary(&mut self) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new();
        for hash in self.buckets() {
            hasher.update(&hash.to_le_bytes());
        }
        let mut summary = [0; 16];
        summary.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        summary
    }

    /// The groups in which these hashes differ from ours, one bit each.
    pub(super) fn differing(&mut self, theirs: &[u64]) -> u64 {
        let ours = self.buckets();
        let pairs = ours.iter().zip(theirs).enumerate();
        pairs
            .filter(|(_, (ours, theirs))| ours != theirs)
            .fold(0, |mask, (index, _)| mask | (1 << index))
    }

    /// `buckets` is a bit mask of the groups to include.
    pub(super) fn versions(&self, buckets: u64) -> Vec<(NodeId, Version)> {
        let known = self.within(buckets);
        known.map(|r| (r.node(), r.version())).collect()
    }

    /// The registers in these groups that a peer with these versions lacks, as deltas where possible.
    pub(super) fn beyond(&self, versions: &BTreeMap<NodeId, Version>, buckets: u64) -> Vec<Pushed> {
        let newer = self.within(buckets).filter_map(|register| {
            let known = versions.get(&register.node()).copied();
            let lacks = known.is_none_or(|known| register.version() > known);
            lacks.then(|| Pushed::to(register, known))
        });
        newer.collect()
    }

    /// Returns true when any of these versions is newer than ours.
    pub(super) fn lacks(&self, versions: &BTreeMap<NodeId, Version>, mono: u64) -> bool {
        let previous = self.withheld && versions.contains_key(&self.me);
        previous
            || versions.iter().any(|(node, version)| {
                let known = self.table.version(*node);
                let forgotten = self.forgotten.get(node);
                let forgotten =
                    forgotten.is_some_and(|(old, until)| version <= old && mono < *until);
                *node != self.me && !forgotten && known.is_none_or(|known| *version > known)
            })
    }

    fn within(&self, buckets: u64) -> impl Iterator<Item = &Arc<Register>> {
        let silent = self.withheld.then_some(self.me);
        self.table
            .all_sealed()
            .filter(move |r| buckets & (1 << bucket(r.node())) != 0 && Some(r.node()) != silent)
    }
}

fn refusal(node: NodeId, refused: Refused) -> Insertion {
    let text = format!("register of {}: {refused}", node.short());
    match refused {
        Refused::NeedsBase => Insertion::NeedsBase,
        Refused::Forged => Insertion::Mismatch(text),
        Refused::Envelope(_) | Refused::Part { .. } | Refused::Bounds(_) => {
            Insertion::Refused(text)
        }
    }
}

fn bucket(node: NodeId) -> usize {
    usize::from(node.as_bytes()[0] >> 2)
}
