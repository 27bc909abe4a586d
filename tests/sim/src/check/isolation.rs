//! Checks that isolated nodes stop the replicas that they must stop, and no others.

use dunlin_state::model::SlotId;

use super::SECOND;
use crate::world::Simulation;

/// Time for a node to mark its peers down, and then to drain and stop its replicas.
const SLACK: u64 = 6 * SECOND;

/// How long after being isolated a node may still act on it.
const AFTERMATH: u64 = 5 * SECOND;

/// Since when a host has reached fewer than half of the others.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cut {
    /// Since when the host has had a link, in either direction, to fewer than half of the hosts.
    surely: Option<u64>,
    /// When the host last had two-way links to fewer than half of the hosts.
    maybe: Option<u64>,
    /// When the host last heard any other.
    met: Option<u64>,
    /// When it last heard all others, or one that knew of all.
    informed: Option<u64>,
}

/// Whether a host has restarted, and has since heard only hosts that did too. It then takes them for the whole cluster.
fn is_blind(world: &mut Simulation, host: usize) -> bool {
    let since_start = |at: Option<u64>, index: usize| at >= Some(world.hosts[index].started_at);
    let knows_all = |index: usize| {
        let cut = world.watch.cuts.get(&index);
        cut.is_some_and(|cut| since_start(cut.informed, index))
    };
    let mut cut = world.watch.cuts.get(&host).copied().unwrap_or_default();
    let others = (0..world.hosts.len()).filter(|other| *other != host);
    let hears = |other: usize| world.hosts[other].is_up() && world.network.carries(other, host);
    if others.clone().any(hears) {
        cut.met = Some(world.now);
    }
    let had_time = world.hosts[host].started_at + SECOND <= world.now;
    let tells = |other: usize| hears(other) && knows_all(other);
    if had_time && (others.clone().all(hears) || others.clone().any(tells)) {
        cut.informed = Some(world.now);
    }
    let is_blind = since_start(cut.met, host) && !since_start(cut.informed, host);
    world.watch.cuts.insert(host, cut);
    is_blind
}

/// Finds isolated hosts and checks that their replicas are still allowed to run.
pub(super) fn isolation(world: &mut Simulation) {
    let hosts = world.hosts.len();
    for host in 0..hosts {
        let is_blind = is_blind(world, host);
        let up = |other: &usize| *other == host || world.hosts[*other].is_up();
        let (there, back) = (
            |other: &usize| world.network.carries(host, *other),
            |other: &usize| world.network.carries(*other, host),
        );
        let sees = (0..hosts).filter(up);
        let any = sees.clone().filter(|o| *o == host || there(o) || back(o));
        let both = sees.filter(|o| *o == host || (there(o) && back(o)));
        let (any, both) = (any.count() * 2 < hosts, both.count() * 2 < hosts);
        let now = world.now;
        let cut = world.watch.cuts.entry(host).or_default();
        // A restarted daemon counts from its start.
        let began = world.hosts[host].started_at;
        cut.surely = (any && !is_blind).then(|| cut.surely.unwrap_or(now).max(began));
        cut.maybe = if both { Some(now) } else { cut.maybe };
    }
    let mut broken = Vec::new();
    for host in world.hosts.iter().filter(|h| h.is_up()) {
        let since = world.watch.cuts.get(&host.index).and_then(|cut| cut.surely);
        let (Some(since), Some(engine)) = (since, host.engine.as_ref()) else {
            continue;
        };
        let stalled = host.stalled_until > since;
        let services = &engine.desired().services;
        for slot in host.runtime.running().filter(|_| !stalled) {
            let service = services.get(&slot.service);
            let patience = service.and_then(|s| s.spec.policy.stop_isolated_after_ms);
            if patience.is_some_and(|ms| world.now > since + ms * 1_000 + SLACK) {
                broken.push(format!("n{} is cut off and still runs {slot}", host.index));
            }
        }
    }
    broken.into_iter().for_each(|b| world.violation(b));
}

/// Whether a host may stop this replica because it is, or was a moment ago, cut off.
pub(super) fn may_stop(world: &Simulation, host: usize, slot: &SlotId) -> bool {
    let engine = world.hosts[host].engine.as_ref();
    let service = engine.and_then(|e| e.desired().services.get(&slot.service));
    let stops = service.is_some_and(|s| s.spec.policy.stop_isolated_after_ms.is_some());
    let cut = world.watch.cuts.get(&host).and_then(|cut| cut.maybe);
    stops && cut.is_some_and(|at| world.now.saturating_sub(at) < AFTERMATH)
}
