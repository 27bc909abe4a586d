//! `pre_start`: steps that run to completion in their own containers before the first replica of a service starts.
//!
//! Each step becomes a cluster job with the settings of the service's containers. Each step waits for the previous
//! one, and the service waits for the last, as if the file used `depends_on`. A step therefore runs once, regardless of
//! the number of replicas, and again if it has failed or the service has changed. A step with `per_replica` becomes an
//! init container instead.

mod inherit;

use std::collections::BTreeSet;

use dunlin_state::desired::check_spec;
use dunlin_state::model::{
    CompanionRole, Condition, ContentId, Dependency, MAX_JOB_NAME, Pod, ServiceKey, ServiceSpec,
};

use super::report::Report;
use super::service::Read;
use super::together::edition;
use super::{ProjectService, Written};
use crate::Part;

/// One entry of `pre_start`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Step {
    /// The keys of a container that it sets itself.
    pub keys: BTreeSet<&'static str>,
    /// Whether it is an init container of each replica, and no job.
    pub per_replica: bool,
    /// The variables that its `environment` names without a value.
    pub without_value: BTreeSet<String>,
    /// The values of `keys`, and the limits that it inherits.
    pub own: ServiceSpec,
    pub(crate) written: Written,
}

/// What the steps must know of all services of their file.
pub(super) struct Services {
    keys: BTreeSet<ServiceKey>,
    /// The volumes whose backups a service takes care of.
    saved: BTreeSet<String>,
}

impl Services {
    pub(super) fn of(found: &[Read]) -> Self {
        let services = found.iter().map(|read| &read.service);
        Self {
            keys: services.clone().map(|one| one.key.clone()).collect(),
            saved: services
                .flat_map(|one| one.spec.policy.backups.keys().cloned())
                .collect(),
        }
    }
}

/// Returns the steps of a service, and the service itself, which waits for them.
pub(super) fn with_steps(
    report: &mut Report,
    read: Read,
    others: &Services,
) -> Vec<ProjectService> {
    let mut service = read.service;
    let mut all: Vec<ProjectService> = Vec::new();
    let mut waits_for = service.spec.depends_on.clone();
    let edition = edition(&service.spec);
    for (index, step) in service.written.pre_start.iter().enumerate() {
        let path = format!("{}.pre_start[{index}]", read.path);
        let Some(key) = key(&service.key, index + 1).filter(|key| !others.keys.contains(key))
        else {
            let text = format!("another service has the name of its step {}", index + 1);
            report.error(read.at, &path, text);
            continue;
        };
        let mut spec = match inherit::job(&service, step) {
            Ok(spec) => spec,
            Err(fault) => {
                report.error(read.at, &path, fault.to_string());
                continue;
            }
        };
        if let Some(other) = joined(&spec).difference(&joined(&service.spec)).next() {
            let text = format!("a step can join '{other}' only if its service does");
            report.error(read.at, &path, text);
        }
        spec.policy.backups.clone_from(&step.own.policy.backups);
        spec.policy
            .backups
            .retain(|volume, _| !others.saved.contains(volume));
        let mut written = written(&service, step, &key);
        if step.per_replica {
            make_init(&mut spec, &service, index);
            written.part = Some(Part {
                of: service.key.clone(),
                role: CompanionRole::Init,
            });
        } else {
            spec.placement
                .constraints
                .retain(|constraint| *constraint != Pod::constraint());
            spec.depends_on = waits_for;
            spec.follow(&edition);
            spec.prepare_failover();
            // The faults of the service would appear again in each step.
            if report.is_clean()
                && let Err(fault) = check_spec(&spec)
            {
                report.error(read.at, &path, fault.to_string());
            }
            waits_for = vec![Dependency {
                service: key.clone(),
                condition: Condition::ServiceCompletedSuccessfully,
                required: true,
            }];
        }
        all.push(ProjectService {
            key,
            spec,
            replicas: None,
            build: None,
            written,
        });
    }
    if all.iter().any(|step| step.written.part.is_none()) {
        service.spec.depends_on.extend(waits_for);
    }
    all.push(service);
    all
}

fn written(service: &ProjectService, step: &Step, key: &ServiceKey) -> Written {
    let own = step.written.clone();
    Written {
        name: key.name().to_owned(),
        has_image: step.keys.contains("image"),
        pull: own.pull.or_else(|| service.written.pull.clone()),
        file_names: &own.file_names | &service.written.file_names,
        step_of: Some(service.key.clone()),
        step: Some(Box::new(step.clone())),
        ..own
    }
}

/// The services whose network, processes or memory a container shares. Only a service waits for them and follows them.
fn joined(spec: &ServiceSpec) -> BTreeSet<&str> {
    let options = spec.container.iter();
    options.flat_map(|options| options.joined()).collect()
}

/// The key of a step's job, short enough to leave room for the name of a run.
fn key(service: &ServiceKey, number: usize) -> Option<ServiceKey> {
    let end = format!("-pre-start-{number}");
    let (name, room) = (service.name(), MAX_JOB_NAME.saturating_sub(end.len()));
    let stem = match name.len() <= room {
        true => name.to_owned(),
        false => {
            let hash = ContentId::of(name.as_bytes()).to_string();
            let (start, hash) = (name.get(..room - 5)?, hash.get(..4)?);
            format!("{}-{hash}", start.trim_end_matches('-'))
        }
    };
    ServiceKey::new(service.namespace(), &(stem + &end)).ok()
}

/// An init container has the service's scratch volumes.
fn make_init(spec: &mut ServiceSpec, service: &ProjectService, index: usize) {
    spec.pod_mut(&format!("pre-start-{}", index + 1)).mounts = service
        .spec
        .pod
        .iter()
        .flat_map(|pod| pod.mounts.clone())
        .collect();
}
