//! Finds why a service is not ready: slots without a node, and replicas that are not ready.

use std::collections::BTreeMap;

use dunlin_state::model::Phase;

use super::{NodeExplanation, SlotExplanation};
use crate::cluster::liveness::NodeHealth;
use crate::placement::devices::nowhere;
use crate::placement::{Reason, Verdict};

/// Maximum node names in one sentence; beyond that only the count is given.
const MAX_NAMES: usize = 8;

/// Describes the service's problem in one sentence, without replica counts.
pub(super) fn cause(
    slots: &[SlotExplanation],
    nodes: &[NodeExplanation],
    preempted: Option<String>,
) -> Option<String> {
    let mut parts = Vec::new();
    let vacant = slots.iter().filter(|s| s.node.is_none()).count();
    let fits = |n: &NodeExplanation| matches!(n.verdict, Verdict::Fit { .. });
    if vacant > 0
        && let Some(preempted) = preempted
    {
        let text = counted(vacant, "replica has", "replicas have");
        parts.push(format!("{text} no node: {preempted}"));
    } else if vacant > 0 && nodes.iter().any(fits) {
        let text = counted(vacant, "replica is", "replicas are");
        parts.push(format!("{text} waiting for a node"));
    } else if vacant > 0 {
        let text = counted(vacant, "replica", "replicas");
        let mut text = format!("{text} cannot be placed on any node");
        if let Some((reason, names)) = main_reason(nodes) {
            let count = names.len();
            let nowhere = nowhere(reason).filter(|_| count == nodes.len());
            text.push_str(&match nowhere {
                Some(nowhere) => format!(": {nowhere}"),
                None if count == nodes.len() => format!(": {reason}"),
                None if count == 1 => format!(": {reason} (the reason on {})", names[0]),
                None => format!(
                    ": {reason} (the reason on {count} of {} nodes)",
                    nodes.len()
                ),
            });
        }
        parts.push(text);
    }
    let not_ready = slots
        .iter()
        .filter(|s| s.node.is_some() && !s.ready && s.phase != Some(Phase::Completed));
    if let Some(slot) = not_ready.clone().next() {
        let name = slot.node_name.as_deref().unwrap_or("a node");
        let message = slot.message.as_deref().unwrap_or("is not ready yet");
        let mut text = format!("slot {} on {name}: {message}", slot.slot);
        let others = not_ready.count() - 1;
        if others > 0 {
            text.push_str(&format!(" (and {others} more)"));
        }
        parts.push(text);
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// A slot is vacant although a node would take it.
pub(super) fn unaccepted(
    scheduler: &str,
    slots: &[SlotExplanation],
    nodes: &[NodeExplanation],
) -> Option<String> {
    (slots.iter().any(|slot| slot.node.is_none())
        && nodes
            .iter()
            .any(|node| matches!(node.verdict, Verdict::Fit { .. })))
    .then(|| format!("its scheduler {scheduler} has accepted no offer yet"))
}

/// Why a slot stays vacant until a user changes something: every eligible node has tried to start the service and
/// reported a permanent failure.
pub(super) fn unstartable(slots: &[SlotExplanation], nodes: &[NodeExplanation]) -> Option<String> {
    slots.iter().find(|slot| slot.node.is_none())?;
    let mut failed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|n| n.health == NodeHealth::Alive) {
        let Verdict::Refused(reasons) = &node.verdict else {
            return None;
        };
        let failure = reasons.iter().find_map(failure);
        match failure {
            Some(failure) => failed.entry(failure).or_default().push(&node.name),
            None if reasons.iter().any(keeps_out) => {}
            None => return None,
        }
    }
    let places = failed.iter().map(|(reason, nodes)| match nodes.len() {
        count if count > MAX_NAMES => format!("on {count} nodes: {reason}"),
        _ => format!("on {}: {reason}", nodes.join(", ")),
    });
    let places: Vec<String> = places.collect();
    (!places.is_empty()).then(|| {
        let places = places.join("; ");
        format!("it cannot be started {places} (tried again every minute)")
    })
}

fn failure(reason: &Reason) -> Option<&str> {
    if let Reason::FailedHere { reason, .. } = reason {
        return Some(reason);
    }
    None
}

/// Whether a refusal persists until something is changed.
fn keeps_out(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::Constraint { .. }
            | Reason::Runtime(_)
            | Reason::Pool
            | Reason::Leaf
            | Reason::NoCommand
            | Reason::Unavailable(_)
            | Reason::Maintenance { .. }
            | Reason::DataElsewhere(_)
    )
}

