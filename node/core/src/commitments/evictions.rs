//! Slots that were won by preemption and are waiting for their victims to be evicted.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{HostPort, MAX_PREEMPTED, Preempted, Resources, ServiceKey, SlotId};

use crate::placement::NodeView;

/// Milliseconds for which an evicted replica may look for another node. An auction takes a tenth of that if there is
/// capacity.
const HANDOVER_MS: u64 = 1_500;

/// Milliseconds for which an evicted replica waits for a successor that is placed but not ready yet.
const SUCCESSOR_MS: u64 = 20_000;

/// Milliseconds between two checks of the pending evictions.
const LOOK_MS: u64 = 500;

/// Milliseconds until a pending eviction is abandoned. A replica may take up to an hour to stop, and capacity should
/// not be reserved for that long.
const GIVE_UP_MS: u64 = 120_000;

/// Minimum milliseconds between two evictions for one slot on a node. A flapping replica should not evict others each
/// time.
const COOL_DOWN_MS: u64 = 60_000;

/// Maximum number of slots with pending evictions.
const MAX_EVICTIONS: usize = 64;

/// A slot that waits for evictions, and the resources that it will use.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) epoch: u64,
    pub(crate) victims: BTreeSet<SlotId>,
    pub(crate) holds: Resources,
    pub(crate) ports: Vec<HostPort>,
    since: u64,
    look_at: u64,
}

impl Pending {
    pub(crate) fn new(
        epoch: u64,
        victims: BTreeSet<SlotId>,
        holds: Resources,
        ports: Vec<HostPort>,
        now: u64,
    ) -> Self {
        Self {
            epoch,
            victims,
            holds,
            ports,
            since: now,
            look_at: now,
        }
    }

    pub(crate) fn is_late(&self, now: u64) -> bool {
        now.saturating_sub(self.since) >= GIVE_UP_MS
    }
}

/// The slot for which a replica is evicted, and how urgent the eviction is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Evicted {
    pub(crate) by: SlotId,
    /// Whether the replica may still look for another node.
    pub(crate) early: bool,
    /// Whether the replica may still wait for its successor.
    pub(crate) patient: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Evictions {
    pending: BTreeMap<SlotId, Pending>,
    /// Until when this node evicts nothing more for each slot.
    cooling: BTreeMap<SlotId, u64>,
    /// Preempted replicas that wait for a node, oldest first.
    preempted: Vec<Preempted>,
}

impl Evictions {
    pub(crate) fn contains(&self, slot: &SlotId) -> bool {
        self.pending.contains_key(slot)
    }

    pub(crate) fn get(&self, slot: &SlotId) -> Option<&Pending> {
        self.pending.get(slot)
    }

    pub(crate) fn insert(&mut self, slot: SlotId, pending: Pending) {
        self.pending.insert(slot, pending);
    }

    pub(crate) fn remove(&mut self, slot: &SlotId) -> Option<Pending> {
        self.pending.remove(slot)
    }

    pub(crate) fn slots(&self) -> Vec<SlotId> {
        self.pending.keys().cloned().collect()
    }

    /// How many more slots may start evictions.
    pub(super) fn room(&self) -> usize {
        MAX_EVICTIONS.saturating_sub(self.pending.len())
    }

    /// The slots that are being evicted.
    pub(crate) fn going(&self) -> impl Iterator<Item = &SlotId> {
        self.pending.values().flat_map(|pending| &pending.victims)
    }

    /// Adds the resources reserved for the incoming slots, minus those that their victims still use according to
    /// `taken`. The victims' own claims account for those.
    pub(super) fn add_to(&self, node: &mut NodeView, taken: impl Fn(&SlotId) -> Option<Resources>) {
        for pending in self.pending.values() {
            let taken = pending.victims.iter().filter_map(&taken);
            let taken = taken.fold(Resources::ZERO, Resources::plus);
            node.offered = node.offered.plus(pending.holds.minus(taken));
            node.host_ports.extend(pending.ports.iter().copied());
        }
    }

    /// Whether a slot of the service is waiting for evictions.
    pub(crate) fn make_room_for(&self, service: &ServiceKey) -> bool {
        self.pending.keys().any(|slot| slot.service == *service)
    }

    /// Whether this node must watch a service although it may hold none of its slots.
    pub(crate) fn concern(&self, service: &ServiceKey) -> bool {
        self.make_room_for(service) || self.preempted.iter().any(|p| p.slot.service == *service)
    }

    pub(crate) fn of_victim(&self, slot: &SlotId, now: u64) -> Option<Evicted> {
        let mut pending = self.pending.iter();
        let (by, pending) = pending.find(|(_, pending)| pending.victims.contains(slot))?;
        let age = now.saturating_sub(pending.since);
        Some(Evicted {
            by: by.clone(),
            early: age < HANDOVER_MS,
            patient: age < SUCCESSOR_MS,
        })
    }

    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.pending.values().map(|pending| pending.look_at).min()
    }

    /// Returns the victims' services that are due for another check.
    pub(crate) fn handle_timeout(&mut self, now: u64) -> Vec<ServiceKey> {
        let mut services = Vec::new();
        for pending in self.pending.values_mut().filter(|p| p.look_at <= now) {
            pending.look_at = now + LOOK_MS;
            services.extend(pending.victims.iter().map(|v| v.service.clone()));
        }
        services
    }

    pub(crate) fn is_cooling(&self, slot: &SlotId, now: u64) -> bool {
        self.cooling.get(slot).is_some_and(|until| *until > now)
    }

    /// Starts the cool-down in which no further eviction is made for a slot.
    pub(crate) fn cool(&mut self, slot: &SlotId, now: u64) {
        self.cooling.retain(|_, until| *until > now);
        self.cooling.insert(slot.clone(), now + COOL_DOWN_MS);
    }

    pub(crate) fn preempted(&self) -> &[Preempted] {
        &self.preempted
    }

    pub(crate) fn note_preempted(&mut self, victim: &SlotId, by: &SlotId, wall: u64) {
        self.preempted.retain(|p| p.slot != *victim);
        self.preempted.push(Preempted {
            slot: victim.clone(),
            by: by.clone(),
            at: wall,
        });
        let excess = self.preempted.len().saturating_sub(MAX_PREEMPTED);
        self.preempted.drain(..excess);
    }

    /// Forgets preempted replicas that no longer wait for a node. Returns their services.
    pub(crate) fn forget_preempted(&mut self, waits: impl Fn(&SlotId) -> bool) -> Vec<ServiceKey> {
        let mut forgotten = Vec::new();
        let pending = &self.pending;
        self.preempted.retain(|p| {
            let leaves = pending.values().any(|one| one.victims.contains(&p.slot));
            let stays = leaves || waits(&p.slot);
            if !stays {
                forgotten.push(p.slot.service.clone());
            }
            stays
        });
        forgotten
    }
}
