//! This node's knowledge of the other nodes, indexed for its own decisions.
//!
//! Every node sees every register, but acts on few services: those that it holds replicas of, those for which it is
//! among the first `TOP_RANKS` by rendezvous hashing, those with an update that may have to be rolled back, and the
//! dependencies of all these. Only these are *watched*: their claims are indexed by slot, and their vacant slots are
//! kept in a set. So a changed register costs one comparison with its previous version, and no input costs work
//! proportional to nodes times services.

pub(crate) mod addresses;
mod circle;
pub mod contact;
mod disks;
mod filter;
mod interest;
pub(crate) mod isolation;
pub mod liveness;
pub(crate) mod majority;
mod needs;
pub(crate) mod quorum;
mod ranks;
pub(crate) mod rollback;
pub mod roster;
pub(crate) mod sites;
mod startup;
#[cfg(test)]
mod tests;
mod view;
pub(crate) mod volumes;
pub(crate) mod voters;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    Claim, DailyUse, HeldVolume, NodeId, NodeRegister, NodeReport, Phase, ServiceKey, Slot, SlotId,
};

use filter::Filter;
use needs::Needs;
use ranks::{Rank, TOP_RANKS};
pub(crate) use view::ClusterView;
pub(crate) use watch::Watch;

use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::Atlas;
use crate::cluster::volumes::stacks::Stacks;
use crate::hashing::node_hash;

/// The nodes, their registers, and the index of the watched services.
#[derive(Debug)]
pub(crate) struct Cluster {
    me: NodeId,
    my_hash: u64,
    is_leaf: bool,
    nodes: BTreeMap<NodeId, Node>,
    /// Every node that is alive, with its hash.
    alive: BTreeMap<NodeId, u64>,
    /// The hashes of the other live nodes, unordered, for counting ranks.
    others: Vec<u64>,
    /// Live nodes for which no register has arrived.
    missing: BTreeSet<NodeId>,
    ranks: BTreeMap<ServiceKey, Rank>,
    watched: BTreeMap<ServiceKey, Watch>,
    filter: Filter,
    held: BTreeSet<ServiceKey>,
    needs: Needs,
    atlas: Atlas,
    pub(crate) stacks: Stacks,
    /// This node's place among those that would award the slots of queues.
    queue_rank: Rank,
    /// Whether any claim has had an expected use.
    knows_use: bool,
    /// The members that this node reaches only through a relay.
    pub(crate) relayed: BTreeSet<NodeId>,
}

/// A node, from membership, its register, or both.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) health: NodeHealth,
    pub(crate) register: Option<Arc<NodeRegister>>,
    /// Whether the register is up to date. It is stale after the node was gone or has restarted.
    pub(crate) trusted: bool,
    /// When the node stopped responding, in milliseconds since the Unix epoch. `None` if it responds, or has never
    /// responded since this node started.
    pub(crate) silent_since: Option<u64>,
    /// The boot epoch according to membership. Registers of earlier epochs are stale.
    boot: u64,
    hash: u64,
}

impl Node {
    fn unknown(node: NodeId) -> Self {
        Self {
            health: NodeHealth::Suspect,
            register: None,
            trusted: false,
            silent_since: None,
            boot: 0,
            hash: node_hash(node),
        }
    }

    fn is_of_this_epoch(&self) -> bool {
        let register = self.register.as_ref();
        register.is_some_and(|r| r.version.boot >= self.boot)
    }
}

/// The consequences of a changed register.
#[derive(Debug, Default)]
pub(crate) struct RegisterChange {
    pub(crate) services: BTreeSet<ServiceKey>,
    /// Whether the node may now accept replicas that it refused before.
    pub(crate) roomier: bool,
    /// Whether this is the node's first register.
    pub(crate) first: bool,
    /// Whether the node reports other volumes than before.
    pub(crate) volumes: bool,
}

impl Cluster {
    /// Only the two nodes themselves know that a relay lies between them.
    pub(crate) fn is_relayed(&self, one: NodeId, other: NodeId) -> bool {
        one == self.me && self.relayed.contains(&other)
            || other == self.me && self.relayed.contains(&one)
    }

