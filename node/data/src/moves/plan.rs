//! Determines the volumes and replicas that must move together, and whether the destination can run them.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_core::engine::Engine;
use dunlin_core::placement::{Reason, Verdict};
use dunlin_core::{Together, path_of_files};
use dunlin_state::model::{
    NodeId, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId, is_system_path,
};

use crate::standby::{destination, folders};

/// Plans the move of a local volume. Fails if the destination cannot run the replicas that use it.
pub(super) fn plan(engine: &Engine, volume: &VolumeId, to: NodeId) -> Result<Together, ErrorBody> {
    let name = destination(engine, to).name;
    if to == engine.me().node {
        let text = format!("the data of volume {volume} is on {name} already");
        return Err(ErrorBody::new(ErrorCode::Conflict, text));
    }
    let here = here(engine);
    if !here.contains(volume) {
        let text = format!("the data of volume {volume} is not here any more");
        return Err(ErrorBody::new(ErrorCode::Conflict, text).with_hint("try again"));
    }
    if let Some(key) = begins_empty(engine, volume) {
        let text = format!("replicas of {key} begin with an empty volume {volume} on every node");
        let hint = "`dunlin drain`, or constraints, bring them elsewhere without it";
        return Err(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint));
    }
    let plan = Together::find(engine.desired(), volume, &here);
    let services: BTreeSet<&ServiceKey> = plan.slots.iter().map(|slot| &slot.service).collect();
    for key in &services {
        check_files(engine, key, &plan)?;
        check(engine, key, to, &name)?;
    }
    for files in plan.volumes.iter().filter(|volume| volume.is_files()) {
        check_users(engine, files, &services)?;
    }
    Ok(plan)
}

fn refuse(text: String, hint: &str) -> Result<(), ErrorBody> {
    Err(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint.to_owned()))
}

/// Checks that a service with bind mounts may leave this node, and that the plan has all files that it writes to.
fn check_files(engine: &Engine, key: &ServiceKey, plan: &Together) -> Result<(), ErrorBody> {
    let Some(service) = engine.desired().services.get(key) else {
        return Ok(());
    };
    let spec = &service.spec;
    check_pin(engine, key, spec)?;
    if spec.files_node().is_none() {
        return Ok(());
    }
    if service.rollout.paused || service.rollout.canary.is_some() {
        let text = format!("the rollout of {key} is not complete");
        return refuse(text, "finish it or roll it back first");
    }
    let slot = SlotId {
        service: key.clone(),
        slot: Slot::Replica(0),
    };
    for mount in &spec.volumes {
        if mount
            .files(&slot)
            .is_some_and(|files| !plan.volumes.contains(&files))
        {
            let text = format!("{key} has not run with {} on this node yet", mount.source);
            return refuse(text, "start it once, and try again");
        }
    }
    Ok(())
}

/// Refuses a service that is tied to its files by a constraint that a move may not change.
fn check_pin(engine: &Engine, key: &ServiceKey, spec: &ServiceSpec) -> Result<(), ErrorBody> {
    let mut constraints = spec.placement.constraints.iter();
    let is_tied = constraints.any(|constraint| constraint.names_nodes());
    match spec.host_files().next() {
        Some(mount) if is_tied && spec.files_node() != Some(engine.me().node) => {
            let text = format!("{key} uses {}, and its file names its node", mount.source);
            refuse(
                text,
                "remove that constraint, deploy the file, and try again",
            )
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that no service that stays here uses these files.
fn check_users(
    engine: &Engine,
    files: &VolumeId,
    moving: &BTreeSet<&ServiceKey>,
) -> Result<(), ErrorBody> {
    let Some((path, spec)) = path_of_files(engine.desired(), files) else {
        return refuse(
            format!("no service mounts {files} any more"),
            "deploy it again",
        );
    };
    if let Some(Ok(key)) = files
        .replica()
        .map(|(name, _)| ServiceKey::new(files.namespace(), name))
    {
        check_pin(engine, &key, spec)?;
    }
    if is_system_path(Path::new(path)) {
        let hint =
            "name a volume in its place in the Compose file: the next deploy copies the files";
        return refuse(
            format!("{path} belongs to the system, and is never moved"),
            hint,
        );
    }
    match folders::other_user(engine, path, |key| moving.contains(key)) {
        Some(other) => {
            let text = format!("{other} also uses {path}, and cannot move with it");
            refuse(text, "remove that mount or that service first")
        }
        None => Ok(()),
    }
}

/// Finds a service that may start with the volume empty, so that each of its nodes has its own data.
fn begins_empty<'a>(engine: &'a Engine, volume: &VolumeId) -> Option<&'a ServiceKey> {
    let mut services = engine.desired().services.iter();
    let found = services.find(|(key, service)| {
        let mut mounts = service
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.allow_empty);
        mounts.any(|mount| volume.is_used_by(key, std::slice::from_ref(mount)))
    });
    found.map(|(key, _)| key)
}

/// The volumes and the files of bind mounts that are active on this node.
pub(super) fn here(engine: &Engine) -> BTreeSet<VolumeId> {
    let me = engine.me().node;
    let copies = engine.data().into_iter();
    let own = copies.filter(|copy| copy.node == me && copy.counts);
    own.map(|copy| copy.held.volume).collect()
}

fn check(engine: &Engine, key: &ServiceKey, to: NodeId, name: &str) -> Result<(), ErrorBody> {
    let Some(service) = engine.desired().services.get(key) else {
        return Ok(());
    };
    if service.jobs.run.is_some() && service.running {
        let text = format!("{key} is a run of a job that uses the data");
        return refuse(text, "wait until it has ended");
    }
    if !service.running {
        return Ok(());
    }
    let nodes = engine.explain(key).map(|explained| explained.nodes);
    let found = nodes.into_iter().flatten().find(|node| node.node == to);
    let Some(found) = found else {
        return refuse(
            format!("{name} has not reported yet"),
            "`dunlin nodes` lists the nodes",
        );
    };
    let Verdict::Refused(reasons) = found.verdict else {
        return Ok(());
    };
    // The node that is named for the files changes with them.
    let is_pin = |reason: &Reason| {
        service.spec.files_node().is_some()
            && matches!(reason, Reason::Constraint { constraint, .. } if constraint.names_nodes())
    };
    match reasons
        .iter()
        .find(|reason| stands(reason) && !is_pin(reason))
    {
        Some(reason) => {
            let text = format!("{key} cannot run on {name}: {reason}");
            refuse(text, &reason.fix())
        }
        None => Ok(()),
    }
}

/// Whether a reason for refusing a node still applies when the data moves too.
fn stands(reason: &Reason) -> bool {
    !reason.is_transient()
        && !matches!(
            reason,
            Reason::DataElsewhere(_)
                | Reason::SharedData(_)
                | Reason::Affinity(_)
                | Reason::Skew { .. }
        )
}