fn counted(count: usize, one: &str, many: &str) -> String {
    match count {
        1 => format!("1 {one}"),
        _ => format!("{count} {many}"),
    }
}

/// The most informative reason, and how many nodes give it. In order: data on another node, a failed start, any other
/// missing requirement, and nodes that accept no replicas at all. Ties go to the most common reason.
fn main_reason(nodes: &[NodeExplanation]) -> Option<(&Reason, Vec<&str>)> {
    let mut found: BTreeMap<String, (&Reason, Vec<&str>)> = BTreeMap::new();
    for node in nodes {
        let Verdict::Refused(reasons) = &node.verdict else {
            continue;
        };
        // What else a node lacks does not matter if the service names another one.
        let is_other = reasons.iter().any(|r| weight(r) == 1);
        let relevant = reasons.iter().filter(|r| !is_other || weight(r) != 2);
        if let Some(first) = relevant.max_by_key(|r| weight(r)) {
            let (_, names) = found
                .entry(first.to_string())
                .or_insert((first, Vec::new()));
            names.push(&node.name);
        }
    }
    // Any reason of the named node says more than that the other nodes have other names.
    found
        .into_values()
        .max_by_key(|(reason, names)| (weight(reason) != 1, weight(reason), names.len()))
}

/// How much a refusal says about the service rather than the node.
fn weight(reason: &Reason) -> u8 {
    match reason {
        Reason::DataElsewhere(_) => 4,
        Reason::FailedHere { .. } => 3,
        Reason::Pool | Reason::Leaf | Reason::Gone | Reason::Unavailable(_) => 0,
        // The reason of the named node says more.
        Reason::Constraint { constraint, .. } if constraint.key() == "node.hostname" => 1,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{Constraint, ConstraintOp, ContainerOptions, NodeId};

    use super::*;

    #[test]
    fn named_node_gives_the_reason() {
        let named = Constraint::new("node.hostname", ConstraintOp::Equal, "n2");
        let nodes = [named.clone(), named, ContainerOptions::with_subpaths()].map(|constraint| {
            NodeExplanation {
                node: NodeId::from_bytes([1; 32]),
                name: String::new(),
                health: NodeHealth::Alive,
                silent_since: None,
                verdict: Verdict::Refused(vec![Reason::Constraint {
                    constraint,
                    actual: None,
                }]),
                full_ppm: 0,
            }
        });
        assert!(
            main_reason(&nodes)
                .unwrap()
                .0
                .to_string()
                .contains("Docker 26")
        );
    }

    #[test]
    fn named_node_that_is_gone_gives_the_reason() {
        let other = Reason::Constraint {
            constraint: Constraint::new("node.hostname", ConstraintOp::Equal, "n3"),
            actual: None,
        };
        let nodes = [
            ("n1", vec![other.clone()]),
            ("n2", vec![Reason::Gone, other]),
            ("n3", vec![Reason::Gone]),
        ];
        let nodes = nodes.map(|(name, reasons)| NodeExplanation {
            node: NodeId::from_bytes([1; 32]),
            name: name.to_owned(),
            health: NodeHealth::Alive,
            silent_since: None,
            verdict: Verdict::Refused(reasons),
            full_ppm: 0,
        });
        assert_eq!(main_reason(&nodes), Some((&Reason::Gone, vec!["n3"])));
    }
}
