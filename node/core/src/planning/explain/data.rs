//! Slots that wait for data which is on another node.

use dunlin_state::desired::Service;
use dunlin_state::model::{NodeId, ServiceKey, Slot};

use super::{NodeExplanation, SlotExplanation, Sources};
use crate::cluster::volumes;
use crate::placement::{Reason, Verdict};

/// Adds the data-related refusals for the first vacant slot to the nodes' verdicts. If no slot is vacant, still adds
/// host files as the reason why other nodes do not take the service.
pub(super) fn refuse(
    key: &ServiceKey,
    service: &Service,
    slots: &[SlotExplanation],
    nodes: &mut [NodeExplanation],
    sources: &Sources<'_>,
) {
    let vacant = slots.iter().find(|slot| slot.node.is_none());
    let Some(slot) = vacant.or(slots.first()).map(|slot| slot.slot) else {
        return;
    };
    for node in nodes {
        let mut lacks = lacks(key, service, slot, node.node, sources);
        lacks.retain(|reason| vacant.is_some() || reason.is_about_files());
        match &mut node.verdict {
            Verdict::Refused(reasons) => {
                // The constraint that names the node with the files would be redundant as a reason.
                let files = lacks.iter().any(Reason::is_about_files);
                reasons.retain(|reason| !(files && reason.is_about_names()));
                reasons.extend(lacks);
            }
            Verdict::Fit { .. } if lacks.is_empty() => {}
            verdict @ Verdict::Fit { .. } => *verdict = Verdict::Refused(lacks),
        }
    }
}

/// Adds the refusal that a second replica would write to the only replica's exclusive data. Skipped while that replica
/// has no node, since the verdicts are then about placing it.
pub(super) fn keep_apart(
    service: &Service,
    slots: &[SlotExplanation],
    nodes: &mut [NodeExplanation],
) {
    let is_alone = service.most_replicas() == 1 && slots.iter().all(|slot| slot.node.is_some());
    let Some(mount) = service.spec.shared_data().filter(|_| is_alone) else {
        return;
    };
    for node in nodes {
        let reason = Reason::SharedData(mount.source.clone());
        match &mut node.verdict {
            Verdict::Refused(reasons) => reasons.push(reason),
            verdict @ Verdict::Fit { .. } => *verdict = Verdict::Refused(vec![reason]),
        }
    }
}

/// Describes where the data of a vacant slot is, when that node does not take the slot.
pub(super) fn vacancy(
    key: &ServiceKey,
    service: &Service,
    slot: Slot,
    sources: &Sources<'_>,
) -> Option<String> {
    let nodes = sources.cluster.nodes().map(|(node, _)| node);
    let mut reasons = nodes.flat_map(|node| lacks(key, service, slot, node, sources));
    let reason = reasons.next()?;
    Some(format!("{reason}: {}", reason.fix()))
}

fn lacks(
    key: &ServiceKey,
    service: &Service,
    slot: Slot,
    node: NodeId,
    sources: &Sources<'_>,
) -> Vec<Reason> {
    let (_, spec) = service.target(slot);
    let lacks = volumes::lacks(sources.cluster, key, spec, slot, node);
    lacks.into_iter().map(Reason::from).collect()
}
