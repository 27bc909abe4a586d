//! What Swarm's clients need to know of desired state: versions of services, and which nodes are managers.

use dunlin_trust::{PublicKey, Role};

use super::table::ServiceCells;
use super::value::Cell;
use super::{Aspect, Desired, Document};
use crate::model::{DockerRecord, Facts, NodeId, ServiceKey};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServiceVersion {
    /// Grows with every edit by a user.
    pub index: u64,
    /// The time of the oldest edit that is still in force, in milliseconds since the Unix epoch.
    pub first: u64,
    pub last: u64,
    /// When a rollout was completed, if no edit has followed.
    pub completed: Option<u64>,
}

impl Document {
    pub fn version_of(&self, service: &ServiceKey) -> ServiceVersion {
        self.table.service(service).map(version).unwrap_or_default()
    }
}

fn version(cells: &ServiceCells) -> ServiceVersion {
    fn time<T>(cell: Option<&Cell<T>>) -> Option<u64> {
        cell.map(|cell| cell.time)
    }
    let stamps =
        [Aspect::Spec, Aspect::Image, Aspect::Scale, Aspect::Run].map(|aspect| cells.stamp(aspect));
    let times = [
        time(cells.spec.as_ref()),
        time(cells.image.as_ref()),
        time(cells.scale.as_ref()),
        time(cells.run.as_ref()),
    ];
    let is_last = stamps
        .iter()
        .all(|stamp| *stamp <= cells.stamp(Aspect::Done));
    ServiceVersion {
        index: stamps
            .iter()
            .flatten()
            .fold(0, |sum, stamp| sum.saturating_add(stamp.counter)),
        first: times.into_iter().flatten().min().unwrap_or(0),
        last: times.into_iter().flatten().max().unwrap_or(0),
        completed: time(cells.done.as_ref()).filter(|_| is_last),
    }
}

impl Desired {
    /// Whether a node may change services.
    pub fn is_manager(&self, node: NodeId) -> bool {
        let record = self.trust.roles.get(&PublicKey(*node.as_bytes()));
        record.is_some_and(|record| matches!(record.role, Role::Admin | Role::Operator(_)))
    }

    /// The facts that a node reports, with those that the cluster gives it.
    pub fn facts_of(&self, node: NodeId, own: &Facts) -> Facts {
        let mut facts = own.clone();
        match self.is_manager(node) {
            true => facts.devices.insert(DockerRecord::MANAGER.to_owned(), 1),
            false => facts.devices.remove(DockerRecord::MANAGER),
        };
        facts
    }
}
