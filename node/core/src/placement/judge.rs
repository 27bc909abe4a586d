//! Judges whether a node may take a replica.

use dunlin_state::model::{
    Availability, Constraint, Resources, RuntimeKind, ServiceKey, ServiceSpec,
};
use serde::{Deserialize, Serialize};

use super::score::score;
use super::{NodeView, Reason, devices, facts};
use crate::cluster::liveness::NodeHealth;

/// Whether a node may take a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// It may; the higher the score, the better.
    Fit {
        /// Comparable between nodes for one service only.
        score: i64,
    },
    Refused(Vec<Reason>),
}

pub fn judge(spec: &ServiceSpec, service: &ServiceKey, node: &NodeView) -> Verdict {
    let mut reasons = Vec::new();
    refuse_by_state(node, &mut reasons);
    refuse_by_constraints(spec, service, node, &mut reasons);
    refuse_by_devices(spec, node, &mut reasons);
    refuse_by_runtime(spec, node, &mut reasons);
    refuse_by_company(spec, service, node, &mut reasons);
    refuse_by_resources(spec, node, &mut reasons);
    if reasons.is_empty() {
        let score = score(spec, service, node);
        Verdict::Fit { score }
    } else {
        Verdict::Refused(reasons)
    }
}

/// Scores of the first, second, … further replica, at most `slots` of them, for as long as they
/// fit; or why not even one does.
pub fn marginal_scores(
    spec: &ServiceSpec,
    service: &ServiceKey,
    node: &NodeView,
    slots: u32,
) -> Result<Vec<i64>, Vec<Reason>> {
    let mut scores = Vec::new();
    let mut filled = node.clone();
    for _ in 0..slots {
        match judge(spec, service, &filled) {
            Verdict::Fit { score } => scores.push(score),
            Verdict::Refused(reasons) if scores.is_empty() => return Err(reasons),
            Verdict::Refused(_) => break,
        }
        filled.add_replica(service, spec);
    }
    Ok(scores)
}

/// The runtime that would start the service on a node that offers `runtimes`. A service with an image runs only in a
/// container, unless its specification says `process`: on the host its command would do something else.
pub fn resolve_runtime(spec: &ServiceSpec, runtimes: &[String]) -> Result<RuntimeKind, Reason> {
    let offers = |name: &str| runtimes.iter().any(|r| r == name);
    match spec.runtime {
        RuntimeKind::Auto if spec.image.is_empty() => resolve_process(spec, offers("process")),
        RuntimeKind::Process => resolve_process(spec, offers("process")),
        RuntimeKind::Auto | RuntimeKind::Docker if offers("docker") => Ok(RuntimeKind::Docker),
        RuntimeKind::Auto | RuntimeKind::Docker => Err(Reason::Runtime("docker".to_owned())),
    }
}

fn resolve_process(spec: &ServiceSpec, offered: bool) -> Result<RuntimeKind, Reason> {
    if spec.command.is_empty() && spec.entrypoint.is_empty() {
        Err(Reason::NoCommand)
    } else if offered {
        Ok(RuntimeKind::Process)
    } else {
        Err(Reason::Runtime("process".to_owned()))
    }
}

fn refuse_by_state(node: &NodeView, reasons: &mut Vec<Reason>) {
    match node.health {
        NodeHealth::Alive => {}
        NodeHealth::Suspect => reasons.push(Reason::Suspect),
        NodeHealth::Gone | NodeHealth::Left => reasons.push(Reason::Gone),
    }
    match (node.maintenance, node.availability) {
        (Some(until), _) => reasons.push(Reason::Maintenance { until }),
        (None, Availability::Active) => {}
        (None, Availability::Cordoned | Availability::Drained) => {
            reasons.push(Reason::Unavailable(node.availability));
        }
    }
    if !node.disk_ok {
        reasons.push(Reason::DiskFailing);
    }
}

fn refuse_by_constraints(
    spec: &ServiceSpec,
    service: &ServiceKey,
    node: &NodeView,
    reasons: &mut Vec<Reason>,
) {
    if !node.trust.may_run(node.id, service.namespace()) {
        reasons.push(Reason::Pool);
    }
    if node.is_leaf && !spec.suits_leaves() {
        reasons.push(Reason::Leaf);
    }
    for constraint in unmet(spec, service, node) {
        reasons.push(Reason::Constraint {
            constraint: constraint.clone(),
            actual: facts::value(constraint.key(), node),
        });
    }
}

