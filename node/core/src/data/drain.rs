//! Chooses the moves that take volumes and their replicas off a node that is drained or paused.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Availability, NodeId, VolumeId};

use super::{active_on, moves, remove, standby_on};
use crate::cluster::quorum;
use crate::cluster::volumes::Together;
use crate::engine::Engine;

/// Delay before retrying a volume that could not be moved.
const RETRY_MS: u64 = 60_000;
/// The time for which a node that did not take a volume ranks behind the others.
const AVOID_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Default)]
pub struct Drain {
    /// The time at which each move of a volume to a node was started.
    attempts: BTreeMap<(VolumeId, NodeId), u64>,
}

impl Drain {
    /// The move to start now, and its destination. Moves run one at a time, unless the host is going down.
    pub fn next_move(&mut self, engine: &Engine, now: u64) -> Option<(Together, NodeId)> {
        self.attempts.retain(|_, at| now < *at + AVOID_MS);
        let me = engine.me().node;
        let intent = engine.desired().nodes.get(&me)?;
        // A node that returns after its maintenance window is not worth a move.
        let returns = intent.maintenance.is_some() && !engine.is_pausing();
        if intent.availability != Availability::Drained
            || returns
            || (engine.moves_data() && !engine.is_pausing())
        {
            return None;
        }
        let mut volumes = active_on(engine, me);
        volumes.retain(|volume| !engine.is_moving(volume));
        for ((volume, _), _) in self.attempts.iter().filter(|(_, at)| now < **at + RETRY_MS) {
            volumes.remove(volume);
        }
        // A program that starts while its database moves often backs off for seconds, so the database goes first.
        let mut ordered = Vec::from_iter(&volumes);
        ordered
            .sort_by_cached_key(|volume| (volume.namespace(), has_dependent_user(engine, volume)));
        let (plan, to) = ordered
            .into_iter()
            .find_map(|volume| self.best_move(engine, volume))?;
        let attempts = plan.volumes.iter().map(|v| ((v.clone(), to), now));
        self.attempts.extend(attempts);
        Some((plan, to))
    }

    /// `None` if the volume is not in use, or no node can take it.
    fn best_move(&self, engine: &Engine, volume: &VolumeId) -> Option<(Together, NodeId)> {
        let users = engine.volume_users(volume);
        if users.iter().any(|slot| engine.awaits_quorum(slot)) {
            return None;
        }
        // A shutdown may have stopped the replica already.
        let wanted = || {
            remove::users(engine, volume)
                .into_iter()
                .find(|key| engine.is_pausing() && engine.desired().services[key].running)
        };
        let service = users
            .into_iter()
            .next()
            .map(|slot| slot.service)
            .or_else(wanted)?;
        let members = quorum::members(engine.desired(), &service)
            .flat_map(|(key, _)| engine.cluster().all_claims(key));
        let members: Vec<NodeId> = members.map(|(node, _)| node).collect();
        let mut nodes = engine.explain(&service)?.nodes;
        let has_copy = |node, volume: &VolumeId| {
            standby_on(engine, node, volume).is_some_and(|copy| copy.from == engine.me().node)
        };
        let project = super::backups::ProjectSet::of(engine, volume).hosts;
        // Least travels to a node with a standby copy. Only a node itself knows whether the paths of files are free, so
        // the nodes take turns after a failure.
        nodes.sort_by_key(|candidate| {
            let last = self.attempts.get(&(volume.clone(), candidate.node));
            let beside = members
                .iter()
                .filter(|node| **node == candidate.node)
                .count();
            (
                last,
                beside,
                !project.contains_key(&candidate.node),
                !has_copy(candidate.node, volume),
            )
        });
        nodes.iter().map(|candidate| candidate.node).find_map(|to| {
            let plan = moves::plan(engine, volume, to).ok()?;
            // A host that is shutting down only has time to update an existing standby copy.
            let has_time = !engine.is_pausing() || plan.volumes.iter().all(|v| has_copy(to, v));
            (has_time && !has_older_data(engine, to, &plan.volumes)).then_some((plan, to))
        })
    }
}

fn has_dependent_user(engine: &Engine, volume: &VolumeId) -> bool {
    let mut users = engine.volume_users(volume).into_iter();
    users.any(|slot| {
        engine
            .desired()
            .services
            .get(&slot.service)
            .is_some_and(|user| !user.spec.depends_on.is_empty())
    })
}

/// The volumes that a shutdown waits for: a failover to their standby copies would lose the last writes.
pub fn awaited(engine: &Engine) -> BTreeSet<VolumeId> {
    let mut volumes = active_on(engine, engine.me().node);
    volumes.retain(|volume| {
        engine
            .reachable()
            .any(|other| standby_on(engine, other.node, volume).is_some())
            && (engine.is_moving(volume) || Drain::default().best_move(engine, volume).is_some())
    });
    volumes
}

/// Whether a node would refuse one of these volumes, since it has data of it that a move would overwrite.
fn has_older_data(engine: &Engine, node: NodeId, volumes: &BTreeSet<VolumeId>) -> bool {
    let copies = engine.volumes().into_iter();
    let mut there = copies.filter(|copy| copy.node == node).map(|c| c.held);
    there.any(|held| volumes.contains(&held.volume) && held.used && held.given.is_none())
}
