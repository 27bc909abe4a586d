//! Finds this node's replicas that have connections through the proxies of any node, or through the kernel.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_lb::proxy::node_link::NodeLink;
use dunlin_lb::publish::Views;
use dunlin_runtime::RuntimesHandle;
use dunlin_state::model::{NodeId, Protocol, SlotId};

/// Finds replicas with open connections; used only when a replica must stop.
#[derive(Debug)]
pub(crate) struct Connections {
    node: NodeId,
    proxies: Views,
    node_link: Arc<NodeLink>,
    runtimes: RuntimesHandle,
}

impl Connections {
    pub(super) fn new(
        node: NodeId,
        proxies: &Views,
        node_link: &Arc<NodeLink>,
        runtimes: &RuntimesHandle,
    ) -> Self {
        Self {
            node,
            proxies: proxies.clone(),
            node_link: Arc::clone(node_link),
            runtimes: runtimes.clone(),
        }
    }

    /// Returns the slots that have open connections. Only TCP counts, because there is no way to tell when a UDP client
    /// has finished.
    pub(super) fn among(&self, mut slots: BTreeSet<SlotId>) -> BTreeSet<SlotId> {
        slots.retain(|slot| {
            self.node_link.is_used(slot) || self.has_own(slot) || self.runtimes.is_called(slot)
        });
        slots
    }

    /// Whether this node's proxies have open TCP connections to the replica.
    fn has_own(&self, slot: &SlotId) -> bool {
        let ports = self.proxies.ports(Some(&slot.service)).into_iter();
        let mut targets = ports
            .filter(|port| port.port.protocol == Protocol::Tcp)
            .flat_map(|port| port.targets);
        targets.any(|t| t.open > 0 && (t.target.node, t.target.slot) == (self.node, slot.slot))
    }
}