/// Adds the host devices that the container needs and the node lacks, without duplicating the file's own constraints.
fn refuse_by_devices(spec: &ServiceSpec, node: &NodeView, reasons: &mut Vec<Reason>) {
    for reason in devices::lacks(spec, node) {
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
}

pub fn matches_constraints(spec: &ServiceSpec, service: &ServiceKey, node: &NodeView) -> bool {
    node.trust.may_run(node.id, service.namespace())
        && (!node.is_leaf || spec.suits_leaves())
        && unmet(spec, service, node).next().is_none()
}

pub fn meets(constraint: &Constraint, node: &NodeView) -> bool {
    constraint.holds(facts::value(constraint.key(), node).as_deref())
}

/// The constraints that the node fails. A hostname constraint is waived on the node that has the service's files, since
/// the host may have been renamed after the deploy.
fn unmet<'a>(
    spec: &'a ServiceSpec,
    service: &'a ServiceKey,
    node: &'a NodeView,
) -> impl Iterator<Item = &'a Constraint> {
    spec.placement.needs().filter(move |constraint| {
        let by_name =
            constraint.names_nodes() && constraint.key().eq_ignore_ascii_case("node.hostname");
        !(meets(constraint, node) || by_name && node.files.contains(service))
    })
}

fn refuse_by_runtime(spec: &ServiceSpec, node: &NodeView, reasons: &mut Vec<Reason>) {
    if let Err(reason) = resolve_runtime(spec, &node.runtimes) {
        reasons.push(reason);
    }
}

fn refuse_by_company(
    spec: &ServiceSpec,
    service: &ServiceKey,
    node: &NodeView,
    reasons: &mut Vec<Reason>,
) {
    if let Some(max) = spec.placement.max_per_node
        && node.services.get(service).copied().unwrap_or(0) >= max
    {
        reasons.push(Reason::MaxPerNode(max));
    }
    let mut unwanted: Vec<&ServiceKey> = spec
        .placement
        .anti_affinity
        .iter()
        .filter(|other| node.services.contains_key(*other))
        .collect();
    unwanted.extend(node.repelled.get(service));
    unwanted.sort();
    unwanted.dedup();
    let unwanted = unwanted.into_iter().cloned();
    reasons.extend(unwanted.map(Reason::AntiAffinity));
    let missed = spec.placement.affinity.iter();
    let missed = missed
        .filter(|other| {
            node.services.get(*other).is_none_or(|count| {
                is_paired(spec, other) && node.services.get(service).is_some_and(|own| own >= count)
            })
        })
        .cloned();
    reasons.extend(missed.map(Reason::Affinity));
}

/// Whether each replica needs a replica of the other service for itself.
fn is_paired(spec: &ServiceSpec, other: &ServiceKey) -> bool {
    spec.policy.pairs
        && spec
            .container
            .iter()
            .flat_map(|options| options.joined())
            .any(|name| name == other.name())
}

fn refuse_by_resources(spec: &ServiceSpec, node: &NodeView, reasons: &mut Vec<Reason>) {
    let before = reasons.len();
    let need = spec.reservation;
    let unclaimed = node.capacity.minus(node.committed);
    let free = node.free();
    if need.cpu_millis > unclaimed.cpu_millis {
        reasons.push(Reason::Cpu {
            need: need.cpu_millis,
            free: unclaimed.cpu_millis,
            total: node.capacity.cpu_millis,
        });
    }
    if need.memory > unclaimed.memory {
        reasons.push(Reason::Memory {
            need: need.memory,
            free: unclaimed.memory,
            total: node.capacity.memory,
        });
    }
    if need.disk > unclaimed.disk {
        reasons.push(Reason::Disk {
            need: need.disk,
            free: unclaimed.disk,
            total: node.capacity.disk,
        });
    }
    for port in spec.host_ports() {
        if node.host_ports.contains(&port) {
            reasons.push(Reason::HostPort(port));
        }
    }
    if reasons.len() == before && !need.fits_in(free) {
        reasons.push(Reason::Busy);
    }
}

/// Whether a replica reserves any resource, port or GPU. If not, an offer needs no reservation and no release.
pub(crate) fn reserves_anything(spec: &ServiceSpec) -> bool {
    spec.reservation != Resources::ZERO
        || spec.host_ports().next().is_some()
        || devices::reserved_gpus(spec) > 0
}
