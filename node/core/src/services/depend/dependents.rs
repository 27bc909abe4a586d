//! Re-evaluates waiting services when their dependencies change.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, ServiceKey};

use super::{Conditions, Gate};
use crate::cluster::ClusterView;

/// The last known conditions of the dependencies of the services that this node acts for. For a member of a network
/// stack also its nodes, since its guests follow it.
#[derive(Debug, Default)]
pub(crate) struct Dependents(BTreeMap<ServiceKey, (Conditions, Vec<NodeId>)>);

impl Dependents {
    /// Returns the services that depend on this one, if its conditions have changed. Only a real change counts, so
    /// services that depend on each other, as can happen after a partition, do not cause a busy loop.
    pub(crate) fn review(
        &mut self,
        service: &ServiceKey,
        view: &ClusterView,
    ) -> BTreeSet<ServiceKey> {
        let dependents = view.cluster.dependents(service);
        if dependents.is_empty() {
            self.0.remove(service);
            return dependents;
        }
        let is_joined = view.cluster.stacks.members(service).next().is_some();
        let claims = is_joined.then(|| view.cluster.all_claims(service));
        let nodes = claims.into_iter().flatten().map(|(node, _)| node).collect();
        let now = (Gate::of(view).conditions(service), nodes);
        match self.0.insert(service.clone(), now.clone()) == Some(now) {
            true => BTreeSet::new(),
            false => dependents,
        }
    }
}
