//! Determines the volumes and replicas that must move together, and whether the destination can run them.

use std::collections::BTreeSet;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_core::Together;
use dunlin_core::engine::Engine;
use dunlin_core::placement::{Reason, Verdict};
use dunlin_state::model::{NodeId, ServiceKey, VolumeId};

use crate::streams::standby::destination;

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
    for key in services {
        check(engine, key, to, &name)?;
    }
    Ok(plan)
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

/// The volumes that are active on this node.
pub(super) fn here(engine: &Engine) -> BTreeSet<VolumeId> {
    let me = engine.me().node;
    let copies = engine.volumes().into_iter();
    let own = copies.filter(|copy| copy.node == me && copy.counts);
    own.map(|copy| copy.held.volume).collect()
}

fn check(engine: &Engine, key: &ServiceKey, to: NodeId, name: &str) -> Result<(), ErrorBody> {
    let Some(service) = engine.desired().services.get(key) else {
        return Ok(());
    };
    let refuse = |text: String, hint: &str| {
        Err(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint.to_owned()))
    };
    if service.jobs.run.is_some() && service.running {
        let text = format!("{key} is a run of a job that uses the data");
        return refuse(text, "wait until it has ended");
    }
    let mut constraints = service.spec.placement.constraints.iter();
    let is_tied = constraints.any(|constraint| constraint.names_nodes());
    let mut binds = service.spec.volumes.iter().filter(|mount| mount.is_bind());
    if let Some(bind) = binds.find(|_| is_tied) {
        let text = format!("{key} also uses files of this host, in {}", bind.source);
        let hint = "name a volume in the place of that folder in the Compose file: a deploy copies the files, and \
                    volumes can be moved";
        return refuse(text, hint);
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
    match reasons.iter().find(|reason| stands(reason)) {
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
