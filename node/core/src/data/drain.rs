//! Chooses the moves that take volumes and their replicas off a node that is drained or paused.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Availability, NodeId, VolumeId};

use super::{VolumeError, active_on, moves, node_name, remove, standby_on};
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
        // A new drain need not wait because of the moves of an earlier one.
        let is_draining = gives_data_away(engine);
        self.attempts
            .retain(|_, at| is_draining && now < *at + AVOID_MS);
        let me = engine.me().node;
        if !is_draining || (engine.moves_data() && !engine.is_pausing()) {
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
            let plan = plan_move(engine, volume, to).ok()?;
            // A host that is shutting down only has time to update an existing standby copy.
            // A reboot must not move a project whose copy nobody has asked for.
            let has_time = !engine.is_pausing()
                || plan.volumes.iter().all(|volume| has_copy(to, volume))
                    && plan
                        .volumes
                        .iter()
                        .any(|one| super::asks_for_standby(engine, one));
            has_time.then_some((plan, to))
        })
    }
}

fn gives_data_away(engine: &Engine) -> bool {
    let intent = engine.desired().nodes.get(&engine.me().node);
    intent.is_some_and(|intent| {
        // A node that returns after its maintenance window is not worth a move.
        let returns = intent.maintenance.is_some() && !engine.is_pausing();
        intent.availability == Availability::Drained && !returns
    })
}

/// Like [`moves::plan`], but also fails if the destination has data that the move would overwrite.
fn plan_move(engine: &Engine, volume: &VolumeId, to: NodeId) -> Result<Together, VolumeError> {
    let plan = moves::plan(engine, volume, to)?;
    let copies = engine.volumes().into_iter();
    let mut there = copies.filter(|copy| copy.node == to).map(|copy| copy.held);
    match there
        .find(|held| plan.volumes.contains(&held.volume) && held.used && held.given.is_none())
    {
        Some(held) => Err(VolumeError::Occupied(held.volume, node_name(engine, to))),
        None => Ok(plan),
    }
}

/// The reason why a volume and its replicas stay on a drained node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub volume: VolumeId,
    pub reason: String,
    pub next: String,
}

/// The volumes in use that the drain of this node cannot move; one of each set that moves together.
pub fn obstacles(engine: &Engine, wall: u64) -> Vec<Obstacle> {
    if !gives_data_away(engine) || engine.is_pausing() {
        return Vec::new();
    }
    let here = active_on(engine, engine.me().node);
    let (mut found, mut covered) = (Vec::new(), BTreeSet::new());
    for volume in &here {
        if !covered.contains(volume)
            && let Some((reason, next)) = obstacle(engine, volume, wall)
        {
            covered.extend(Together::moving(engine.desired(), volume, &here).volumes);
            let volume = volume.clone();
            found.push(Obstacle {
                volume,
                reason,
                next,
            });
        }
    }
    found
}

/// The reason, and what the user can do about it.
fn obstacle(engine: &Engine, volume: &VolumeId, wall: u64) -> Option<(String, String)> {
    let users = engine.volume_users(volume);
    // A replica that waits for its quorum says so itself.
    if engine.is_moving(volume) || users.iter().any(|slot| engine.awaits_quorum(slot)) {
        return None;
    }
    let service = &users.first()?.service;
    let others = engine
        .reachable()
        .filter(|other| other.node != engine.me().node);
    let mut refusals = Vec::new();
    for other in others {
        match plan_move(engine, volume, other.node) {
            Err(VolumeError::AllowsEmpty(..) | VolumeError::Quorum(_)) => return None,
            Err(refusal) => refusals.push(refusal),
            Ok(_) => {
                let failed = engine.failed_move(volume)?;
                let reason = format!(
                    "the move to {} failed: {}",
                    node_name(engine, failed.to),
                    failed.why
                );
                let next = "remove the cause; the drain tries again every minute".to_owned();
                return (wall.abs_diff(failed.at) < 2 * RETRY_MS).then_some((reason, next));
            }
        }
    }
    // A node that cannot run the service hides the reasons that would apply to every node.
    let refusal = refusals.into_iter().min_by_key(|refusal| {
        matches!(
            refusal,
            VolumeError::Placement(..) | VolumeError::OtherSite(..) | VolumeError::NoReport(_)
        )
    });
    let stop = format!("`dunlin stop {service}` stops it here");
    Some(match refusal {
        Some(refusal) => (refusal.to_string(), refusal.hint().unwrap_or(stop)),
        None => ("no other node answers".to_owned(), stop),
    })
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
