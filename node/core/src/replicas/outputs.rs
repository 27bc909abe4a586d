//! Passes the outputs of jobs to the services that depend on them.

use std::collections::BTreeMap;

use dunlin_state::model::{
    Condition, Dependency, Mode, RunId, ServiceSpec, SlotId, output_variable,
};

use crate::cluster::ClusterView;
use crate::services::depend::awaited_run;
use crate::services::jobs::gangs;

/// The variables beside those of the specification: outputs of awaited jobs, parameters, and the members of a gang.
pub(super) fn given(
    slot: &SlotId,
    spec: &ServiceSpec,
    view: &ClusterView,
) -> BTreeMap<String, String> {
    let own = view.desired.services.get(&slot.service);
    let mut variables = match spec.policy.pod.service_links {
        true => super::links::variables(slot.service.namespace(), &view.desired),
        false => BTreeMap::new(),
    };
    for job in awaited_jobs(spec) {
        let service = view.desired.services.get(&job.service);
        let Some(jobs) = service.map(|service| &service.jobs) else {
            continue;
        };
        let outputs = match own.and_then(|own| awaited_run(&view.desired, own, job)) {
            Some(run) => jobs.outputs_of(&run),
            None => jobs.last_outputs.as_ref().map(|last| &last.outputs),
        };
        for (name, value) in outputs.iter().flat_map(|outputs| outputs.iter()) {
            variables.insert(output_variable(job.service.name(), name), value.to_owned());
        }
    }
    if let Some(own) = own {
        let ask = own.jobs.run.iter().flat_map(|run| &run.ask);
        variables.extend(ask.flat_map(|ask| ask.parameters.clone()));
        variables.extend(gangs::variables(slot, own, &view.cluster));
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
