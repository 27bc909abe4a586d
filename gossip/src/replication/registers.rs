//! Push and anti-entropy of registers.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, NodeReport, Version};

use super::limits::{self, MAX_NODES};
use super::peers::Topic;
use super::pushed::Pushed;
use super::table::{ALL_BUCKETS, BUCKETS, Impostor, Insertion};
use super::{Effect, Message, Replication};

/// Milliseconds for which this node's own reports are gathered before they are pushed. A round of
/// bidding ends in a burst of claims; together they make one register.
const GATHER_OWN_MS: u64 = 1;

/// Cluster nodes per millisecond of spacing between pushes of this node's own register. Every register reaches every
/// node, so this keeps the cluster at no more than 1,000 pushes a second at any size: the spacing is 9 ms at 9 nodes
/// and 300 ms at 300.
const NODES_PER_MS_OWN: u64 = 1;

/// Maximum spacing of these pushes, in milliseconds. A node that awards a slot waits 1.5 s for the claim
/// (`PENDING_MS`), including its propagation through the cluster.
const MAX_SPACING_MS: u64 = 750;

/// Milliseconds for which registers of others are gathered before they are passed on. Each hop
/// adds it: three hops reach 1,000 nodes.
const GATHER_MS: u64 = 5;

/// Cluster nodes per additional millisecond of gathering. This gives fewer, larger messages, and fewer registers that
/// the peer has meanwhile received elsewhere.
const NODES_PER_MS: u64 = 10;

/// Upper limit of the gathering time, in milliseconds.
const MAX_GATHER_MS: u64 = 60;

/// Delay in milliseconds before this node rewrites its register after detecting another writer. It does not rewrite at
/// once, because the other writer may do the same.
const REPUBLISH_MS: u64 = 1_000;

/// Milliseconds before an unusable register is requested again. The same push comes from several peers, and one answer
/// is enough.
const WANT_AGAIN_MS: u64 = 250;

/// Registers in the table up to which a digest lists them all; beyond it, groups are compared
/// first. 64 versions take 3 kB.
const SMALL_TABLE: usize = 64;

#[derive(Debug, Default)]
pub(super) struct RegisterTimers {
    /// When our own register is sent, in mono milliseconds.
    pub(super) own_at: Option<u64>,
    own_sent: Option<u64>,
    /// When registers of other nodes are sent next.
    pub(super) flush_at: Option<u64>,
    /// When this node rewrites its register after another writer used its identity.
    pub(super) republish_at: Option<u64>,
    /// Requested registers by node, with the time of the request.
    wanted: BTreeMap<NodeId, u64>,
    relayed: BTreeMap<NodeId, Relayed>,
}

/// An update of another node's register that is about to be forwarded.
#[derive(Debug)]
struct Relayed {
    /// The version known here before; most peers have it too.
    before: Option<Version>,
    /// Peers that sent this register and need no copy.
    known_by: Vec<NodeId>,
}

impl Replication {
    pub(super) fn report(&mut self, report: NodeReport, mono: u64) {
        let before = self.registers.table().version(self.me);
        match self.registers.report(report) {
            Ok(true) => self.publish_own(before, mono),
            Ok(false) => {}
            Err(bad) => {
                let text = format!(
                    "this node's report is not published, since no peer would take it: {bad}"
                );
                self.warn(Topic::OwnReport, &text, mono);
            }
        }
    }

    /// Stops withholding this node's register from peers.
    pub(super) fn release_own(&mut self, mono: u64) {
        self.registers.withhold_own(false);
        if self.registers.table().version(self.me).is_some() {
            self.publish_own(None, mono);
        }
    }

    fn publish_own(&mut self, before: Option<Version>, mono: u64) {
        self.timers.republish_at = None;
        let me = self.me;
        for target in self.own_targets() {
            if let Some(peer) = self.peers.get_mut(&target) {
                peer.owes(me, before);
            }
        }
        self.send_own_by(mono);
        self.effects.push(Effect::ObservedChanged(vec![me]));
    }

    /// Schedules a push of this node's own register, respecting the minimum spacing.
    fn send_own_by(&mut self, mono: u64) {
        let nodes = self.registers.table().len() as u64;
        let spacing = (nodes / NODES_PER_MS_OWN).min(MAX_SPACING_MS);
        let earliest = self.timers.own_sent.map_or(0, |at| at + spacing);
        let at = earliest.max(mono.saturating_add(GATHER_OWN_MS));
        let own_at = self.timers.own_at.get_or_insert(at);
        *own_at = (*own_at).min(at);
    }

    pub(super) fn forget(&mut self, node: NodeId, mono: u64) {
        if self.registers.forget(node, mono) {
            for peer in self.peers.values_mut() {
                peer.outbox.remove(&node);
            }
            self.timers.relayed.remove(&node);
            self.effects.push(Effect::ObservedChanged(vec![node]));
        }
    }

