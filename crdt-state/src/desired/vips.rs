//! Assigns virtual address numbers to services.
//!
//! The node that creates a service derives a number from the hash of its name, takes the next free one on a collision,
//! and writes it to the document. The service keeps that number for as long as it exists, regardless of other services.
//!
//! Two services created concurrently, or on two sides of a partition, may get the same number. [`settle`] resolves this
//! identically on all nodes: the service with the earlier stamp keeps the number, and the other moves to the next
//! number that is not in the document. The next change by any author records the new number, so that it stays when the
//! first service is removed.

use std::collections::{BTreeMap, BTreeSet};

use super::register::Stamp;
use crate::model::{ServiceKey, VipIndex};

/// Maximum number of addresses that one proposal records for services that it does not name. The rest waits for the
/// next proposal: collisions are rare, and a change must stay small.
pub(super) const MAX_SETTLED: usize = 64;

/// A service's number for its virtual addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assigned {
    pub index: VipIndex,
    /// Whether the document stores this number for the service.
    pub written: bool,
}

impl Assigned {
    pub(super) fn written(index: VipIndex) -> Self {
        let written = true;
        Self { index, written }
    }
}

/// The numbers in use, valid while every service has its recorded number. The cost of a change then depends only on the
/// services that it touches.
#[derive(Debug, Clone, Default)]
pub(super) struct Numbers(Option<BTreeSet<VipIndex>>);

impl Numbers {
    /// Builds the set from the result of [`settle`] for `services` services.
    pub(super) fn of(assigned: &BTreeMap<ServiceKey, Assigned>, services: usize) -> Self {
        let plain = assigned.len() == services && assigned.values().all(|a| a.written);
        Self(plain.then(|| assigned.values().map(|a| a.index).collect()))
    }

    /// Gives services their recorded numbers, and frees those of removed services. Returns the changed assignments, or
    /// `None` when [`settle`] has to decide.
    pub(super) fn follow<'a>(
        &mut self,
        wanted: impl Iterator<Item = (&'a ServiceKey, Option<Option<VipIndex>>)> + Clone,
        assigned: &BTreeMap<ServiceKey, Assigned>,
    ) -> Option<Vec<(ServiceKey, Option<VipIndex>)>> {
        let mut taken = self.0.take()?;
        for (service, _) in wanted.clone() {
            if let Some(old) = assigned.get(service) {
                taken.remove(&old.index);
            }
        }
        let mut moves = Vec::new();
        for (service, wanted) in wanted {
            let index = match wanted {
                Some(written) => Some(written.filter(|index| taken.insert(*index))?),
                None => None,
            };
            if assigned.get(service).map(|a| a.index) != index {
                moves.push((service.clone(), index));
            }
        }
        self.0 = Some(taken);
        Some(moves)
    }
}

/// Gives every service a unique number. Each service comes with its recorded number and stamp, if any.
pub(super) fn settle<'a>(
    services: impl Iterator<Item = (&'a ServiceKey, Option<(Stamp, VipIndex)>)>,
) -> BTreeMap<ServiceKey, Assigned> {
    let mut with = Vec::new();
    let mut without = Vec::new();
    for (service, written) in services {
        match written {
            Some((stamp, index)) => with.push((stamp, service, index)),
            None => without.push(service),
        }
    }
    // One change may write many numbers with one stamp; then the names decide.
    with.sort_unstable();
    let mut taken = BTreeSet::new();
    let mut assigned = BTreeMap::new();
    let mut losers = Vec::new();
    for (_stamp, service, index) in with {
        if taken.insert(index) {
            let written = true;
            assigned.insert(service.clone(), Assigned { index, written });
        } else {
            losers.push(service);
        }
    }
    without.sort_unstable();
    for service in losers.into_iter().chain(without) {
        let Some(index) = free(service, &taken) else {
            continue;
        };
        taken.insert(index);
        let written = false;
        assigned.insert(service.clone(), Assigned { index, written });
    }
    assigned
}

/// The number for a new service; `None` when all are taken, which the bound on services prevents.
pub(super) fn free(service: &ServiceKey, taken: &BTreeSet<VipIndex>) -> Option<VipIndex> {
    let mut hasher = blake3::Hasher::new_derive_key("dunlin 2026 virtual address");
    hasher.update(service.to_string().as_bytes());
    let mut first = [0; 8];
    hasher.finalize_xof().fill(&mut first);
    let first = u64::from_be_bytes(first) % u64::from(VipIndex::COUNT);
    (0..u64::from(VipIndex::COUNT))
        .map(|step| VipIndex::nth(first + step))
        .find(|index| !taken.contains(index))
}

#[cfg(test)]
pub(super) mod tests;
