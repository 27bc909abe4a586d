//! Moves a node's volumes and their replicas away when the node is drained or paused, or for rebalancing.

use std::time::Duration;

use dunlin_core::Together;
use dunlin_core::data::drain::Drain;
use dunlin_core::data::moves::rebalance;
use dunlin_core::handover::{Change, Order};
use dunlin_state::model::{NodeId, SlotId};

use super::session::next_id;
use crate::Data;

/// Interval between checks whether this node is being drained.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Starts the next move if this node is being drained.
pub(super) async fn advance(server: &Data, drain: &mut Drain, now: u64) {
    // A busy engine drops the question, which must not lose the earlier attempts.
    let mut next = drain.clone();
    let asked = server
        .engine
        .ask(move |engine| (next.next_move(engine, now), next));
    let Ok((planned, next)) = asked.await else {
        return;
    };
    *drain = next;
    if let Some((plan, to)) = planned {
        begin(server, plan, to);
    }
}

fn begin(server: &Data, plan: Together, to: NodeId) {
    let order = Order {
        id: next_id(),
        volumes: plan.volumes,
        to,
    };
    if let Err(error) = server.engine.handover(Change::Begin(order)) {
        tracing::warn!(%error, "data of this node is not moved yet");
    }
}

/// Moves a replica with its data, for rebalancing.
pub(super) async fn even_out(server: &Data, slot: SlotId, to: NodeId) {
    let planned = server
        .engine
        .ask(move |engine| rebalance(engine, &slot, to));
    match planned.await {
        Ok(Some(Ok(plan))) => begin(server, plan, to),
        Ok(Some(Err(error))) => tracing::info!("nothing moves to even out nodes: {error}"),
        Ok(None) | Err(_) => {}
    }
}
