//! Looks after translated connections to other hosts, which neither daemon carries.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_clients::DirectPaths;
use dunlin_state::model::{NodeId, SlotId};
use dunlin_state::route::RouteTable;
use tokio::time::Instant;
use tracing::debug;

use super::plan::{Fate, Remotes, Rules, Target};
use super::{SPREAD, Translation, netfilter};

/// How often the connections of a draining replica are counted.
const LOOK: Duration = Duration::from_millis(250);

impl Translation {
    /// Records which replicas of this node may be the targets of other hosts' rules.
    pub(super) fn note_offers(&self, table: &RouteTable, node: NodeId, has_callers: bool) {
        for one in self.known().values_mut() {
            let SlotId { service, slot } = &one.container.slot;
            let backends = table.services.get(service).map(|route| &route.backends[..]);
            let backends = backends.unwrap_or_default();
            let of_slot = &backends[backends.partition_point(|b| b.slot < *slot)..];
            let mut of_slot = of_slot.iter().take_while(|b| b.slot == *slot);
            let is_offered = has_callers && of_slot.any(|b| b.node == node);
            if std::mem::replace(&mut one.is_offered, is_offered) && !is_offered {
                one.withdrawn_at = Some(Instant::now());
            }
        }
    }

    /// How long other hosts may still translate calls to a replica that is about to stop. Zero if it has drained.
    pub(crate) fn time_to_spread(&self, slot: &SlotId) -> Duration {
        let known = self.known();
        let own = known.values().filter(|one| one.container.slot == *slot);
        let left = own.filter_map(|one| match one.is_offered {
            true => Some(SPREAD),
            false => SPREAD.checked_sub(one.withdrawn_at?.elapsed()),
        });
        left.max().unwrap_or_default()
    }

    /// Records where a caller's next rules lead. Those of an earlier daemon may have led to any replica.
    pub(super) fn note_remotes(&self, id: &str, rules: &Rules, remotes: &Remotes) {
        let mut known = self.known();
        let Some(caller) = known.get_mut(id).and_then(|one| one.caller.as_mut()) else {
            return;
        };
        let noted = Arc::make_mut(&mut caller.remotes);
        if caller.loaded.is_none() {
            noted.extend(remotes.addresses());
        }
        let targets = rules.values().flat_map(|rule| &rule.targets);
        noted.extend(targets.filter_map(Target::remote));
    }

    /// Settles the connections to replicas that have lost their rules, and tells the other nodes which replicas are
    /// still called. Returns when to count again.
    pub(super) async fn follow_remotes(
        &self,
        remotes: &Remotes,
        paths: &DirectPaths,
    ) -> Option<Instant> {
        let (mut called, mut is_awaited) = (BTreeSet::new(), false);
        for (id, caller) in self.callers() {
            let led = BTreeSet::from_iter(caller.targets().map(|one| *one.address.ip()));
            let left = caller.remotes.iter().filter(|(ip, _)| !led.contains(ip));
            let fates = Vec::from_iter(left.map(|(ip, replica)| (*ip, remotes.fate(replica))));
            let mut kept = caller.remotes;
            if !fates.is_empty() {
                let given = fates.clone();
                let open = caller.namespace.run(move || settle(&given)).await;
                let open = open.inspect_err(|error| debug!(%error, "connections are not counted"));
                for (ip, fate) in fates {
                    if open.as_ref().is_ok_and(|open| !open.contains(&ip)) {
                        Arc::make_mut(&mut kept).remove(&ip);
                    } else {
                        is_awaited |= fate == Fate::Drain;
                    }
                }
            }
            called.extend(kept.values().cloned());
            let mut known = self.known();
            if let Some(caller) = known.get_mut(&id).and_then(|one| one.caller.as_mut()) {
                caller.remotes = kept;
            }
        }
        paths.set_called(called);
        is_awaited.then(|| Instant::now() + LOOK)
    }
}

/// Applies the fates in a caller's network namespace. Returns the addresses to which connections remain.
fn settle(fates: &[(Ipv4Addr, Fate)]) -> io::Result<BTreeSet<Ipv4Addr>> {
    let mut open = BTreeSet::new();
    for connection in netfilter::connections()? {
        let fate = fates.iter().find(|(ip, _)| *ip == connection.replica);
        match fate.map(|(_, fate)| fate) {
            None => {}
            // The caller repeats its first segment, which then meets the present rules.
            Some(Fate::Divert | Fate::End) if !connection.is_answered => connection.forget()?,
            Some(Fate::End) => connection.abort()?,
            Some(Fate::Stay | Fate::Drain | Fate::Divert) => drop(open.insert(connection.replica)),
        }
    }
    Ok(open)
}
