//! Records the progress of `project rollback --data` in the cluster. Other nodes read the record to refuse a concurrent
//! rollback, and to finish an interrupted rollback.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::{ItemKey, NodeId, ProjectKey, ServiceKey};
use serde::{Deserialize, Serialize};

use super::Cluster;

const PREFIX: &str = "undoing.";

/// It is a config in the project's namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackRecord {
    pub project: ProjectKey,
    /// The node that performs it, and when its daemon started. Absent after a failure.
    pub daemon: Option<(NodeId, u64)>,
    /// The services that ran before, with their revisions.
    pub stopped: BTreeMap<ServiceKey, String>,
    /// The revisions to which they return.
    pub earlier: BTreeSet<String>,
    pub is_restored: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackState {
    Running(NodeId),
    /// The same command finishes it.
    Repeatable,
    /// The services are rolled back, so the same command would go a further version back.
    NotStarted,
    /// A person has started, deployed or removed the services since.
    Over,
}

impl RollbackRecord {
    pub fn key(project: &ProjectKey) -> Option<ItemKey> {
        ItemKey::new(&project.namespace, &format!("{PREFIX}{}", project.name)).ok()
    }

    pub fn all(desired: &Desired) -> impl Iterator<Item = Self> {
        let configs = desired.items.configs.iter();
        configs
            .filter(|(key, _)| key.name().starts_with(PREFIX))
            .filter_map(|(key, item)| {
                let mut record: Self = serde_json::from_slice(&item.stored).ok()?;
                // Its writer may have no rights beyond this namespace.
                record
                    .stopped
                    .retain(|service, _| service.namespace() == key.namespace());
                (Self::key(&record.project)? == *key).then_some(record)
            })
    }

    pub(crate) fn state(&self, desired: &Desired, cluster: &Cluster) -> RollbackState {
        if let Some((node, started_at)) = self.daemon
            && cluster.health(node).holds_claims()
            && cluster
                .register(node)
                .is_some_and(|known| known.report.started_at == started_at)
        {
            return RollbackState::Running(node);
        }
        let mut state = RollbackState::Over;
        for (key, before) in &self.stopped {
            match desired.services.get(key).filter(|service| !service.running) {
                Some(service) if service.revision == *before => state = RollbackState::Repeatable,
                Some(service) if self.earlier.contains(&service.revision) => {
                    return RollbackState::NotStarted;
                }
                _ => {}
            }
        }
        state
    }

    /// What a person must do after an interruption.
    pub fn next(&self, state: RollbackState) -> String {
        let project = &self.project;
        match (state, self.is_restored) {
            (RollbackState::NotStarted, true) => format!(
                "its data and services are rolled back; `dunlin start {project}` finishes it"
            ),
            (RollbackState::NotStarted, false) => format!(
                "only its services are rolled back; restore a backup of `dunlin backup ls {project}`, then `dunlin start {project}`"
            ),
            _ => format!("`dunlin project rollback {project} --data` finishes it"),
        }
    }
}
