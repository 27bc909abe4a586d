//! Determines the volumes and replicas that must move together, and whether the destination can run them.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_state::desired::Service;
use dunlin_state::model::{
    NodeId, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId, VolumeKind, is_system_path,
};

use super::{VolumeError, active_on, history, node_name};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::{Together, path_of_files, path_of_volume};
use crate::engine::Engine;
use crate::placement::together::named_node;
use crate::placement::{NodeView, Reason, Verdict, matches_constraints, resolve_runtime};

type Result<T = ()> = std::result::Result<T, VolumeError>;

/// Plans the move of a local volume. Fails if the destination cannot run the replicas that use it.
pub fn plan(engine: &Engine, volume: &VolumeId, to: NodeId) -> Result<Together> {
    if to == engine.me().node {
        return Err(VolumeError::SameNode(volume.clone(), node_name(engine, to)));
    }
    let here = active_on(engine, engine.me().node);
    if !here.contains(volume) {
        return Err(VolumeError::NotLocal(volume.clone()));
    }
    let services = &engine.desired().services;
    for (key, service) in services {
        // Each node of such a service has its own data.
        let mut mounts = service.spec.volumes.iter().filter(|m| m.allow_empty);
        if mounts.any(|mount| volume.is_used_by(key, std::slice::from_ref(mount))) {
            return Err(VolumeError::AllowsEmpty(key.clone(), volume.clone()));
        }
    }
    let plan = Together::moving(engine.desired(), volume, &here);
    let moving: BTreeSet<&ServiceKey> = plan.slots.iter().map(|slot| &slot.service).collect();
    for (key, service) in services.iter().filter(|(key, _)| moving.contains(key)) {
        check_pin(engine, key, &service.spec)?;
        if let Some(whole) = service.spec.host_volumes().next()
            && service.running
            && service.spec.policy.keeps_node
            && named_node(&service.spec).is_some_and(|named| named != to)
        {
            return Err(VolumeError::NodeConstraint(key.clone(), whole.path.clone()));
        }
        if service.spec.files_node().is_some() {
            check_files(key, service, &plan)?;
        }
        if service.running {
            check_placement(engine, key, service, to)?;
        }
    }
    check_followers(engine, &moving, to)?;
    if let Some(slot) = plan.slots.iter().find(|slot| engine.awaits_quorum(slot)) {
        return Err(VolumeError::Quorum(slot.service.clone()));
    }
    for files in plan
        .volumes
        .iter()
        .filter(|volume| volume.kind() == VolumeKind::PlainBind)
    {
        check_users(engine, files, &moving)?;
    }
    for path in plan
        .volumes
        .iter()
        .filter_map(|one| path_of_volume(engine.desired(), one))
    {
        if let Some(other) = other_user(engine, path, |key| moving.contains(key)) {
            return Err(VolumeError::SharedPath(other.clone(), path.to_owned()));
        }
    }
    Ok(plan)
}

/// Plans the move of a replica with its data, for rebalancing. `None` if it has no data, or another move is under way.
pub fn rebalance(engine: &Engine, slot: &SlotId, to: NodeId) -> Option<Result<Together>> {
    let mounts = &engine.desired().services.get(&slot.service)?.spec.volumes;
    let volume = mounts.iter().find_map(|mount| mount.pinning(slot));
    let volume = volume.or_else(|| mounts.iter().find_map(|mount| mount.files(slot)))?;
    (!engine.moves_data()).then(|| plan(engine, &volume, to))
}

/// Checks the services without data that share a network stack with the moving ones, and so have to follow them.
fn check_followers(engine: &Engine, moving: &BTreeSet<&ServiceKey>, to: NodeId) -> Result {
    let (cluster, me) = (engine.cluster(), engine.me().node);
    let members = BTreeSet::from_iter(moving.iter().flat_map(|key| cluster.stacks.members(key)));
    for key in &members - moving {
        let is_here = cluster.all_claims(key).iter().any(|(node, _)| *node == me);
        let Some(service) = engine.desired().services.get(key).filter(|_| is_here) else {
            continue;
        };
        // Only a move of its own data gives a service another node for its files.
        if let Some(mount) = service
            .spec
            .host_files()
            .next()
            .filter(|_| service.spec.files_node().is_some())
        {
            return Err(VolumeError::TiedFollower(key.clone(), mount.source.clone()));
        }
        check_placement(engine, key, service, to)?;
    }
    Ok(())
}

/// Checks that a service with bind mounts may leave this node, and that the plan has all files that it writes to.
fn check_files(key: &ServiceKey, service: &Service, plan: &Together) -> Result {
    if service.rollout.paused || service.rollout.canary.is_some() {
        return Err(VolumeError::IncompleteRollout(key.clone()));
    }
    let slot = SlotId {
        service: key.clone(),
        slot: Slot::Replica(0),
    };
    for mount in &service.spec.volumes {
        let (files, path) = (mount.files(&slot), &mount.source);
        if files.is_some_and(|files| !plan.volumes.contains(&files)) {
            return Err(VolumeError::UnreportedFiles(key.clone(), path.clone()));
        }
    }
    Ok(())
}

