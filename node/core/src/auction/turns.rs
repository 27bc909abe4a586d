//! Auctions large replicas before small ones when a cluster is nearly full.
//!
//! Auctions run independently, so while a cluster fills up, small replicas would fragment the capacity that large ones
//! need. Best-fit-decreasing gains most of its advantage by placing large ones first. Here every auctioneer derives
//! from desired state and registers which sizes still have vacant slots, and lets the larger ones go first. This needs
//! no coordinator and no messages, and the wait is bounded. With plenty of capacity, no auction waits.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, Resources, ServiceKey};

use crate::cluster::ClusterView;

/// Percentage of the cluster's capacity that must be requested before the order of auctions matters. Below it, large
/// replicas fit anyway.
const CROWDED_PERCENT: u64 = 80;

/// Milliseconds that an auction waits for each larger size with vacant slots: one round, plus the time for claims to
/// reach all nodes.
pub(super) const TURN_MS: u64 = 200;

/// Maximum number of sizes that an auction waits for. With eight sizes half an octave apart, the largest replicas are
/// sixteen times as large.
const MAX_TURNS: u64 = 8;

/// Milliseconds for which the vacant sizes are cached. Counting claims costs up to a millisecond in a large cluster,
/// and an auctioneer needs the result for each of its services.
const LOOK_MS: u64 = 100;

/// A cache of the replica sizes that have vacant slots.
#[derive(Debug, Default)]
pub(super) struct Turns {
    looked_at: Option<u64>,
    /// The cluster's total resources, if they are scarce.
    scarce: Option<Resources>,
    vacant: BTreeSet<u32>,
}

impl Turns {
    /// Milliseconds that a service with this reservation should wait for larger ones.
    pub(super) fn wait(&mut self, reservation: Resources, view: &ClusterView, now: u64) -> u64 {
        if reservation == Resources::ZERO {
            return 0;
        }
        self.look(view, now);
        let Some(total) = self.scarce else { return 0 };
        let larger = self.vacant.range(size(reservation, total) + 1..).count();
        let larger = u64::try_from(larger).unwrap_or(u64::MAX);
        larger.min(MAX_TURNS) * TURN_MS
    }

    fn look(&mut self, view: &ClusterView, now: u64) {
        if self.looked_at.is_some_and(|at| now < at + LOOK_MS) {
            return;
        }
        self.looked_at = Some(now);
        let total = capacity(view);
        self.scarce = is_crowded(view, total).then_some(total);
        self.vacant = match self.scarce {
            Some(total) => vacant_sizes(view, total),
            None => BTreeSet::new(),
        };
    }
}

/// A replica's size class: its share of the cluster's capacity in its dominant resource, in half octaves.
fn size(reservation: Resources, total: Resources) -> u32 {
    let share = |part: u64, whole: u64| (u128::from(part) << 32) / u128::from(whole.max(1));
    let largest = share(reservation.cpu_millis, total.cpu_millis)
        .max(share(reservation.memory, total.memory))
        .max(share(reservation.disk, total.disk));
    let Some(octave) = largest.checked_ilog2() else {
        return 0;
    };
    // The bit after the leading one selects the upper half of the octave.
    let upper = octave > 0 && largest >> (octave - 1) & 1 == 1;
    2 * octave + u32::from(upper)
}

fn capacity(view: &ClusterView) -> Resources {
    let alive = view.cluster.alive();
    let registers = alive.filter_map(|node| view.cluster.register(node));
    registers.fold(Resources::ZERO, |sum, register| {
        sum.plus(register.report.capacity)
    })
}

fn is_crowded(view: &ClusterView, total: Resources) -> bool {
    let nodes = u64::try_from(view.cluster.alive().len()).unwrap_or(u64::MAX);
    let services = view.desired.services.values();
    let wanted = services.fold(Resources::ZERO, |sum, service| {
        sum.plus(times(service.spec.reservation, replicas(service, nodes)))
    });
    let crowds = |wanted: u64, total: u64| {
        u128::from(wanted) * 100 > u128::from(total) * u128::from(CROWDED_PERCENT)
    };
    crowds(wanted.cpu_millis, total.cpu_millis)
        || crowds(wanted.memory, total.memory)
        || crowds(wanted.disk, total.disk)
}

fn replicas(service: &Service, nodes: u64) -> u64 {
    match service.spec.mode {
        Mode::Replicated => u64::from(open_slots(service)),
        Mode::Global if service.running => nodes,
        Mode::Global => 0,
    }
}

/// Wanted slots that have not completed yet.
fn open_slots(service: &Service) -> u32 {
    let closed = u32::try_from(service.closed_slots().len()).unwrap_or(u32::MAX);
    service.wanted_replicas().saturating_sub(closed)
}

fn times(each: Resources, count: u64) -> Resources {
    Resources {
        cpu_millis: each.cpu_millis.saturating_mul(count),
        memory: each.memory.saturating_mul(count),
        disk: each.disk.saturating_mul(count),
    }
}

/// The sizes of services that have fewer claims than wanted slots. A slot with two claims hides a vacant one, and
/// auctions then do not wait for that size.
fn vacant_sizes(view: &ClusterView, total: Resources) -> BTreeSet<u32> {
    let mut held: BTreeMap<&ServiceKey, u32> = BTreeMap::new();
    for (_, node) in view.cluster.peers() {
        let register = node.register.as_ref();
        let register = register.filter(|_| node.health.holds_claims());
        for claim in register.iter().flat_map(|r| &r.report.claims) {
            if !claim.leaving {
                *held.entry(&claim.slot.service).or_default() += 1;
            }
        }
    }
    let services = view.desired.services.iter();
    let short = services.filter(|(key, service)| match service.spec.mode {
        Mode::Replicated => {
            held.get(*key).copied().unwrap_or(0) < open_slots(service)
                && service.spec.reservation != Resources::ZERO
        }
        Mode::Global => false,
    });
    short
        .map(|(_, service)| size(service.spec.reservation, total))
        .collect()
}
