//! The specification of a step: that of its service, without what only replicas have, and with the step's own keys.
//!
//! A new setting of services reaches their steps unless this module removes it.

use dunlin_state::model::{
    ContainerOptions, DEFAULT_NETWORK, FileMount, Job, Mode, Network, Placement, Policy,
    RestartCondition, RestartPolicy, RuntimeKind, ServiceSpec, UpdatePolicy,
};
use serde_json::Value;

use super::Step;
use crate::ProjectService;

/// Labels that would give a step the routes, backups or updates of its service.
const LABELS_OF_SERVICE: [&str; 2] = ["dunlin.", "traefik."];

/// The job of a step. It fails only if container options do not survive their own JSON.
pub(super) fn job(service: &ProjectService, step: &Step) -> serde_json::Result<ServiceSpec> {
    let mut spec = inherited(service);
    let mut options = inherited_options(&service.spec);
    if step.per_replica {
        leave_to_replica(&mut spec, &mut options);
    }
    set_program(&mut spec, &mut options, step);
    set_place(&mut spec, &mut options, step);
    set_mounts(&mut spec, &mut options, &step.own);
    let mut options = merged(options, step)?;
    for network in options.network_options.values_mut() {
        *network = network.shared();
    }
    options.put_into(&mut spec);
    Ok(spec)
}

fn inherited(service: &ProjectService) -> ServiceSpec {
    let whole = &service.spec;
    let mut labels = whole.labels.clone();
    let written = &service.written.for_swarm;
    labels.retain(|name, _| {
        written.container_labels.contains(name)
            && !LABELS_OF_SERVICE.iter().any(|own| name.starts_with(own))
    });
    ServiceSpec {
        labels,
        mode: Mode::Replicated,
        job: Some(Box::new(Job {
            retries: 0,
            ..Job::default()
        })),
        restart: RestartPolicy {
            condition: RestartCondition::Never,
            ..RestartPolicy::default()
        },
        placement: Placement {
            constraints: whole.placement.constraints.clone(),
            affinity: whole.placement.affinity.clone(),
            ..Placement::default()
        },
        traffic: whole.traffic.only_rules(),
        policy: Policy {
            standby: whole.policy.standby.clone(),
            ..Policy::default()
        },
        ports: Vec::new(),
        drain_ms: None,
        health: None,
        readiness: None,
        liveness: None,
        update: UpdatePolicy::default(),
        rollback: None,
        autoscale: None,
        limit_bounds: None,
        hooks: None,
        identity: None,
        secret_signal: None,
        depends_on: Vec::new(),
        edition: None,
        container: None,
        pod: None,
        ..whole.clone()
    }
}

/// During an update a step runs beside the replicas, so it gets nothing that they hold alone.
fn inherited_options(service: &ServiceSpec) -> ContainerOptions {
    let mut options = service.container.as_deref().cloned().unwrap_or_default();
    options
        .gpus
        .retain(|request| request.count.is_none_or(|count| count < 0));
    ContainerOptions {
        reserved_devices: Vec::new(),
        mac_address: None,
        image_health: None,
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        stdin_open: false,
        tty: false,
        ..options
    }
}

/// An init container gets its network from its replica, and only the main container has GPUs or joins other services.
fn leave_to_replica(spec: &mut ServiceSpec, options: &mut ContainerOptions) {
    spec.hostname = None;
    let is_own = |mode: &String| !mode.starts_with(ContainerOptions::OF_SERVICE);
    let all = std::mem::take(options);
    *options = ContainerOptions {
        network_mode: None,
        dns: Vec::new(),
        dns_opt: Vec::new(),
        dns_search: Vec::new(),
        domainname: None,
        extra_hosts: Vec::new(),
        sysctls: Default::default(),
        gpus: Vec::new(),
        ipc: all.ipc.filter(is_own),
        pid: all.pid.filter(is_own),
        ..all
    };
}

fn set_program(spec: &mut ServiceSpec, options: &mut ContainerOptions, step: &Step) {
    let own = step.own.clone();
    if step.keys.contains("image") {
        spec.image = own.image;
        // The programs and the user of a process are those of its host.
        if spec.runtime == RuntimeKind::Process {
            spec.runtime = RuntimeKind::Auto;
            spec.entrypoint.clear();
            spec.command.clear();
            spec.user = None;
        }
    }
    if step.keys.contains("entrypoint") {
        spec.entrypoint = own.entrypoint;
        options.no_entrypoint = false;
    }
    if step.keys.contains("command") {
        spec.command = own.command;
        options.no_command = false;
    }
    spec.environment
        .retain(|name, _| !step.without_value.contains(name));
    spec.environment.extend(own.environment);
    spec.labels.extend(own.labels);
    spec.user = own.user.or(spec.user.take());
    spec.working_dir = own.working_dir.or(spec.working_dir.take());
    spec.hostname = own.hostname.or(spec.hostname.take());
    spec.stop_signal = own.stop_signal.or(spec.stop_signal.take());
    spec.stop_grace_ms = own.stop_grace_ms.or(spec.stop_grace_ms);
}

