//! Explains whether a service is on the same node as its project's data.

use std::collections::BTreeSet;

use dunlin_state::desired::Service;
use dunlin_state::model::{NodeId, ServiceKey};

use super::{Sources, name_of};
use crate::placement::together::{ProjectData, nodes_of, project_of};

pub(super) fn project<'a>(key: &'a ServiceKey, sources: &Sources<'a>) -> Option<ProjectData<'a>> {
    ProjectData::of(sources.desired, key, |other, spec| {
        nodes_of(sources.cluster, other, spec)
    })
}

/// Describes how the project's data affects a stateful service's placement.
pub(super) fn explain(
    key: &ServiceKey,
    service: &Service,
    sources: &Sources<'_>,
) -> Option<String> {
    let name = project_of(service)?;
    let others = project(key, sources).filter(ProjectData::is_begun)?.nodes();
    let own = nodes_of(sources.cluster, key, &service.spec);
    if let Some(quorum) = &service.spec.policy.quorum {
        return Some(match own.intersection(&others).next() {
            Some(node) => format!(
                "shares {} with another member of the quorum '{quorum}'",
                name_of(*node, sources)
            ),
            None => format!("keeps away from the other members of the quorum '{quorum}'"),
        });
    }
    let all: BTreeSet<NodeId> = own.union(&others).copied().collect();
    if all.len() == 1 {
        return Some(format!("keeps the data of '{name}' on one node"));
    }
    let names = all.into_iter().map(|node| name_of(node, sources));
    let names: Vec<String> = names.collect();
    Some(format!(
        "the data of '{name}' is on {} nodes ({}), and the loss of any of them stops it",
        names.len(),
        names.join(", ")
    ))
}
