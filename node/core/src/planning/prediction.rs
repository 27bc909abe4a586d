//! Uses the wait for a suspected node to get ready for its replicas.
//!
//! Each node predicts the auctions from the registers, so this takes no messages. A wrong prediction costs a download,
//! and has no effect on the auction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::model::{NodeId, SlotId};

use super::plan::replacements;
use crate::auction::ASK_ALL;
use crate::cluster::liveness::{NodeHealth, REFUTATION_MS};
use crate::cluster::sites::is_metered;
use crate::cluster::{ClusterView, addresses};
use crate::io::{Expected, Outbox, RuntimeCommand};
use crate::timers::Timers;

#[derive(Debug, Default)]
pub(crate) struct Predictor {
    /// When each suspect has had its time to answer.
    due: Timers<NodeId>,
    /// Suspects for which the runtime is getting ready.
    ordered: BTreeSet<NodeId>,
}

impl Predictor {
    /// Notes that the health of a node has changed from `before`.
    pub(crate) fn health_changed(
        &mut self,
        node: NodeId,
        (before, health): (NodeHealth, NodeHealth),
        now: u64,
        out: &mut Outbox,
    ) {
        let is_failing = before == NodeHealth::Alive && health == NodeHealth::Suspect;
        let due = is_failing.then(|| now.saturating_add(REFUTATION_MS));
        self.due.set(&node, due);
        // If the node is gone, the downloads go on, and the replicas wait for them.
        if self.ordered.remove(&node) && health == NodeHealth::Alive {
            out.runtime(RuntimeCommand::Expect {
                suspect: node,
                replicas: Vec::new(),
            });
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.due.next()
    }

    pub(crate) fn handle_timeout(&mut self, view: &ClusterView, now: u64, out: &mut Outbox) {
        for suspect in self.due.take_due(now) {
            let replicas = expected(suspect, view);
            if !replicas.is_empty() {
                self.ordered.insert(suspect);
                out.runtime(RuntimeCommand::Expect { suspect, replicas });
            }
        }
    }
}

/// One replica of each of the suspect's services that this node would be awarded.
fn expected(suspect: NodeId, view: &ClusterView) -> Vec<Expected> {
    let (cluster, desired) = (&view.cluster, &*view.desired);
    let own = cluster.register(view.me());
    // A large cluster asks a random sample for bids, and a metered link should not pay for a guess.
    if cluster.alive().len() > ASK_ALL || own.is_none_or(|own| is_metered(desired, own)) {
        return Vec::new();
    }
    let mut by_service = BTreeMap::new();
    for (slot, node) in replacements(cluster, desired, suspect) {
        if node == view.me() {
            by_service.entry(slot.service).or_insert(slot.slot);
        }
    }
    let expected = by_service.into_iter().filter_map(|(service, slot)| {
        let (revision, spec) = desired.services.get(&service)?.target(slot);
        let slot = SlotId { service, slot };
        Some(Expected {
            addresses: addresses::choose(&slot, spec, &[], view, 0),
            slot,
            revision: revision.to_owned(),
            spec: Arc::clone(spec),
        })
    });
    expected.collect()
}
