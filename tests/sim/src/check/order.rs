//! Checks that no replica starts before its dependencies are met.

use std::collections::BTreeSet;

use dunlin_core::io::Workload;
use dunlin_state::model::{Condition, NodeReport, Phase, ServiceKey};

use crate::world::Simulation;

pub(super) fn note_ready(readied: &mut BTreeSet<ServiceKey>, report: &NodeReport) {
    let ready = report
        .claims
        .iter()
        .filter(|c| c.ready && c.phase == Phase::Running);
    for claim in ready {
        if !readied.contains(&claim.slot.service) {
            readied.insert(claim.slot.service.clone());
        }
    }
}

/// Each dependency must have been met once before the start. A dependency that fails later does not matter.
pub(crate) fn start_is_in_order(world: &mut Simulation, host: usize, workload: &Workload) {
    let watch = &world.watch;
    let was_there = |service: &ServiceKey, condition: Condition| match condition {
        Condition::ServiceStarted => watch.started.keys().any(|slot| slot.service == *service),
        Condition::ServiceHealthy => watch.readied.contains(service),
        Condition::ServiceCompletedSuccessfully | Condition::ServiceRolledOut => true,
    };
    let missing = workload
        .spec
        .depends_on
        .iter()
        .find(|d| d.required && !was_there(&d.service, d.condition));
    if let Some(missing) = missing {
        let text = format!(
            "n{host} starts {}, and {} was never seen {}",
            workload.id.slot, missing.service, missing.condition
        );
        world.violation(text);
    }
}