/// Refuses a service that is tied to its files by a constraint that a move may not change.
fn check_pin(engine: &Engine, key: &ServiceKey, spec: &ServiceSpec) -> Result {
    let mut constraints = spec.placement.constraints.iter();
    let is_tied = constraints.any(|constraint| constraint.names_nodes());
    match spec.host_files().next().map(|mount| &mount.source) {
        Some(path) if is_tied && spec.files_node() != Some(engine.me().node) => {
            Err(VolumeError::NodeConstraint(key.clone(), path.clone()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that no service that stays here uses these files.
fn check_users(engine: &Engine, files: &VolumeId, moving: &BTreeSet<&ServiceKey>) -> Result {
    let found = path_of_files(engine.desired(), files);
    let (path, spec) = found.ok_or_else(|| VolumeError::UnmountedFiles(files.clone()))?;
    if let Some((name, _)) = files.replica()
        && let Ok(key) = ServiceKey::new(files.namespace(), name)
    {
        check_pin(engine, &key, spec)?;
    }
    if is_system_path(Path::new(path)) {
        return Err(VolumeError::SystemPath(path.to_owned()));
    }
    match other_user(engine, path, |key| moving.contains(key)) {
        Some(other) => Err(VolumeError::SharedPath(other.clone(), path.to_owned())),
        None => Ok(()),
    }
}

/// A service on this node that mounts a part of the path, and is not one of those that are `moving`.
pub fn other_user<'a>(
    engine: &'a Engine,
    path: &str,
    moving: impl Fn(&ServiceKey) -> bool,
) -> Option<&'a ServiceKey> {
    let me = engine.me().node;
    let claims = engine.register(me).map(|register| &register.report.claims);
    let mut services = engine.desired().services.iter();
    let found = services.find(|(key, service)| {
        let own = || {
            claims
                .into_iter()
                .flatten()
                .filter(|claim| claim.slot.service == **key)
        };
        let is_here = || match own().next() {
            // A run that has ended stays only for its result and its log.
            Some(_) => service.jobs.run.is_none() || own().any(|claim| !claim.phase.has_ended()),
            None => service.spec.files_node() == Some(me),
        };
        service.spec.mounts_part_of(path) && !moving(key) && is_here()
    });
    found.map(|(key, _)| key)
}

/// The node for a volume whose data is lost: this one, unless only another can run the volume's services.
pub fn new_home(engine: &Engine, volume: &VolumeId) -> NodeId {
    let me = engine.me().node;
    let fits = |node: &NodeId| {
        !engine.desired().is_of_other_site(*node, volume.namespace())
            && check_services(engine, volume, *node).is_ok()
    };
    let others = engine.reachable().map(|register| register.node);
    std::iter::once(me).chain(others).find(fits).unwrap_or(me)
}

/// Refuses to supersede an absent node's data on a node where its services cannot run. They would stay down even after
/// the absent node has returned.
pub fn check_new_home(engine: &Engine, volume: &VolumeId, node: NodeId) -> Result {
    if history::active(engine, volume).is_none() {
        return Ok(());
    }
    check_services(engine, volume, node)
        .map_err(|error| VolumeError::NoHome(volume.clone(), Box::new(error)))
}

fn check_services(engine: &Engine, volume: &VolumeId, node: NodeId) -> Result {
    let services = engine.desired().services.iter();
    let mut users = services.filter(|(key, service)| {
        service.jobs.run.is_none() && volume.is_used_by(key, &service.spec.volumes)
    });
    users.try_for_each(|(key, service)| check_placement(engine, key, service, node))
}

/// A node whose pools, labels and runtimes suit services that are not deployed yet, preferably this one.
pub fn home_for(engine: &Engine, services: &[(ServiceKey, ServiceSpec)]) -> Option<NodeId> {
    let suitable = engine.reachable().filter(|register| {
        let report = &register.report;
        let node = NodeView::conditions(register.node, report, NodeHealth::Alive, engine.desired());
        services.iter().all(|(key, spec)| {
            matches_constraints(spec, key, &node) && resolve_runtime(spec, &report.runtimes).is_ok()
        })
    });
    let nodes = suitable.map(|register| register.node);
    nodes.min_by_key(|node| *node != engine.me().node)
}

fn check_placement(engine: &Engine, key: &ServiceKey, service: &Service, to: NodeId) -> Result {
    if service.jobs.run.is_some() {
        // A run that waits for a node follows its volumes, and on a drained node it would wait for ever.
        let follows =
            engine.cluster().all_claims(key).is_empty() && service.spec.files_node().is_none();
        return match follows {
            true => Ok(()),
            false => Err(VolumeError::RunningJob(key.clone())),
        };
    }
    let name = node_name(engine, to);
    if engine.desired().is_of_other_site(to, key.namespace()) {
        return Err(VolumeError::OtherSite(key.namespace().to_owned(), name));
    }
    let nodes = engine.explain(key).map(|explained| explained.nodes);
    let found = nodes.into_iter().flatten().find(|node| node.node == to);
    let found = found.ok_or_else(|| VolumeError::NoReport(name.clone()))?;
    let Verdict::Refused(reasons) = found.verdict else {
        return Ok(());
    };
    match reasons.into_iter().find(|why| stands(why, &service.spec)) {
        Some(reason) => Err(VolumeError::Placement(key.clone(), name, Box::new(reason))),
        None => Ok(()),
    }
}

/// Whether a reason for refusing a node still applies when the data moves too.
fn stands(reason: &Reason, spec: &ServiceSpec) -> bool {
    let has_files = spec.files_node().is_some();
    match reason {
        Reason::DataElsewhere(_) | Reason::SharedData(_) => false,
        Reason::Affinity(_) | Reason::Skew { .. } => false,
        // The node that is named for the files changes with them.
        Reason::Constraint { constraint, .. } if has_files && constraint.names_nodes() => false,
        _ => !reason.is_transient(),
    }
}
