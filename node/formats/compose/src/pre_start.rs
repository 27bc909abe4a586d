//! `pre_start`: steps that run to completion in their own containers before the first replica of a service starts.
//!
//! Each step becomes a cluster job that shares the service's volumes and networks. Each step waits for the previous
//! one, and the service waits for the last, as if the file used `depends_on`. A step therefore runs once, regardless of
//! the number of replicas, and again if it has failed or the service has changed. A step with `per_replica` becomes an
//! init container instead.

use std::collections::BTreeSet;

use dunlin_state::desired::check_spec;
use dunlin_state::model::{
    CompanionRole, Condition, ContainerOptions, ContentId, Dependency, Job, LifecycleHook,
    MAX_JOB_NAME, Placement, Pod, RestartCondition, RestartPolicy, RuntimeKind, ServiceKey,
    ServiceSpec,
};

use super::lifecycle::hook_field;
use super::read::View;
use super::report::Report;
use super::service::{Read, image};
use super::support::PRE_START;
use super::together::edition;
use super::{ProjectService, Written};
use crate::Part;

/// Maximum number of steps per service.
const MAX_STEPS: usize = 32;

/// One entry of `pre_start`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Step {
    /// Defaults to the service's image.
    pub image: Option<String>,
    pub hook: LifecycleHook,
    /// Whether it is an init container of each replica, and no job.
    pub per_replica: bool,
}

pub(super) fn read(report: &mut Report, view: &View<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    if view.is_null() {
        return steps;
    }
    for item in report.list(view) {
        let mut step = Step::default();
        for (key, field) in report.section(&item, &PRE_START) {
            match key {
                "image" => step.image = report.parsed_given(&field, image),
                "per_replica" => step.per_replica = report.flag(&field) == Some(true),
                _ if hook_field(report, key, &field, &mut step.hook) => {}
                _ => report.unhandled(&field),
            }
        }
        if step.image.is_none() && step.hook.command.is_empty() {
            report.fault(&item, "this has neither a command nor an image");
        } else if steps.len() == MAX_STEPS {
            report.fault(&item, format!("a service has at most {MAX_STEPS} steps"));
            break;
        }
        steps.push(step);
    }
    steps
}

/// Returns the step jobs of a service, and the service itself, which waits for them.
pub(super) fn with_steps(
    report: &mut Report,
    read: Read,
    taken: &BTreeSet<ServiceKey>,
) -> Vec<ProjectService> {
    let mut service = read.service;
    let mut all: Vec<ProjectService> = Vec::new();
    let mut waits_for = service.spec.depends_on.clone();
    let edition = edition(&service.spec);
    for (index, step) in service.written.pre_start.iter().enumerate() {
        let path = format!("{}.pre_start[{index}]", read.path);
        let key = match key(&service.key, index + 1) {
            Some(key) if !taken.contains(&key) => key,
            Some(_) | None => {
                let text = format!("another service has the name of its step {}", index + 1);
                report.error(read.at, &path, text);
                continue;
            }
        };
        let mut spec = job(&service.spec, step);
        let written = Written {
            name: key.name().to_owned(),
            has_image: step.image.is_some(),
            pull: service.written.pull.clone(),
            step_of: Some(service.key.clone()),
            ..Written::default()
        };
        if step.per_replica {
            make_init(&mut spec, &service, index);
            let part = Some(Part {
                of: service.key.clone(),
                role: CompanionRole::Init,
            });
            all.push(ProjectService {
                key,
                spec,
                replicas: None,
                build: None,
                written: Written { part, ..written },
            });
            continue;
        }
        spec.placement
            .constraints
            .retain(|constraint| *constraint != Pod::constraint());
        spec.depends_on = waits_for;
        spec.traffic = service.spec.traffic.only_rules();
        spec.follow(&edition);
        spec.policy.standby.clone_from(&service.spec.policy.standby);
        spec.prepare_failover();
        if let Err(fault) = check_spec(&spec) {
            report.error(read.at, &path, fault.to_string());
        }
        waits_for = vec![Dependency {
            service: key.clone(),
            condition: Condition::ServiceCompletedSuccessfully,
            required: true,
        }];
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

/// Builds a step's job, which inherits the service's placement, networks, files and environment.
fn job(service: &ServiceSpec, step: &Step) -> ServiceSpec {
    let Step { image, hook, .. } = step;
    let mut environment = service.environment.clone();
    environment.extend(hook.environment.clone());
    let user = service.user.clone().filter(|_| image.is_none());
    let mut spec = ServiceSpec {
        image: image.clone().unwrap_or_else(|| service.image.clone()),
        command: hook.command.clone(),
        environment,
        user: hook.user.clone().or(user),
        working_dir: hook.working_dir.clone().or(service.working_dir.clone()),
        runtime: match service.runtime {
            RuntimeKind::Process if image.is_some() => RuntimeKind::Auto,
            runtime => runtime,
        },
        networks: service.networks.clone(),
        placement: Placement {
            constraints: service.placement.constraints.clone(),
            affinity: service.placement.affinity.clone(),
            ..Placement::default()
        },
        volumes: service.volumes.clone(),
        secrets: service.secrets.clone(),
        configs: service.configs.clone(),
        restart: RestartPolicy {
            condition: RestartCondition::Never,
            ..RestartPolicy::default()
        },
        job: Some(Box::new(Job {
            retries: 0,
            ..Job::default()
        })),
        ..ServiceSpec::default()
    };
    let of_service = service.container.as_deref().cloned().unwrap_or_default();
    let networks = of_service.network_options.into_iter();
    let options = ContainerOptions {
        privileged: hook.privileged,
        mounts: of_service.mounts,
        network_mode: of_service.network_mode,
        network_options: networks.map(|(name, one)| (name, one.shared())).collect(),
        volume_drivers: of_service.volume_drivers,
        pull_policy: of_service.pull_policy,
        ..ContainerOptions::default()
    };
    options.put_into(&mut spec);
    spec
}

/// An init container has the network of its replica, and the service's scratch volumes.
fn make_init(spec: &mut ServiceSpec, service: &ProjectService, index: usize) {
    spec.container
        .iter_mut()
        .for_each(|options| options.network_mode = None);
    spec.pod_mut(&format!("pre-start-{}", index + 1)).mounts = service
        .spec
        .pod
        .iter()
        .flat_map(|pod| pod.mounts.clone())
        .collect();
}