    pub(crate) fn new(me: NodeId) -> Self {
        let hash = node_hash(me);
        let myself = Node {
            health: NodeHealth::Alive,
            ..Node::unknown(me)
        };
        Self {
            me,
            my_hash: hash,
            relayed: BTreeSet::new(),
            is_leaf: false,
            nodes: BTreeMap::from([(me, myself)]),
            alive: BTreeMap::from([(me, hash)]),
            others: Vec::new(),
            missing: BTreeSet::new(),
            ranks: BTreeMap::new(),
            watched: BTreeMap::new(),
            filter: Filter::default(),
            held: BTreeSet::new(),
            needs: Needs::default(),
            atlas: Atlas::default(),
            stacks: Stacks::default(),
            queue_rank: Rank::of_queues(hash),
            knows_use: false,
        }
    }

    /// Which nodes have the data of each volume.
    pub(crate) fn atlas(&self) -> &Atlas {
        &self.atlas
    }

    /// Learns a node's volumes from a source other than its current register.
    pub(crate) fn learn_volumes(&mut self, register: &NodeRegister) -> bool {
        self.atlas.learn(register)
    }

    /// Records that this list of a node's volumes is saved on the local disk.
    pub(crate) fn note_saved(&mut self, node: NodeId, volumes: &[HeldVolume]) {
        self.atlas.note_saved(node, volumes);
    }

    /// Forgets a node's reported volumes. Returns whether it had any.
    pub(crate) fn forget_volumes(&mut self, node: NodeId) -> bool {
        self.atlas.forget(node)
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub(crate) fn health(&self, node: NodeId) -> NodeHealth {
        self.nodes
            .get(&node)
            .map_or(NodeHealth::Suspect, |n| n.health)
    }

    pub(crate) fn register(&self, node: NodeId) -> Option<&Arc<NodeRegister>> {
        self.nodes.get(&node).and_then(|n| n.register.as_ref())
    }

    /// The wall-clock time at which a node stopped responding, if it ever responded.
    pub(crate) fn silent_since(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node)?.silent_since
    }

    /// Records that a node has started or stopped responding. Call this before [`Self::set_health`].
    pub(crate) fn note_silence(&mut self, node: NodeId, health: NodeHealth, wall: u64) {
        let Some(entry) = self.nodes.get_mut(&node) else {
            return;
        };
        match (entry.health, health) {
            (_, NodeHealth::Alive) => entry.silent_since = None,
            (NodeHealth::Alive, _) => entry.silent_since = Some(wall),
            (NodeHealth::Suspect | NodeHealth::Gone | NodeHealth::Left, _) => {}
        }
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// The registers of all nodes, ordered. This node's register reflects its latest decisions.
    pub(crate) fn registers(&self) -> impl Iterator<Item = &Arc<NodeRegister>> {
        self.nodes.values().filter_map(|n| n.register.as_ref())
    }

    /// The number of nodes, excluding those that have left.
    pub(crate) fn known(&self) -> usize {
        self.peers()
            .filter(|(_, node)| node.health != NodeHealth::Left)
            .count()
    }

    /// The live peers, ordered, including this node.
    pub(crate) fn alive(&self) -> impl ExactSizeIterator<Item = NodeId> + '_ {
        self.alive.keys().copied()
    }

    /// Whether every live node has reported its claims. Until then, filled slots may look vacant.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Records that this epoch of a slot was awarded, so that the next award to any node uses a higher one.
    pub(crate) fn note_epoch(&mut self, slot: &SlotId, epoch: u64) {
        if let Some(watch) = self.watched.get_mut(&slot.service) {
            watch.note_epoch(slot.slot, epoch);
        }
    }

    pub(crate) fn watch(&self, service: &ServiceKey) -> Option<&Watch> {
        self.watched.get(service)
    }

    pub(crate) fn watched(&self) -> impl Iterator<Item = &ServiceKey> {
        self.watched.keys()
    }

