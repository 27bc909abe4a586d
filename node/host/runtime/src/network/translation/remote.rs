//! Looks after translated connections to other hosts, which neither daemon carries.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_clients::DirectPaths;
use tokio::time::Instant;
use tracing::debug;

use super::plan::{Fate, Remotes, Rules, Target};
use super::{Translation, netfilter};

/// How often the connections of a draining replica are counted.
const LOOK: Duration = Duration::from_millis(250);

impl Translation {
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
