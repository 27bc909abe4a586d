//! Limits the stored registers that report volumes.
//!
//! Any holder of a key can sign a register that reports volumes, so their number and total size are limited. Within the
//! limits all are kept. Beyond them, a register that reports a volume named by a service outranks one that does not,
//! and among those, a member's outranks a removed node's. Of the lower-ranked registers the newest is evicted first. A
//! register never evicts one of equal rank, so invented registers cannot displace existing ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::Desired;
use dunlin_state::model::template_namespace;
use dunlin_state::model::{HeldVolume, NodeId, ServiceKey};
use dunlin_state::observed::Register;

/// Maximum number of nodes with stored registers: twice the design size of a fleet.
pub(in crate::engine) const MAX_HOLDERS: usize = 2_000;

/// Maximum total bytes of stored registers. The design size, 1,000 nodes with ten replicas each, takes five million.
pub(in crate::engine) const MAX_HOLDER_BYTES: usize = 16 * 1024 * 1024;

#[derive(Default)]
pub(in crate::engine) struct Kept {
    nodes: BTreeMap<NodeId, Entry>,
    bytes: usize,
    /// Counts the nodes that were ever added.
    came: u64,
    named: Named,
    /// Whether `named` matches the current services.
    is_current: bool,
}

struct Entry {
    register: Arc<Register>,
    bytes: usize,
    /// Higher for nodes that were first seen later.
    came: u64,
    needed: bool,
}

/// The node state needed to rank registers when space is short.
#[derive(Clone, Copy)]
pub(in crate::engine) struct Needs<'a> {
    pub(in crate::engine) desired: &'a Desired,
    pub(in crate::engine) removed: &'a BTreeSet<NodeId>,
}

/// The register with the lower rank is dropped first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// No service names a volume that the node has.
    Idle,
    /// A service names one of its volumes, but the node is no longer a member.
    Removed,
    Needed,
}

impl Kept {
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Register>> {
        self.nodes.values().map(|entry| &entry.register)
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Arc<Register>> {
        self.nodes.get(&node).map(|entry| &entry.register)
    }

    /// Invalidates the set of named volumes after services have changed.
    pub(super) fn services_changed(&mut self) {
        self.is_current = false;
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        if let Some(entry) = self.nodes.remove(&node) {
            self.bytes -= entry.bytes;
        }
    }

    /// Stores a register, replacing the node's previous one. Returns the evicted nodes, or `None` if it does not fit,
    /// in which case nothing changes.
    pub(super) fn put(
        &mut self,
        register: &Arc<Register>,
        needs: Needs<'_>,
    ) -> Option<Vec<NodeId>> {
        let node = register.node();
        let bytes = register.size(None);
        let gone = match self.is_room(node, bytes) {
            true => Vec::new(),
            false => self.make_room(register, bytes, needs)?,
        };
        for other in &gone {
            self.remove(*other);
        }
        let known = self.nodes.get(&node).map(|entry| entry.came);
        let came = known.unwrap_or_else(|| {
            self.came += 1;
            self.came
        });
        self.remove(node);
        self.bytes += bytes;
        let entry = Entry {
            register: Arc::clone(register),
            bytes,
            came,
            needed: self.named.any_of(&register.view().report.volumes),
        };
        self.nodes.insert(node, entry);
        Some(gone)
    }

    fn is_room(&self, node: NodeId, bytes: usize) -> bool {
        fits(self.without(node), bytes)
    }

    /// The number of other registers, and their bytes.
    fn without(&self, node: NodeId) -> (usize, usize) {
        let own = self.nodes.get(&node);
        let others = self.nodes.len() - usize::from(own.is_some());
        (others, self.bytes - own.map_or(0, |own| own.bytes))
    }

    /// The nodes to evict so that this register fits; `None` if it would not fit even then.
    fn make_room(
        &mut self,
        register: &Register,
        bytes: usize,
        needs: Needs<'_>,
    ) -> Option<Vec<NodeId>> {
        self.look_at_services(needs.desired);
        let node = register.node();
        let rank = |node: NodeId, needed: bool| match (needed, needs.removed.contains(&node)) {
            (false, _) => Rank::Idle,
            (true, true) => Rank::Removed,
            (true, false) => Rank::Needed,
        };
        let own = rank(node, self.named.any_of(&register.view().report.volumes));
        let others = self.nodes.iter().filter(|(other, _)| **other != node);
        let ranked = others.map(|(other, e)| (rank(*other, e.needed), Reverse(e.came), *other));
        let mut weaker: Vec<_> = ranked.filter(|(rank, ..)| *rank < own).collect();
        weaker.sort_unstable();
        let (mut others, mut taken) = self.without(node);
        let mut gone = Vec::new();
        for (_, _, other) in weaker {
            if fits((others, taken), bytes) {
                break;
            }
            others -= 1;
            taken -= self.nodes[&other].bytes;
            gone.push(other);
        }
        fits((others, taken), bytes).then_some(gone)
    }

    /// Recomputes which nodes have named volumes, if the set of named volumes has changed.
    fn look_at_services(&mut self, desired: &Desired) {
        if std::mem::replace(&mut self.is_current, true) {
            return;
        }
        let named = Named::by(desired);
        if named != self.named {
            for entry in self.nodes.values_mut() {
                entry.needed = named.any_of(&entry.register.view().report.volumes);
            }
            self.named = named;
        }
    }

    #[cfg(test)]
    pub(in crate::engine) fn size(&self) -> (usize, usize) {
        (self.nodes.len(), self.bytes)
    }
}

/// Whether one more register of this size fits beside the given count and bytes.
fn fits((others, taken): (usize, usize), bytes: usize) -> bool {
    others < MAX_HOLDERS && taken + bytes <= MAX_HOLDER_BYTES
}

/// The volumes that specifications name, by namespace.
#[derive(Default, PartialEq, Eq)]
struct Named(BTreeMap<String, BTreeSet<String>>);

impl Named {
    fn by(desired: &Desired) -> Self {
        let mut named = Self::default();
        for (service, known) in &desired.services {
            for mount in known
                .spec
                .volumes
                .iter()
                .filter(|mount| mount.kind().has_volume())
            {
                let (namespace, name) = ServiceKey::place_of(service.namespace(), mount.name());
                let names = named.0.entry(namespace.to_owned()).or_default();
                names.insert(name.to_owned());
            }
        }
        named
    }

    fn any_of(&self, held: &[HeldVolume]) -> bool {
        held.iter().any(|held| {
            let names = self.0.get(template_namespace(held.volume.namespace()));
            names.is_some_and(|names| names.contains(held.volume.name()))
        })
    }
}
