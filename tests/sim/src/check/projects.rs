//! Checks that a project's data is on one host, based on the replicas that really run. Every host has capacity for a
//! whole project.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::ServiceKey;

use crate::world::Simulation;

/// Checks on which hosts the replicas of each project run.
pub(crate) fn projects(world: &mut Simulation) {
    let engines = world.hosts.iter().filter_map(|host| host.engine.as_ref());
    let Some(desired) = engines.map(|engine| engine.desired()).next() else {
        return;
    };
    let project = |service: &ServiceKey| {
        let known = desired.services.get(service)?;
        known.spec.policy.project.clone()
    };
    let mut places: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
    for host in &world.hosts {
        for slot in host.runtime.running() {
            if let Some(project) = project(&slot.service) {
                places.entry(project).or_default().insert(host.index);
            }
        }
    }
    let used: BTreeSet<&usize> = places.values().flatten().collect();
    let mut broken = Vec::new();
    if places.len() > 3 * world.hosts.len() && used.len() < world.hosts.len() {
        broken.push(format!("of all hosts only {used:?} have projects"));
    }
    for (project, hosts) in &places {
        if hosts.len() > 1 {
            broken.push(format!("the data of {project} is on the hosts {hosts:?}"));
        }
    }
    broken.into_iter().for_each(|what| world.violation(what));
}