fn set_place(spec: &mut ServiceSpec, options: &mut ContainerOptions, step: &Step) {
    let own = &step.own;
    spec.limit = own.limit;
    // A step that reserved as much as the replica beside it might find no room on the node with their data.
    spec.reservation = own.reservation;
    for constraint in &own.placement.constraints {
        if constraint.key().starts_with("node.platform.") {
            let all = &mut spec.placement.constraints;
            all.retain(|other| other.key() != constraint.key());
        }
        spec.require(constraint.clone());
    }
    // A service that names no network is in the default one.
    if spec.networks.is_empty() && options.network_mode.is_none() && !own.networks.is_empty() {
        spec.networks.extend(Network::new(DEFAULT_NETWORK, false));
    }
    if step.keys.contains("network_mode") || step.keys.contains("networks") {
        options.network_mode = None;
    }
    let mut own_options = own.container.iter();
    if own_options.any(|own| own.network_mode.is_some()) {
        spec.networks.clear();
        options.network_options.clear();
    }
    spec.networks.extend(own.networks.iter().cloned());
}

/// A mount of the step replaces the service's mount at the same target.
fn set_mounts(spec: &mut ServiceSpec, options: &mut ContainerOptions, own: &ServiceSpec) {
    let own_options = own.container.as_deref().cloned().unwrap_or_default();
    let path = |tmpfs: &String| tmpfs.split(':').next().unwrap_or_default().to_owned();
    let volumes = own.volumes.iter().map(|mount| mount.target.clone());
    let in_memory = own_options.tmpfs_volumes.iter();
    let taken: Vec<String> = volumes
        .chain(in_memory.map(|mount| mount.target.clone()))
        .chain(own_options.tmpfs.iter().map(path))
        .collect();
    let replaced: Vec<_> = spec
        .volumes
        .extract_if(.., |mount| taken.contains(&mount.target))
        .collect();
    spec.volumes.extend(own.volumes.iter().cloned());
    for old in replaced {
        options.mounts.remove(&old.target);
        if spec.volumes.iter().all(|mount| mount.source != old.source) {
            options.volume_drivers.remove(&old.source);
            spec.policy.standby.remove(&old.source);
        }
    }
    spec.policy.standby.extend(own.policy.standby.clone());
    options.tmpfs.retain(|mount| !taken.contains(&path(mount)));
    options
        .tmpfs_volumes
        .retain(|mount| !taken.contains(&mount.target));
    options.devices.retain(|device| {
        let mut own = own_options.devices.iter();
        own.all(|own| own.target != device.target)
    });
    set_files(&mut spec.secrets, &own.secrets);
    set_files(&mut spec.configs, &own.configs);
}

fn set_files(all: &mut Vec<FileMount>, own: &[FileMount]) {
    all.retain(|file| own.iter().all(|own| own.file_name() != file.file_name()));
    all.extend(own.iter().cloned());
}

/// Adds the step's own options by Compose's rule: lists and mappings are completed, and other values are replaced. The
/// options have Compose's names in JSON, so the rule holds for each of them.
fn merged(mut options: ContainerOptions, step: &Step) -> serde_json::Result<ContainerOptions> {
    let own = step.own.container.as_deref().cloned().unwrap_or_default();
    if let Some(logging) = own.logging.as_ref().filter(|own| !own.driver.is_empty()) {
        options
            .logging
            .take_if(|other| !other.driver.is_empty() && other.driver != logging.driver);
    }
    let mut all = serde_json::to_value(options)?;
    // The step's JSON leaves out a value such as `read_only: false`.
    if let Value::Object(fields) = &mut all {
        fields.retain(|name, value| {
            value.is_array() || value.is_object() || !step.keys.contains(name.as_str())
        });
    }
    complete(&mut all, serde_json::to_value(own)?);
    serde_json::from_value(all)
}

fn complete(all: &mut Value, own: Value) {
    match (all, own) {
        (Value::Object(all), Value::Object(own)) => {
            for (name, value) in own {
                complete(all.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(all), Value::Array(mut own)) => {
            own.retain(|item| !all.contains(item));
            all.extend(own);
        }
        (all, own) => *all = own,
    }
}