    /// Stores pushed registers and forwards the new ones.
    pub(super) fn take_registers(&mut self, from: NodeId, pushes: Vec<Pushed>, mono: u64) {
        let mut changed = BTreeSet::new();
        let mut wanted = Vec::new();
        for pushed in pushes.into_iter().take(MAX_NODES) {
            let (node, version) = pushed.head().unwrap_or((self.me, Version::default()));
            if self.expelled.contains(&node) {
                continue;
            }
            match self.registers.take(&pushed, mono) {
                Insertion::Newer(before) => {
                    self.metrics.registers_taken += 1;
                    self.timers.wanted.remove(&node);
                    changed.insert(node);
                    self.pass_on(from, node, before);
                }
                Insertion::NeedsBase => {
                    let known = self.registers.table().version(node);
                    wanted.push((node, known.filter(|_| node != self.me)));
                }
                Insertion::Known => {
                    self.metrics.registers_repeated += 1;
                    if let Some(relayed) = self.timers.relayed.get_mut(&node) {
                        relayed.known_by.push(from);
                    }
                }
                Insertion::Older | Insertion::Mine(Impostor::No) => {
                    self.metrics.registers_repeated += 1;
                    self.correct(from, node, version, mono);
                }
                Insertion::Forgotten => self.metrics.registers_repeated += 1,
                Insertion::PreviousRegister(register) => {
                    self.effects.push(Effect::PreviousRegister(register))
                }
                Insertion::Mine(impostor) => self.meet_impostor(impostor, mono),
                Insertion::NoRoom(reason) => self.warn_no_room(node, &reason, mono),
                Insertion::Refused(reason) => self.note_misbehaviour(from, &reason, mono),
                Insertion::Mismatch(reason) => {
                    self.note_misbehaviour(from, &reason, mono);
                    // The local copy may be the one that is wrong.
                    wanted.push((node, None));
                }
            }
        }
        self.want(from, wanted, mono);
        let evicted = self.registers.take_evicted();
        if !evicted.is_empty() {
            self.effects.push(Effect::Evicted(evicted));
        }
        if !changed.is_empty() {
            self.flush_by(mono);
            let changed = changed.into_iter().collect();
            self.effects.push(Effect::ObservedChanged(changed));
        }
    }

    fn warn_no_room(&mut self, node: NodeId, reason: &str, mono: u64) {
        let node = node.short();
        let text = format!(
            "the register of node {node} is not kept: {reason}. A member may be reporting nodes that do not exist."
        );
        self.warn(Topic::NoRoom, &text, mono);
    }

    /// Requests registers for deltas that could not be applied; skips recent requests.
    fn want(&mut self, from: NodeId, wanted: Vec<(NodeId, Option<Version>)>, mono: u64) {
        if wanted.is_empty() {
            return;
        }
        let asked = &mut self.timers.wanted;
        asked.retain(|_, at| mono < at.saturating_add(WANT_AGAIN_MS));
        let fresh = wanted
            .into_iter()
            .filter(|(node, _)| asked.len() < MAX_NODES && asked.insert(*node, mono).is_none());
        let fresh: Vec<_> = fresh.collect();
        if !fresh.is_empty() {
            self.send(from, Message::Want(fresh));
        }
    }

    /// Answers a peer that could not apply a delta.
    pub(super) fn take_want(
        &mut self,
        from: NodeId,
        wanted: &[(NodeId, Option<Version>)],
        mono: u64,
    ) {
        if wanted.len() > MAX_NODES {
            self.note_misbehaviour(from, "it wants too many registers", mono);
            return;
        }
        let wanted: BTreeMap<_, _> = wanted.iter().copied().collect();
        let table = self.registers.table();
        let silent = self.registers.withholds_own().then_some(self.me);
        let newer = wanted.into_iter().filter_map(|(node, known)| {
            let register = table.sealed(node).filter(|_| Some(node) != silent)?;
            let lacks = known.is_none_or(|known| known < register.version());
            lacks.then(|| Pushed::to(register, known))
        });
        let newer = newer.collect();
        self.send_registers(from, newer);
    }

