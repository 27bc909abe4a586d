//! Counts the calls that stay in the kernel.

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, Slot};

use super::netfilter::{self, Count};
use super::plan::{Detour, ServicePort};
use super::script::{COUNTERS, counter};
use super::{Caller, Translation};

/// The calls that this host's containers make to one port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KernelCalls {
    /// Why new calls go through the proxy, if they do.
    pub detour: Option<Detour>,
    pub connections: u64,
    /// Bytes from and to callers, with the headers of their packets.
    pub received: u64,
    pub sent: u64,
    /// Open connections, by the replica's node and slot. `None` stands for this node.
    pub open: BTreeMap<(Option<NodeId>, Slot), u32>,
}

/// Every TCP port that has a virtual address.
pub type KernelPorts = BTreeMap<ServicePort, KernelCalls>;

/// Moves the counts of a caller's rules to the totals, which outlast the rules and the caller.
pub(super) async fn collect(caller: &Caller, ports: &mut KernelPorts) {
    let Some(rules) = caller.loaded.as_ref().filter(|rules| !rules.is_empty()) else {
        return;
    };
    let counters = caller.namespace.run(netfilter::take_counters).await;
    let counters = counters.unwrap_or_default();
    for (at, rule) in rules.iter() {
        let read = |kind| counters.get(&counter(kind, *at)).copied();
        let [new, up, down]: [Count; 3] = COUNTERS.map(|kind| read(kind).unwrap_or_default());
        if let Some(calls) = ports.get_mut(&rule.port) {
            calls.connections += new.packets;
            calls.received += up.bytes;
            calls.sent += down.bytes;
        }
    }
}

impl Translation {
    pub(crate) async fn tally(&self) -> KernelPorts {
        let mut totals = self.totals.lock().await;
        let (callers, containers) = (self.callers(), self.containers());
        for caller in callers.values() {
            collect(caller, &mut totals).await;
        }
        let mut ports = totals.clone();
        drop(totals);
        for caller in callers.values().filter(|caller| caller.has_table) {
            let open = caller.namespace.run(netfilter::connections).await;
            for connection in open.unwrap_or_default() {
                let mut replicas = containers.values();
                let has_it = |ip: &_| *ip == connection.replica;
                let local = replicas.find(|one| one.addresses.values().any(has_it));
                let (node, slot) = match (local, caller.remotes.get(&connection.replica)) {
                    (Some(local), _) => (None, &local.slot),
                    (None, Some(remote)) => (Some(remote.node), &remote.slot),
                    (None, None) => continue,
                };
                // The rule of a draining replica is gone.
                let rule = (caller.loaded.as_ref()).and_then(|rules| rules.get(&connection.called));
                let own = || (slot.service.clone(), connection.called.port());
                if let Some(calls) = ports.get_mut(&rule.map_or_else(own, |rule| rule.port.clone()))
                {
                    *calls.open.entry((node, slot.slot)).or_default() += 1;
                }
            }
        }
        ports
    }
}
