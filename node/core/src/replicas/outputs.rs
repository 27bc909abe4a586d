//! Passes the outputs of jobs to the services that depend on them.

use std::collections::BTreeMap;

use dunlin_state::model::{
    Condition, Dependency, Mode, RunId, ServiceSpec, SlotId, output_variable,
};

use crate::cluster::ClusterView;

/// The environment variables that hold the outputs of awaited jobs.
pub(super) fn given(spec: &ServiceSpec, view: &ClusterView) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for job in awaited_jobs(spec) {
        let service = view.desired.services.get(&job.service);
        let Some(last) = service.and_then(|service| service.jobs.last_outputs.as_ref()) else {
            continue;
        };
        for (name, value) in last.outputs.iter() {
            variables.insert(output_variable(job.service.name(), name), value.to_owned());
        }
    }
    variables
}

/// Whether a replica's outputs file is read. True for parts of runs, but not for hooks, and not for global jobs, where
/// each node may write something different.
pub(super) fn reports_outputs(slot: &SlotId, spec: &ServiceSpec) -> bool {
    if spec.job.is_none() || spec.mode == Mode::Global {
        return false;
    }
    match RunId::of_service(&slot.service) {
        Some((_, RunId::Revision(_) | RunId::Instant(_) | RunId::Asked(_))) => true,
        Some((_, RunId::Pre(..) | RunId::Post(..))) | None => false,
    }
}

/// Dependencies that have to end before the service starts.
pub(super) fn awaited_jobs(spec: &ServiceSpec) -> impl Iterator<Item = &Dependency> {
    let all = spec.depends_on.iter();
    all.filter(|d| d.condition == Condition::ServiceCompletedSuccessfully)
}
