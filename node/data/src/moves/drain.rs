//! Moves a node's volumes and their replicas away when the node is drained or paused, or for rebalancing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_core::Together;
use dunlin_core::engine::Engine;
use dunlin_core::handover::{Change, Order};
use dunlin_state::model::{Availability, NodeId, SlotId, VolumeId};
use tokio::time::Instant;

use super::plan::{here, plan};
use super::session::next_id;
use crate::Data;

/// Interval between checks whether this node is being drained.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Delay before retrying a volume that could not be moved.
const AGAIN: Duration = Duration::from_secs(60);

/// The time for which a node that did not take a volume ranks behind the others.
const AVOID: Duration = Duration::from_secs(3_600);

/// The time at which each move of a volume to a node was started.
type Attempts = BTreeMap<(VolumeId, NodeId), Instant>;

#[derive(Debug, Default)]
pub(super) struct Drain(Attempts);

impl Drain {
    /// Starts the next move if this node is being drained. Moves run one at a time.
    pub(super) async fn go_on(&mut self, server: &Data) {
        self.0.retain(|_, begun| begun.elapsed() < AVOID);
        let tried = self.0.clone();
        let next = server.engine.ask(move |engine| next(engine, &tried)).await;
        let Ok(Some((plan, to))) = next else {
            return;
        };
        let begun = Instant::now();
        let volumes = plan.volumes.iter().cloned();
        self.0.extend(volumes.map(|volume| ((volume, to), begun)));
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
    let planned = server.engine.ask(move |engine| {
        let service = engine.desired().services.get(&slot.service)?;
        let mut mounts = service.spec.volumes.iter();
        let volume = mounts.find_map(|mount| mount.pinning(&slot));
        let mut mounts = service.spec.volumes.iter();
        let volume = volume.or_else(|| mounts.find_map(|mount| mount.files(&slot)))?;
        let is_busy = engine.moves_data();
        (!is_busy).then(|| plan(engine, &volume, to))
    });
    match planned.await {
        Ok(Some(Ok(plan))) => begin(server, plan, to),
        Ok(Some(Err(body))) => tracing::info!("nothing moves to even out nodes: {}", body.message),
        Ok(None) | Err(_) => {}
    }
}

/// The next volumes in use on this node, and the best node to take them.
fn next(engine: &Engine, tried: &Attempts) -> Option<(Together, NodeId)> {
    let me = engine.me().node;
    let intent = engine.desired().nodes.get(&me)?;
    let pauses = engine.is_pausing();
    // A node that returns after its maintenance window is not worth a move.
    let is_leaving =
        intent.availability == Availability::Drained && (pauses || intent.maintenance.is_none());
    if !is_leaving || engine.moves_data() {
        return None;
    }
    let here = here(engine);
    let recent = tried.iter().filter(|(_, begun)| begun.elapsed() < AGAIN);
    let recent: BTreeSet<&VolumeId> = recent.map(|((volume, _), _)| volume).collect();
    let mut used = here
        .iter()
        .filter(|volume| !recent.contains(*volume) && !engine.volume_users(volume).is_empty());
    used.find_map(|volume| {
        let service = engine.volume_users(volume).into_iter().next()?.service;
        let nodes = engine.explain(&service)?.nodes.into_iter();
        let mut others: Vec<NodeId> = nodes
            .map(|node| node.node)
            .filter(|node| *node != me)
            .collect();
        // Least travels to a node with a standby copy. Only a node itself knows whether the paths of files are free, so
        // the nodes take turns after a failure.
        let one = BTreeSet::from([volume.clone()]);
        others.sort_by_key(|node| {
            let last = tried.get(&(volume.clone(), *node));
            (last.copied(), !has_copies(engine, *node, &one))
        });
        others.into_iter().find_map(|node| {
            let plan = plan(engine, volume, node).ok()?;
            if has_older_data(engine, node, &plan.volumes) {
                return None;
            }
            // A host that is shutting down only has time to update an existing standby copy.
            (!pauses || has_copies(engine, node, &plan.volumes)).then_some((plan, node))
        })
    })
}

/// Whether a node has consistent standby copies of these local volumes.
fn has_copies(engine: &Engine, node: NodeId, volumes: &BTreeSet<VolumeId>) -> bool {
    let register = engine.register(node);
    let copies = register.map(|register| &register.report.copies);
    let has = |volume: &VolumeId| {
        let mut copies = copies.into_iter().flatten();
        copies.any(|copy| copy.volume == *volume && copy.from == engine.me().node)
    };
    volumes.iter().all(has)
}

/// Whether a node would refuse one of these volumes, since it has data of it that a move would overwrite.
fn has_older_data(engine: &Engine, node: NodeId, volumes: &BTreeSet<VolumeId>) -> bool {
    let there = engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.node == node);
    let mut there = there.map(|copy| copy.held);
    there.any(|held| volumes.contains(&held.volume) && held.used && held.given.is_none())
}
