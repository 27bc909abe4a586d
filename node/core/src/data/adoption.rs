//! Decides which volumes of container engines a deploy takes over. Swarm leaves a stack's data wherever its tasks ran.

mod slots;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use dunlin_state::desired::Command;
use dunlin_state::model::{
    Cause, DockerRecord, Lineage, Mode, MountKind, NodeId, Risk, RiskKind, ServiceKey, ServiceSpec,
    Slot, SlotId, VolumeId, VolumeScope,
};
pub use dunlin_workloads::volumes::{EngineVolume, EngineVolumes};

use super::{history, node_name};
use crate::engine::Engine;
use crate::liveness::NodeHealth;
use crate::placement::{NodeView, matches_constraints};

/// `None` for a node that did not answer.
pub type Answers = BTreeMap<NodeId, Option<EngineVolumes>>;

/// A volume that a service begins to mount, and whose data may be in an engine.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub volume: VolumeId,
    pub service: ServiceKey,
    pub spec: ServiceSpec,
    /// The slots that begin to mount it.
    slots: Range<u32>,
}

impl Wanted {
    /// The names to ask the engines for.
    pub fn names(&self) -> Vec<String> {
        match self.volume.replica() {
            None => vec![self.volume.name().to_owned()],
            Some(_) => slots::namesakes(self).map(|(_, name)| name).collect(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Adoption {
    pub volume: VolumeId,
    pub node: NodeId,
    pub node_name: String,
    /// The time of its [last write](EngineVolume::written).
    pub written: u64,
}

impl fmt::Display for Adoption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "volume {} takes over Docker's existing volume {} on {}",
            self.volume,
            self.volume.name(),
            self.node_name
        )
    }
}

/// Whether this node's copy is in its engine, and no move, import or restore has replaced it.
pub fn is_adopted(engine: &Engine, volume: &VolumeId, node: NodeId) -> bool {
    let held = engine
        .cluster()
        .atlas()
        .held_by(volume, node)
        .filter(|held| held.given.is_none());
    let lines = [
        held.and_then(|held| held.lineage.clone()),
        history::active(engine, volume),
    ];
    lines
        .iter()
        .all(|line| line.as_ref().is_some_and(|line| line.cause == Cause::Adopt))
}

/// The volumes that this node has taken over.
pub fn adopted(engine: &Engine) -> Vec<VolumeId> {
    let own = engine.report().volumes.into_iter();
    own.filter(|held| {
        held.lineage
            .as_ref()
            .is_some_and(|line| line.cause == Cause::Adopt)
    })
    .map(|held| held.volume)
    .collect()
}

/// The nodes that have an engine.
pub fn nodes(engine: &Engine) -> Vec<NodeId> {
    let revoked = &engine.desired().trust.revoked;
    let able = engine
        .observed()
        .filter(|one| one.report.facts.engine.is_some());
    able.map(|one| one.node)
        .filter(|node| {
            engine.health(*node) != NodeHealth::Left
                && !revoked.contains_key(&dunlin_trust::PublicKey(*node.as_bytes()))
        })
        .collect()
}

/// The autoscaler adds replicas without looking for Docker's volumes, so a deploy checks all slots up to its maximum.
fn most_slots(spec: &ServiceSpec, replicas: u32) -> u32 {
    spec.autoscale.as_ref().map_or(replicas, |scale| scale.max)
}

pub fn wanted(engine: &Engine, commands: &[Command]) -> Vec<Wanted> {
    let mut all = Vec::new();
    for command in commands {
        let services = &engine.desired().services;
        let (service, spec, replicas): (_, &ServiceSpec, _) = match command {
            Command::Deploy {
                service,
                spec,
                replicas,
            } => (service, spec, *replicas),
            Command::Scale { service, replicas } => match services.get(service) {
                Some(known) => (service, &known.spec, Some(*replicas)),
                None => continue,
            },
            _ => continue,
        };
        let is_in_project = spec
            .policy
            .project
            .as_ref()
            .is_some_and(|name| !name.is_empty());
        if spec.image.is_empty()
            || spec.is_of_kubernetes()
            || (!is_in_project && spec.policy.docker.is_none())
        {
            continue;
        }
        let (known, slot) = (
            services.get(service),
            SlotId {
                service: service.clone(),
                slot: Slot::Replica(0),
            },
        );
        let plain = spec
            .volumes
            .iter()
            .filter(|mount| {
                mount.scope == VolumeScope::Node || mount.kind() != MountKind::Anonymous
            })
            .filter(|mount| spec.driver_of(mount).is_none());
        for volume in plain.filter_map(|mount| mount.volume(&slot)) {
            let mounting = known.filter(|known| volume.is_used_by(service, &known.spec.volumes));
            let count = replicas.or(known.map(|known| known.replicas)).unwrap_or(1);
            let most = most_slots(spec, count);
            let slots = mounting.map_or(0..most.max(1), |known| {
                most_slots(&known.spec, known.replicas)..most
            });
            let is_wanted = match volume.replica() {
                Some(_) => !slots.is_empty(),
                None => {
                    mounting.is_none()
                        && (spec.is_of_swarm()
                            || history::active(engine, &volume)
                                .is_none_or(|line| line.cause == Cause::Adopt))
                }
            };
            if is_wanted {
                all.push(Wanted {
                    volume,
                    service: service.clone(),
                    spec: spec.clone(),
                    slots,
                });
            }
        }
    }
    all
}

/// Whether the service's constraints allow this node.
pub fn may_run(engine: &Engine, (key, spec): (&ServiceKey, &ServiceSpec), node: NodeId) -> bool {
    engine.register(node).is_some_and(|register| {
        matches_constraints(
            spec,
            key,
            &NodeView::of_report(
                node,
                &register.report,
                engine.health(node),
                engine.desired(),
            ),
        )
    })
}

/// The engines' volumes that the service's file means.
fn namesakes<'a>(
    Wanted {
        volume,
        service,
        spec,
        ..
    }: &Wanted,
    answers: &'a Answers,
    is_confined: bool,
) -> BTreeMap<NodeId, &'a EngineVolume> {
    // A volume that was restored by hand has no label.
    let by_name = spec
        .policy
        .project
        .as_ref()
        .filter(|stack| spec.is_of_swarm() && volume.name().starts_with(&format!("{stack}_")));
    let is_meant = |stack: Option<&String>| match is_confined {
        true => stack
            .or(by_name)
            .is_some_and(|stack| ServiceKey::namespace_of(stack) == service.namespace()),
        false => {
            spec.policy.docker.is_some()
                || (stack.is_some() && stack == spec.policy.project.as_ref())
        }
    };
    answers
        .iter()
        .filter_map(|(node, answer)| Some((*node, answer.as_ref()?.volumes.get(volume.name())?)))
        .filter(|(_, found)| is_meant(found.stack.as_ref()))
        .collect()
}