    fn pass_on(&mut self, from: NodeId, node: NodeId, before: Option<Version>) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.outbox.remove(&node);
        }
        let relayed = self.timers.relayed.entry(node).or_insert(Relayed {
            before,
            known_by: Vec::new(),
        });
        // When two updates are forwarded together, peers have the base of the first.
        relayed.before = relayed.before.min(before);
        relayed.known_by.clear();
        relayed.known_by.push(from);
    }

    /// Sends the newer register to a peer that forwarded an outdated one.
    fn correct(&mut self, from: NodeId, node: NodeId, theirs: Version, mono: u64) {
        let known = self.registers.table().version(node);
        if known.is_some_and(|known| known > theirs)
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.owes(node, Some(theirs));
            match node == self.me {
                true => self.send_own_by(mono),
                false => self.flush_by(mono),
            }
        }
    }

    fn meet_impostor(&mut self, impostor: Impostor, mono: u64) {
        let text = match impostor {
            Impostor::No => return,
            Impostor::SameBoot => {
                let republish = self.timers.republish_at.get_or_insert(mono + REPUBLISH_MS);
                *republish = (*republish).min(mono + REPUBLISH_MS);
                "another daemon reports under this node's identity and start number: two daemons \
                 use copies of one data directory; stop one of them and give it a new directory"
                    .to_owned()
            }
            Impostor::LaterBoot(boot) => {
                self.superseded = Some(boot);
                return;
            }
        };
        self.warn(Topic::Impostor, &text, mono);
    }

    pub(super) fn flush(&mut self, mono: u64) {
        let me = self.me;
        if self.timers.own_at.is_some_and(|at| mono >= at) {
            self.timers.own_at = None;
            if !self.registers.withholds_own() {
                self.timers.own_sent = Some(mono);
                self.send_outboxes(|node| node == me);
            }
        }
        if self.timers.flush_at.is_some_and(|at| mono >= at) {
            self.timers.flush_at = None;
            self.relay();
            self.send_outboxes(|node| node != me);
        }
    }

    /// Forwards all gathered registers to the same peers, so that they travel together.
    fn relay(&mut self) {
        let relayed = std::mem::take(&mut self.timers.relayed);
        if relayed.is_empty() {
            return;
        }
        for target in self.push_targets(None) {
            let Some(peer) = self.peers.get_mut(&target) else {
                continue;
            };
            for (node, newer) in &relayed {
                if !newer.known_by.contains(&target) {
                    peer.owes(*node, newer.before);
                }
            }
        }
    }

    fn send_outboxes(&mut self, due: impl Fn(NodeId) -> bool) {
        let mut messages = Vec::new();
        let table = self.registers.table();
        for (id, peer) in &mut self.peers {
            let mut pushes = Vec::new();
            peer.outbox.retain(|node, known| {
                if due(*node) {
                    let register = table.sealed(*node);
                    pushes.extend(register.map(|r| Pushed::to(r, *known)));
                }
                !due(*node)
            });
            if !pushes.is_empty() {
                messages.push((*id, pushes));
            }
        }
        for (peer, pushes) in messages {
            self.send_registers(peer, pushes);
        }
    }

    pub(super) fn republish(&mut self, mono: u64) {
        if self.timers.republish_at.is_some_and(|at| mono >= at) {
            self.timers.republish_at = None;
            if self.registers.republish().is_ok_and(|new| new) {
                self.publish_own(None, mono);
            }
        }
    }

    /// How long updates are gathered at this cluster size, in milliseconds. Zero in a small cluster.
    pub(super) fn gathering(&self) -> u64 {
        let nodes = self.registers.table().len() as u64;
        (nodes / NODES_PER_MS).min(MAX_GATHER_MS)
    }

    fn flush_by(&mut self, mono: u64) {
        let at = mono.saturating_add(GATHER_MS + self.gathering());
        let flush_at = self.timers.flush_at.get_or_insert(at);
        *flush_at = (*flush_at).min(at);
    }

    fn send_registers(&mut self, to: NodeId, pushes: Vec<Pushed>) {
        for part in limits::split(pushes, Pushed::size) {
            self.metrics.pushes_sent += 1;
            self.send(to, Message::Registers(part));
        }
    }

    /// Starts comparing registers with a peer that is known to have a different table.
    pub(super) fn compare_registers(&mut self, with: NodeId) {
        if self.registers.table().iter().nth(SMALL_TABLE).is_none() {
            self.send_digest(with, ALL_BUCKETS, true);
        } else {
            let buckets = self.registers.buckets().to_vec();
            self.send(with, Message::Buckets(buckets));
        }
    }

    pub(super) fn take_buckets(&mut self, from: NodeId, theirs: &[u64], mono: u64) {
        if theirs.len() != BUCKETS {
            self.note_misbehaviour(from, "a digest has a wrong number of groups", mono);
            return;
        }
        let differing = self.registers.differing(theirs);
        if differing != 0 {
            self.send_digest(from, differing, true);
        }
    }

    fn send_digest(&mut self, to: NodeId, buckets: u64, reply: bool) {
        let versions = self.registers.versions(buckets);
        let digest = Message::Digest {
            versions,
            buckets,
            reply,
        };
        self.send(to, digest);
    }

    pub(super) fn take_digest(
        &mut self,
        from: NodeId,
        versions: Vec<(NodeId, Version)>,
        buckets: u64,
        reply: bool,
        mono: u64,
    ) {
        if versions.len() > MAX_NODES {
            self.note_misbehaviour(from, "a digest lists too many nodes", mono);
            return;
        }
        let versions: BTreeMap<NodeId, Version> = versions.into_iter().collect();
        let newer = self.registers.beyond(&versions, buckets);
        self.send_registers(from, newer);
        if reply && self.registers.lacks(&versions, mono) {
            self.send_digest(from, buckets, false);
        }
    }
}
