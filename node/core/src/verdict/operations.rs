//! The operations of several steps that nodes report as unfinished.

use std::collections::BTreeMap;

use dunlin_state::model::{ListedOperation, NodeId, UnfinishedOperation, names_namespace};

use super::risks::risk;
use super::{Fault, Scope, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;

/// Each with its node, and whether that node is lost.
fn all(view: &ClusterView) -> impl Iterator<Item = (NodeId, bool, &UnfinishedOperation)> {
    let members = view
        .cluster
        .nodes()
        .filter(|(_, known)| known.health != NodeHealth::Left);
    members.flat_map(|(node, known)| {
        let own = view
            .cluster
            .register(node)
            .into_iter()
            .flat_map(|register| &register.report.operations);
        own.map(move |operation| (node, !known.health.holds_claims(), operation))
    })
}

pub(super) fn list(view: &ClusterView, scope: Scope<'_>) -> Vec<ListedOperation> {
    let is_seen = |operation: &UnfinishedOperation| {
        scope.is_none_or(|scope| {
            operation
                .namespace
                .as_ref()
                .is_some_and(|own| names_namespace(scope, own))
        })
    };
    let seen = all(view).filter(|(.., operation)| is_seen(operation));
    seen.map(|(node, is_waiting, operation)| ListedOperation {
        title: operation.title.clone(),
        node_name: view.name(node),
        is_waiting,
    })
    .collect()
}

/// One for each namespace, since alerts tell risks apart by their subject.
pub(super) fn risks(view: &ClusterView) -> impl Iterator<Item = Fault> {
    let mut found: BTreeMap<Option<String>, (Vec<String>, Vec<String>)> = BTreeMap::new();
    for (node, _, operation) in
        all(view).filter(|(_, is_lost, operation)| *is_lost && !operation.by_hand.is_empty())
    {
        let (name, (titles, steps)) = (
            view.name(node),
            found.entry(operation.namespace.clone()).or_default(),
        );
        titles.push(format!(
            "{} is half done, and its node {name} does not answer",
            operation.title
        ));
        steps.push(format!("bring {name} back, or {}", operation.by_hand));
    }
    found.into_iter().map(|(namespace, (titles, steps))| {
        let subject = namespace.as_deref().unwrap_or("cluster");
        let fault = risk(
            rule::OPERATION,
            subject,
            titles.join("; "),
            steps.join("; "),
        )
        .after(0);
        Fault { namespace, ..fault }
    })
}