/// Swarm may still use the engine's volume, or may have used it since the cluster has had its own data.
fn in_use(name: &str, node: &str, found: &EngineVolume, active: Option<&Lineage>) -> Option<Risk> {
    if let Some(own) = active.filter(|line| line.cause != Cause::Adopt) {
        let message = format!(
            "Docker's volume {name} on {node} has writes that the cluster's volume of that name lacks"
        );
        let fix = "remove the outdated one, with `dunlin volume rm` or with `docker volume rm` against that engine";
        return found
            .is_newer_than(own)
            .then(|| Risk::new(RiskKind::OtherData, name, message, fix));
    }
    let message = format!(
        "the container {} on {node} still writes to the volume {name}",
        found.writer.as_ref()?
    );
    Some(Risk::new(
        RiskKind::SharedData,
        name,
        message,
        "remove the stack from Swarm, and wait until its containers have ended",
    ))
}

/// The copies to take over, with the risks of that.
pub struct VolumeChoice {
    pub adoptions: Vec<Adoption>,
    pub risks: Vec<Risk>,
    pub note: Option<String>,
}

impl VolumeChoice {
    fn without_copies(risks: impl IntoIterator<Item = Risk>) -> Self {
        Self {
            adoptions: Vec::new(),
            risks: risks.into_iter().collect(),
            note: None,
        }
    }
}

/// The error says why the service cannot be deployed.
pub fn choose(
    engine: &Engine,
    wanted: &Wanted,
    answers: &Answers,
    is_confined: bool,
) -> Result<VolumeChoice, String> {
    match wanted.volume.replica() {
        Some(_) => Ok(VolumeChoice::without_copies(slots::risk(
            engine,
            wanted,
            answers,
            is_confined,
        ))),
        None => choose_shared(engine, wanted, answers, is_confined),
    }
}

