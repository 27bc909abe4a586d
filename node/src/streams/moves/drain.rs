//! A node gives its data away, with what uses it, when it is drained, when it is stopped for a while, and to even out
//! nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_core::Together;
use dunlin_core::engine::Engine;
use dunlin_core::handover::{Change, Order};
use dunlin_state::model::{Availability, NodeId, SlotId, VolumeId};
use tokio::time::Instant;

use super::plan::{here, plan};
use super::session::next_id;
use crate::streams::server::StreamServer;

/// How often is looked whether this node is to be empty.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time until data is tried again that could not be moved.
const AGAIN: Duration = Duration::from_secs(60);

/// What was begun, and when.
#[derive(Debug, Default)]
pub(super) struct Drain(BTreeMap<VolumeId, Instant>);

impl Drain {
    /// Begins the next move if this node is to be empty, one after the other.
    pub(super) async fn go_on(&mut self, server: &StreamServer) {
        self.0.retain(|_, begun| begun.elapsed() < AGAIN);
        let tried: BTreeSet<VolumeId> = self.0.keys().cloned().collect();
        let next = server.engine.ask(move |engine| next(engine, &tried)).await;
        let Ok(Some((plan, to))) = next else {
            return;
        };
        let begun = Instant::now();
        let volumes = plan.volumes.iter().cloned();
        self.0.extend(volumes.map(|volume| (volume, begun)));
        begin(server, plan, to);
    }
}

fn begin(server: &StreamServer, plan: Together, to: NodeId) {
    let order = Order {
        id: next_id(),
        volumes: plan.volumes,
        to,
    };
    if let Err(error) = server.engine.handover(Change::Begin(order)) {
        tracing::warn!(%error, "data of this node is not moved yet");
    }
}

/// Moves a replica with its data, to even out nodes.
pub(super) async fn even_out(server: &StreamServer, slot: SlotId, to: NodeId) {
    let planned = server.engine.ask(move |engine| {
        let service = engine.desired().services.get(&slot.service)?;
        let mut mounts = service.spec.volumes.iter();
        let volume = mounts.find_map(|mount| mount.pinning(&slot))?;
        let is_busy = engine.moves_data();
        (!is_busy).then(|| plan(engine, &volume, to))
    });
    match planned.await {
        Ok(Some(Ok(plan))) => begin(server, plan, to),
        Ok(Some(Err(body))) => tracing::info!("nothing moves to even out nodes: {}", body.message),
        Ok(None) | Err(_) => {}
    }
}

/// What runs here with data, and the best node that takes it.
fn next(engine: &Engine, tried: &BTreeSet<VolumeId>) -> Option<(Together, NodeId)> {
    let me = engine.me().node;
    let intent = engine.desired().nodes.get(&me)?;
    let pauses = engine.is_pausing();
    // What comes back after its maintenance is not worth a move.
    let is_leaving =
        intent.availability == Availability::Drained && (pauses || intent.maintenance.is_none());
    if !is_leaving || engine.moves_data() {
        return None;
    }
    let here = here(engine);
    let mut used = here
        .iter()
        .filter(|volume| !tried.contains(*volume) && !engine.volume_users(volume).is_empty());
    used.find_map(|volume| {
        let service = engine.volume_users(volume).into_iter().next()?.service;
        let nodes = engine.explain(&service)?.nodes.into_iter();
        let mut others = nodes.map(|node| node.node).filter(|node| *node != me);
        others.find_map(|node| {
            let plan = plan(engine, volume, node).ok()?;
            // A host that is shut down has no time for more than what a standby copy lacks.
            (!pauses || has_copies(engine, node, &plan.volumes)).then_some((plan, node))
        })
    })
}

/// Whether a node has whole copies of these volumes of this one.
fn has_copies(engine: &Engine, node: NodeId, volumes: &BTreeSet<VolumeId>) -> bool {
    let register = engine.register(node);
    let copies = register.map(|register| &register.report.copies);
    let has = |volume: &VolumeId| {
        let mut copies = copies.into_iter().flatten();
        copies.any(|copy| copy.volume == *volume && copy.from == engine.me().node)
    };
    volumes.iter().all(has)
}
