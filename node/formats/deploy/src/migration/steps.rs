//! Up to 0.5.0, a step of `pre_start` inherited only a few settings of its service.
//!
//! Such a step may not work with all of them: `read_only` or `cap_drop` can break it. So an unchanged file leaves it as it
//! is. It gets the settings with the next change of its service, whose rollout tries it and can go back.

use dunlin_api::{DeployService, Snapshot};
use dunlin_compose::{Project, ProjectService, Step};
use dunlin_state::model::{CompanionRole, ContainerOptions, Resources, ServiceSpec};

use crate::mark;

/// The keys that a step could have.
const KEYS: [&str; 6] = [
    "image",
    "command",
    "user",
    "privileged",
    "working_dir",
    "environment",
];

/// Keeps the steps, and the services with init containers, that an earlier release has deployed from the same file.
/// `services` must be final, since any other difference counts as a change of the file.
pub(crate) fn keep_steps(services: &mut [DeployService], project: &Project, snapshot: &Snapshot) {
    for service in services {
        let Some(known) = snapshot.service(&service.service) else {
            continue;
        };
        let mut written = project.services.iter();
        let Some(one) = written.find(|one| one.key == service.service) else {
            continue;
        };
        let before = match &one.written.step {
            Some(step) => step_as_before(&service.spec, step),
            None => pod_as_before(&service.spec, one),
        };
        if let Some(before) = before.filter(|before| mark(before) == mark(&known.spec)) {
            service.spec = before;
        }
    }
}

/// The specification that an earlier release gave the step. `None` if that release refused the step.
pub(crate) fn step_as_before(spec: &ServiceSpec, step: &Step) -> Option<ServiceSpec> {
    if !step.keys.iter().all(|key| KEYS.contains(key)) {
        return None;
    }
    let all = spec.container.as_deref().cloned().unwrap_or_default();
    let options = ContainerOptions {
        privileged: step.own.container.iter().any(|own| own.privileged),
        mounts: all.mounts,
        network_mode: all.network_mode,
        network_options: all.network_options,
        volume_drivers: all.volume_drivers,
        pull_policy: all.pull_policy,
        ..ContainerOptions::default()
    };
    let mut before = ServiceSpec {
        entrypoint: Vec::new(),
        command: step.own.command.clone(),
        hostname: None,
        labels: Default::default(),
        limit: Resources::ZERO,
        stop_signal: None,
        stop_grace_ms: None,
        container: (options != ContainerOptions::default()).then(|| Box::new(options)),
        ..spec.clone()
    };
    if step.keys.contains("image") {
        before.user.clone_from(&step.own.user);
    }
    for name in &step.without_value {
        before.environment.insert(name.clone(), String::new());
    }
    Some(before)
}

/// The specification that an earlier release gave a service whose steps are init containers.
fn pod_as_before(spec: &ServiceSpec, service: &ProjectService) -> Option<ServiceSpec> {
    let steps = service.written.pre_start.iter();
    let mut steps = steps.filter(|step| step.per_replica).peekable();
    steps.peek()?;
    let mut before = spec.clone();
    // A pod has no limit if one of its containers has none.
    before.limit = Resources::ZERO;
    let has_network_mode = spec.container.iter().any(|own| own.network_mode.is_some());
    let companions = before.pod.as_mut()?.companions.iter_mut();
    let inits = companions.filter(|one| one.role == CompanionRole::Init);
    for (init, step) in inits.zip(steps) {
        init.spec = step_as_before(&init.spec, step)?;
        // That release removed the mode, but left the options that had held it.
        if has_network_mode {
            init.spec.container.get_or_insert_default();
        }
    }
    Some(before)
}