fn choose_shared(
    engine: &Engine,
    wanted: &Wanted,
    answers: &Answers,
    is_confined: bool,
) -> Result<VolumeChoice, String> {
    let Wanted {
        volume,
        service,
        spec,
        ..
    } = wanted;
    let (name, is_global) = (volume.name(), spec.mode == Mode::Global);
    let all = namesakes(wanted, answers, is_confined);
    let active = history::active(engine, volume);
    let mut risks =
        Vec::from_iter(all.iter().flat_map(|(node, found)| {
            in_use(name, &node_name(engine, *node), found, active.as_ref())
        }));
    let exists = active.is_some();
    if active.is_some_and(|line| line.cause != Cause::Adopt || !is_global || is_confined) {
        return Ok(VolumeChoice::without_copies(risks));
    }
    let mut holders = all.clone();
    holders.retain(|node, _| may_run(engine, (service, spec), *node));
    let names = |nodes: &BTreeMap<NodeId, _>| {
        Vec::from_iter(nodes.keys().map(|node| node_name(engine, *node))).join(", ")
    };
    let obstacle = match holders.len() {
        _ if all.is_empty() => None,
        _ if is_confined => Some("an admin must deploy the stack once, which takes its data over"),
        0 => Some(
            "the service's constraints exclude that node, so change them or give the node its labels",
        ),
        2.. if !is_global => Some("name the node with the right data in a constraint"),
        _ if holders.values().any(|found| !found.is_folder) => Some(
            "this daemon cannot read its folder, so deploy with `docker stack deploy`, or import the data",
        ),
        _ => None,
    };
    if let Some(obstacle) = obstacle {
        return Err(format!(
            "Docker has a volume {name} on {}{}; {obstacle}",
            if all.len() > 1 { "each of " } else { "" },
            names(&all)
        ));
    }
    let atlas = engine.cluster().atlas();
    holders.retain(|node, _| atlas.held_by(volume, *node).is_none_or(|held| !held.used));
    risks.extend(holders.iter().filter(|(_, found)| found.was_adopted).map(|(node, _)| {
        let message = format!("{service} gets Docker's volume {name} on {}, which the cluster has used before and may be outdated", node_name(engine, *node));
        Risk::new(RiskKind::OtherData, name, message, format!("run `docker volume rm {name}` against that engine to start empty"))
    }));
    risks.extend(withheld(wanted, answers).filter(|_| is_confined));
    let silent = unanswered(engine, wanted, answers).filter(|_| !exists);
    let mut note = None;
    if !all.is_empty() || is_from_swarm(spec, answers) {
        risks.extend(silent);
    } else if spec.is_of_swarm() {
        note = silent.map(|risk| risk.message);
    }
    let adoptions = holders.into_iter().map(|(node, found)| Adoption {
        written: found.written,
        volume: volume.clone(),
        node,
        node_name: node_name(engine, node),
    });
    Ok(VolumeChoice {
        adoptions: adoptions.collect(),
        risks,
        note,
    })
}

/// Devices are often away, so a silent node stops only a stack, or any deploy during a move from Swarm.
fn is_from_swarm(spec: &ServiceSpec, answers: &Answers) -> bool {
    spec.mentions(DockerRecord::STACK_IMAGE)
        || answers.values().flatten().any(|answer| answer.is_in_swarm)
}

/// An external volume belongs to no namespace, so only an admin can give it to one.
fn withheld(
    Wanted {
        volume,
        service,
        spec,
        ..
    }: &Wanted,
    answers: &Answers,
) -> Option<Risk> {
    let name = volume.name();
    let mut found = answers
        .values()
        .flatten()
        .filter_map(|answer| answer.volumes.get(name));
    (spec.mentions(DockerRecord::STACK_IMAGE) && found.any(|one| one.stack.is_none())).then(|| {
        let message = format!("{service} gets an empty volume, since only an admin's deploy takes over Docker's volume {name}");
        Risk::new(RiskKind::OtherData, name, message, "have an admin deploy the stack once")
    })
}

/// A node that may have the volume, and has not answered.
fn unanswered(engine: &Engine, wanted: &Wanted, answers: &Answers) -> Option<Risk> {
    let service = (&wanted.service, &wanted.spec);
    let (node, _) = answers
        .iter()
        .find(|(node, answer)| answer.is_none() && may_run(engine, service, **node))?;
    let node = node_name(engine, *node);
    let name = wanted.volume.name();
    Some(Risk::new(
        RiskKind::OtherData,
        name,
        format!(
            "{node} does not answer; if Docker has a volume {name} there, the service does not use it"
        ),
        format!("wait for {node}, or exclude it by a constraint"),
    ))
}
