//! Decides when a stop or a removal is over, and what it leaves to nodes that are away.
//!
//! A node that is away gets the change when it returns, so no command waits for it.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::membership::MemberState;
use dunlin_state::desired::Service;
use dunlin_state::model::{Claim, NodeRegister, RunId, ServiceKey, Slot, VolumeKind};

use super::remove;
use crate::engine::Engine;
use crate::replicas::{done, unwanted};

/// A replica that its node stops when it returns.
#[derive(Debug, PartialEq, Eq)]
pub struct PendingStop {
    pub note: String,
    /// Whether the service must not count as stopped until then.
    pub is_doubtful: bool,
}

/// What is left of services that were stopped or removed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// A service that still has a process on a node that may answer.
    pub running: Option<ServiceKey>,
    pub away: Vec<PendingStop>,
}

pub fn remains(engine: &Engine, services: &[ServiceKey]) -> Remains {
    let known = &engine.desired().services;
    // Waiting for a service that was started again would not end.
    let services: BTreeSet<_> = services
        .iter()
        .filter(|key| known.get(*key).is_none_or(|service| !service.running))
        .collect();
    let owner = |key: &ServiceKey| {
        services
            .get(key)
            .or_else(|| services.get(&key.template()))
            .or_else(|| services.get(&RunId::of_service(key)?.0))
    };
    let mut states = BTreeMap::from_iter(engine.members().iter().map(|m| (m.id.node, m.state)));
    states.insert(engine.me().node, MemberState::Alive);
    let mut remains = Remains::default();
    for register in engine.observed() {
        let (may_answer, is_away) = match states.get(&register.node) {
            Some(MemberState::Alive | MemberState::Suspect) => (true, false),
            // Membership also reports a node as down that has only stalled for a moment.
            Some(MemberState::Down) => (engine.health(register.node).holds_claims(), true),
            None => (false, true),
            Some(MemberState::Left) => continue,
        };
        for claim in &register.report.claims {
            let Some(owner) = owner(&claim.slot.service).filter(|_| !claim.phase.has_ended())
            else {
                continue;
            };
            if may_answer && remains.running.is_none() {
                remains.running = Some((*owner).clone());
            }
            if is_away {
                remains.away.extend(pending_stop(engine, register, claim));
            }
        }
    }
    remains
}

/// The fate of a claim whose node is away; `None` if the replica has ended or is still wanted.
pub fn pending_stop(
    engine: &Engine,
    register: &NodeRegister,
    claim: &Claim,
) -> Option<PendingStop> {
    let (key, node) = (&claim.slot.service, &register.report.name);
    let service = engine.desired().services.get(key);
    let slot = claim.slot.slot;
    let is_wanted =
        |service| unwanted(slot, service, register.node).is_none() && done(slot, service).is_none();
    if claim.phase.has_ended() || service.is_some_and(is_wanted) {
        return None;
    }
    let name = match slot {
        Slot::Replica(_) => claim.slot.to_string(),
        Slot::Node(_) => key.to_string(),
    };
    let fate = service.map_or("stopped and removed", |_| "stopped");
    let mut parts = vec![format!(
        "{node} does not answer: {name} may still run there, and is {fate} when {node} is back"
    )];
    let held = register.report.volumes.iter();
    let held = held.filter(|held| held.used && !held.is_scratch());
    let volumes = held.map(|held| &held.volume).filter(|volume| {
        let is_named = volume.kind() != VolumeKind::PlainBind;
        // The specification of a removed service is no longer at hand.
        let is_its = || match service {
            Some(service) => volume.is_used_by(key, &service.spec.volumes),
            None => remove::users(engine, volume).is_empty(),
        };
        is_named && volume.namespace() == key.namespace() && is_its()
    });
    let volumes = Vec::from_iter(volumes.map(ToString::to_string));
    if !volumes.is_empty() {
        parts.push(format!("the data of {} stays there", volumes.join(", ")));
    }
    let doubt = doubt(engine, service);
    parts.extend(doubt.map(str::to_owned));
    Some(PendingStop {
        note: parts.join("; "),
        is_doubtful: doubt.is_some(),
    })
}

fn doubt(engine: &Engine, service: Option<&Service>) -> Option<&'static str> {
    if engine.is_cut_off() {
        return Some(
            "this node reaches fewer than half of the nodes, and the others do not have the change yet",
        );
    }
    let voters = &service.filter(|one| one.is_single())?.spec.policy.voters;
    let away = voters
        .iter()
        .filter(|voter| !engine.health(**voter).holds_claims());
    (away.count() > voters.len() / 2)
        .then_some("most of its voters are away too, so it keeps its votes")
}