    /// The highest epoch at which a live node holds each slot of a service, which need not be watched. Reads all
    /// reports.
    pub(crate) fn held_epochs(&self, service: &ServiceKey) -> BTreeMap<Slot, u64> {
        let live = self.nodes.values().filter(|node| node.trusted);
        let live = live.filter(|node| node.health == NodeHealth::Alive);
        let registers = live.filter_map(|node| node.register.as_ref());
        let claims = registers.flat_map(|register| &register.report.claims);
        let mut epochs = BTreeMap::new();
        for claim in claims.filter(|claim| claim.slot.service == *service && !claim.leaving) {
            let epoch = epochs.entry(claim.slot.slot).or_default();
            *epoch = claim.epoch.max(*epoch);
        }
        epochs
    }

    /// The claims to a slot of a watched service, also of nodes that are gone.
    pub(crate) fn claims_of<'a>(
        &'a self,
        service: &'a ServiceKey,
        slot: Slot,
    ) -> impl Iterator<Item = (NodeId, &'a Claim)> + 'a {
        let watch = self.watched.get(service).into_iter();
        let holders = watch.flat_map(move |w| w.holders(slot));
        holders.filter_map(move |(node, _)| {
            let claims = &self.register(node)?.report.claims;
            Some((node, find_claim(claims, service, slot)?))
        })
    }

    /// This node's rank among the service's auctioneers, if it is one of them.
    pub(crate) fn my_rank(&self, service: &ServiceKey) -> Option<usize> {
        self.ranks.get(service)?.top()
    }

    /// How many live nodes rank before this one. A lower bound if there are very many.
    pub(crate) fn ahead_of_me(&self, service: &ServiceKey) -> Option<usize> {
        Some(self.ranks.get(service)?.ahead())
    }

    /// How many of these nodes are alive and rank before this one.
    pub(crate) fn ahead_among(
        &self,
        service: &ServiceKey,
        nodes: impl Iterator<Item = NodeId>,
    ) -> usize {
        let is_ahead = |hash: &&u64| {
            self.ranks
                .get(service)
                .is_some_and(|rank| rank.weight(**hash) > rank.weight(self.my_hash))
        };
        nodes
            .filter_map(|node| self.alive.get(&node))
            .filter(is_ahead)
            .count()
    }

    pub(crate) fn queue_rank(&self) -> Option<usize> {
        self.queue_rank.top()
    }

    pub(crate) fn knows_use(&self) -> bool {
        self.knows_use
    }

    /// What a new replica is expected to use: as much as the slot's previous one, or else as another of its service.
    pub(crate) fn expected_use(&self, service: &ServiceKey, slot: Slot) -> Option<Arc<DailyUse>> {
        let registers = self.knows_use.then(|| self.registers())?;
        let claims = registers.flat_map(|register| {
            let all = &register.report.claims;
            let first = all.partition_point(|claim| claim.slot.service < *service);
            all[first..]
                .iter()
                .take_while(|claim| claim.slot.service == *service)
        });
        let known = claims.filter(|claim| claim.expected.is_some());
        known
            .max_by_key(|claim| (claim.slot.slot == slot, claim.epoch))?
            .expected
            .clone()
    }

    /// The nodes that rank first for a service, best first.
    pub(crate) fn auctioneers(&self, service: &ServiceKey) -> Vec<NodeId> {
        let Some(rank) = self.ranks.get(service) else {
            return Vec::new();
        };
        let mut top: Vec<(u64, NodeId)> = Vec::with_capacity(TOP_RANKS + 1);
        for (node, hash) in &self.alive {
            let entry = (rank.weight(*hash), *node);
            let place = top.partition_point(|known| *known > entry);
            if place < TOP_RANKS {
                top.insert(place, entry);
                top.truncate(TOP_RANKS);
            }
        }
        top.into_iter().map(|(_, node)| node).collect()
    }

    /// Updates a node's health. Returns the affected watched services.
    pub(crate) fn set_health(
        &mut self,
        node: NodeId,
        health: NodeHealth,
        desired: &Desired,
    ) -> BTreeSet<ServiceKey> {
        let entry = self
            .nodes
            .entry(node)
            .or_insert_with(|| Node::unknown(node));
        entry.health = health;
        entry.trusted &= health.holds_claims();
        let hash = entry.hash;
        let was_alive = self.alive.contains_key(&node);
        let is_alive = health == NodeHealth::Alive
            && entry
                .register
                .as_ref()
                .is_none_or(|of| of.report.is_leaf() == self.is_leaf);
        if is_alive && entry.register.is_none() && node != self.me {
            self.missing.insert(node);
        } else {
            self.missing.remove(&node);
        }
        let mut touched = BTreeSet::new();
        if is_alive && !was_alive {
            self.alive.insert(node, hash);
            self.others.push(hash);
            touched.extend(self.rerank(|rank| rank.join(hash)));
        } else if !is_alive && was_alive && node != self.me {
            self.alive.remove(&node);
            self.others.retain(|other| *other != hash);
            let others = std::mem::take(&mut self.others);
            touched.extend(self.rerank(|rank| rank.leave(hash, &others)));
            self.others = others;
        }
        for service in &touched {
            self.review_watch(service, desired);
        }
        let nodes = &self.nodes;
        for (service, watch) in &mut self.watched {
            if watch.refresh_node(node, &|n| health_in(nodes, n)) {
                touched.insert(service.clone());
            }
        }
        touched
    }

    pub(crate) fn set_boot(&mut self, node: NodeId, boot: u64) {
        let entry = self
            .nodes
            .entry(node)
            .or_insert_with(|| Node::unknown(node));
        entry.boot = boot;
        entry.trusted &= entry.is_of_this_epoch();
    }

    /// Whether a node's claims are current.
    pub(crate) fn is_trusted(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|n| n.trusted)
    }

    /// Trusts the old register of a node that has been back for long enough without sending a newer one. Returns the
    /// affected watched services.
    pub(crate) fn trust(&mut self, node: NodeId) -> BTreeSet<ServiceKey> {
        let Some(entry) = self.nodes.get_mut(&node) else {
            return BTreeSet::new();
        };
        entry.trusted = entry.health.holds_claims() && entry.is_of_this_epoch();
        let watched = self.watched.iter();
        watched
            .filter(|(_, watch)| watch.is_held_by(node))
            .map(|(service, _)| service.clone())
            .collect()
    }

    /// Updates this node's rank for every service; returns the services for which the change matters.
    fn rerank(&mut self, change: impl Fn(&mut Rank) -> bool) -> Vec<ServiceKey> {
        change(&mut self.queue_rank);
        let ranks = self.ranks.iter_mut();
        ranks
            .filter_map(|(service, rank)| change(rank).then(|| service.clone()))
            .collect()
    }

    /// Stores a register. Whether the node has more free capacity now is computed only if `ask_roomier` is set.
    pub(crate) fn set_register(
        &mut self,
        register: &Arc<NodeRegister>,
        ask_roomier: bool,
    ) -> RegisterChange {
        let node = register.node;
        self.missing.remove(&node);
        self.knows_use = self.knows_use
            || register
                .report
                .claims
                .iter()
                .any(|claim| claim.expected.is_some());
        let entry = self
            .nodes
            .entry(node)
            .or_insert_with(|| Node::unknown(node));
        let before = entry.register.replace(Arc::clone(register));
        entry.trusted = entry.is_of_this_epoch();
        let old = before.as_deref().map(|r| &r.report);
        let differ = |old| conditions_differ(old, &register.report);
        let mut change = RegisterChange {
            services: BTreeSet::new(),
            roomier: ask_roomier && old.is_none_or(differ),
            first: old.is_none(),
            volumes: false,
        };
        change.volumes = self.atlas.learn(register);
        let old_claims = old.map_or(&[][..], |r| r.claims.as_slice());
        self.diff_claims(node, old_claims, &register.report.claims, &mut change);
        change
    }

    /// Brings the watched services up to date with a node's new claims.
    fn diff_claims(
        &mut self,
        node: NodeId,
        old: &[Claim],
        new: &[Claim],
        change: &mut RegisterChange,
    ) {
        let mut gone: Vec<&Claim> = Vec::new();
        let mut came: Vec<&Claim> = Vec::new();
        let mut olds = old.iter().peekable();
        for claim in new {
            let mut before = None;
            // Most claims keep their position, so test for equality first.
            while let Some(known) = olds.peek() {
                if known.slot == claim.slot {
                    before = olds.next();
                    break;
                }
                if known.slot > claim.slot {
                    break;
                }
                gone.extend(olds.next());
            }
            change.roomier |= before.is_some_and(|old| !old.resources.fits_in(claim.resources));
            // Few services are watched and claims are large, so run the cheap filter first.
            if self.filter.may_contain(&claim.slot.service) && before != Some(claim) {
                came.push(claim);
            } else if has_completed(claim) && !before.is_some_and(has_completed) {
                // Only some nodes are allowed to record a completion.
                change.services.insert(claim.slot.service.clone());
            }
        }
        gone.extend(olds);
        change.roomier |= !gone.is_empty();
        let nodes = &self.nodes;
        let health = |n| health_in(nodes, n);
        // Reports sort their claims by slot. If one does not, a claim can be both removed and added, so removals go
        // first.
        for claim in gone {
            let service = &claim.slot.service;
            if self.filter.may_contain(service)
                && let Some(watch) = self.watched.get_mut(service)
            {
                watch.remove(claim.slot.slot, node, &health);
                change.services.insert(service.clone());
            }
        }
        for claim in came {
            let service = &claim.slot.service;
            if let Some(watch) = self.watched.get_mut(service) {
                watch.insert(claim.slot.slot, node, claim, &health);
                change.services.insert(service.clone());
            } else if has_completed(claim) {
                change.services.insert(service.clone());
            }
        }
    }

    pub(crate) fn forget(&mut self, node: NodeId, desired: &Desired) -> BTreeSet<ServiceKey> {
        let Some(entry) = self.nodes.get_mut(&node) else {
            return BTreeSet::new();
        };
        // Remove the register before changing the health. This node's rank may rise, and a newly watched service is
        // indexed from the remaining registers.
        let old = entry.register.take();
        let mut change = RegisterChange::default();
        if let Some(old) = old {
            self.diff_claims(node, &old.report.claims, &[], &mut change);
        }
        change
            .services
            .extend(self.set_health(node, NodeHealth::Gone, desired));
        self.nodes.remove(&node);
        change.services
    }

    /// Nodes that hold a slot and do not want to hand it over.
    pub(crate) fn claimants<'a>(&'a self, slot: &'a SlotId) -> impl Iterator<Item = NodeId> + 'a {
        let nodes = self.nodes.iter().filter(|(_, n)| n.health.holds_claims());
        let holding = nodes.filter(|(_, known)| {
            let claims = known.register.as_ref().map(|r| r.report.claims.as_slice());
            let claims = claims.unwrap_or_default();
            let found = claims.binary_search_by(|claim| claim.slot.cmp(slot));
            found.is_ok_and(|index| !claims[index].leaving)
        });
        holding.map(|(node, _)| *node)
    }
}

fn has_completed(claim: &Claim) -> bool {
    claim.phase == Phase::Completed
}

/// Finds a claim by binary search, and falls back to a linear search in case the report is not sorted by slot.
fn find_claim<'a>(claims: &'a [Claim], service: &ServiceKey, slot: Slot) -> Option<&'a Claim> {
    let wanted = (service, slot);
    let found = claims.binary_search_by(|c| (&c.slot.service, c.slot.slot).cmp(&wanted));
    match found {
        Ok(index) => claims.get(index),
        Err(_) => claims
            .iter()
            .find(|c| c.slot.slot == slot && c.slot.service == *service),
    }
}

fn health_in(nodes: &BTreeMap<NodeId, Node>, node: NodeId) -> NodeHealth {
    nodes.get(&node).map_or(NodeHealth::Suspect, |n| n.health)
}

/// Whether the reports differ in what placement uses, claims aside.
fn conditions_differ(old: &NodeReport, new: &NodeReport) -> bool {
    old.labels != new.labels
        || old.capacity != new.capacity
        || old.runtimes != new.runtimes
        || old.disk_ok != new.disk_ok
        || old.facts != new.facts
        || old.name != new.name
}
