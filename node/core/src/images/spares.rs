//! Chooses a second node to keep a spare copy of a service's image while only one node runs the service.
//!
//! If that host is lost while the registry is down or rejects the credentials, the service can still start elsewhere.
//! Every node derives the spare's location from shared state, so no messages are needed.

use dunlin_state::desired::Service;
use dunlin_state::model::{ConstraintOp, ProjectKey, Slot};
use dunlin_state::model::{ImageRef, NodeId, NodeRegister, Phase, RuntimeKind, ServiceKey, SlotId};

use super::rendezvous;
use crate::engine::Engine;

/// Constraints that pin a service to a host. Such a service needs no spare.
const HOSTS: [&str; 2] = ["node.id", "node.hostname"];

/// The images of which this node should have a copy, each with the slot that needs it elsewhere.
/// With `urgent`, only built images and those of projects with standby copies here.
pub fn wanted(engine: &Engine, urgent: bool) -> Vec<(String, SlotId)> {
    let me = engine.me().node;
    let services = engine.desired().services.iter();
    let contained = services.filter(|(_, service)| {
        let spec = &service.spec;
        let constraints = &spec.placement.constraints;
        // An image without a digest needs the registry to resolve its tag, so a spare would not help.
        spec.runtime != RuntimeKind::Process
            && ImageRef::new(&spec.image).digest.is_some()
            && !constraints
                .iter()
                .any(|one| HOSTS.contains(&one.key()) && one.op() == ConstraintOp::Equal)
    });
    let is_near = |service: &Service| engine.desired().fleet.is_tied_to(&service.spec, me);
    let wanted = contained
        .filter(|(key, service)| !(key.is_instance() || engine.is_leaf()) || is_near(service))
        .filter_map(|(key, service)| {
            let stands_by = stands_by(engine, me, key);
            if urgent && !stands_by && ImageRef::new(&service.spec.image).local_id().is_none() {
                return None;
            }
            let slot = match stands_by {
                true => SlotId {
                    service: key.clone(),
                    slot: Slot::Replica(0),
                },
                false => holder(engine, key)?.1,
            };
            let pinned = service
                .spec
                .containers()
                .filter(|spec| ImageRef::new(&spec.image).digest.is_some());
            (stands_by || spare(engine, key) == Some(me))
                .then(|| pinned.map(move |spec| (spec.image.clone(), slot.clone())))
        });
    wanted.flatten().collect()
}

/// Whether a node has a standby copy of the service's data or its project's, and so may have to run the service.
pub fn stands_by(engine: &Engine, node: NodeId, key: &ServiceKey) -> bool {
    let services = &engine.desired().services;
    let Some((register, service)) = engine.register(node).zip(services.get(key)) else {
        return false;
    };
    // Any node of a site may have to take over while the site is offline.
    if key.is_instance()
        && register.report.facts.engine.is_some()
        && engine
            .desired()
            .instances_on(node)
            .any(|(own, _)| own == key)
    {
        return true;
    }
    let project = ProjectKey::of(key, service.spec.policy.project.as_deref());
    let mut copies = register
        .report
        .copies
        .iter()
        .filter(|copy| copy.volume.namespace() == key.namespace());
    register.report.facts.engine.is_some()
        && copies.any(|copy| {
            let mut near = services.iter().filter(|(other, known)| {
                *other == key
                    || project
                        .as_ref()
                        .is_some_and(|project| project.has(other, &known.spec))
            });
            near.any(|(other, known)| copy.volume.is_used_by(other, &known.spec.volumes))
        })
}

/// The only node that runs a service, and one of its slots.
fn holder(engine: &Engine, service: &ServiceKey) -> Option<(NodeId, SlotId)> {
    let holders = engine.observed().filter_map(|register| {
        let mut claims = register.report.claims.iter();
        let claim = claims.find(|one| one.slot.service == *service && one.phase == Phase::Running);
        Some((register.node, claim?.slot.clone()))
    });
    let mut holders = holders.take(2);
    holders.next().filter(|_| holders.next().is_none())
}

/// The node that keeps a spare of a service's image, if exactly one node runs the service.
pub fn spare(engine: &Engine, service: &ServiceKey) -> Option<NodeId> {
    let (holder, _) = holder(engine, service)?;
    let platform = |register: &NodeRegister| {
        let facts = &register.report.facts;
        (facts.os.clone(), facts.arch.clone())
    };
    let needed = platform(engine.register(holder)?);
    let others = engine.live_peers().filter(|register| {
        let facts = &register.report.facts;
        register.node != holder
            && engine
                .desired()
                .trust
                .may_run(register.node, service.namespace())
            && facts.engine.is_some()
            && platform(register) == needed
    });
    rendezvous(&service.to_string(), others.map(|other| other.node))
}
