//! Dunlin's specification of a service in Swarm's terms, for services that another front has written.

use dunlin_compose::stack::role_constraint;
use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{
    Constraint, ContainerOptions, DockerRecord, FileMount, HealthTest, ImageRef, ItemKind, Mode,
    MountKind, NetworkMode, Resources, RestartCondition, ServiceKey, ServiceSpec, UpdateOrder,
    UpdatePolicy,
};
use serde_json::{Value, json};

use crate::cluster::{Cluster, prefixed};
use crate::items::ListedItem;
use crate::json::{NANOS_PER_MS, id_of};
use crate::networks::Overlays;

/// Stands for the image of a process. Docker's client refuses a service without one.
const NO_IMAGE: &str = "dunlin.invalid/host-process:none";

fn nanos(millis: u64) -> u64 {
    millis.saturating_mul(NANOS_PER_MS).min(i64::MAX as u64)
}

/// Docker's clients cannot read the id of an image that is in no registry.
pub(crate) fn image(spec: &ServiceSpec) -> &str {
    match ImageRef::new(&spec.image).local_id() {
        Some(_) => ImageRef::shown(&spec.image),
        None if spec.image.is_empty() => NO_IMAGE,
        None => &spec.image,
    }
}

/// Whether Dunlin has added the constraint for an option that needs a mark of the node.
pub(crate) fn is_internal(constraint: &Constraint) -> bool {
    let device = constraint.key().strip_prefix(Constraint::DEVICE_PREFIX);
    matches!(device, Some(ContainerOptions::FACT | ImageRef::FACT))
        || *constraint == ContainerOptions::with_subpaths()
}

/// A hash of the fields that Swarm's specification covers, but for the image.
pub(crate) fn basis(spec: &ServiceSpec) -> String {
    let constraints: Vec<_> = spec
        .placement
        .constraints
        .iter()
        .filter(|one| !is_internal(one))
        .collect();
    let program = (
        &spec.entrypoint,
        &spec.command,
        &spec.environment,
        &spec.working_dir,
        &spec.user,
        &spec.hostname,
        &spec.labels,
    );
    let attached = (
        &spec.ports,
        &spec.networks,
        &spec.volumes,
        &spec.secrets,
        &spec.configs,
        &spec.container,
    );
    let rules = (
        spec.reservation,
        spec.limit,
        &spec.restart,
        &spec.update,
        &spec.health,
        constraints,
    );
    id_of(serde_json::to_vec(&(program, attached, rules)).unwrap_or_default())
}

pub(crate) fn ports(spec: &ServiceSpec) -> Vec<Value> {
    let all = spec
        .ports
        .iter()
        .flat_map(|port| port.publications().map(move |place| (port, place.port)));
    let shown = all.map(|(port, published)| json!({
        "Protocol": port.protocol, "TargetPort": port.target, "PublishedPort": published, "PublishMode": port.publish_mode,
    }));
    shown.collect()
}

pub(crate) fn specification(
    cluster: &Cluster,
    overlays: &Overlays,
    key: &ServiceKey,
    spec: &ServiceSpec,
) -> Value {
    let options = spec.container.as_deref().cloned().unwrap_or_default();
    let mode = match (spec.mode, &spec.job) {
        (Mode::Replicated, None) => json!({"Replicated": {}}),
        (Mode::Global, None) => json!({"Global": {}}),
        (Mode::Replicated, Some(job)) => {
            json!({"ReplicatedJob": {"MaxConcurrent": job.at_once(), "TotalCompletions": job.completions}})
        }
        (Mode::Global, Some(_)) => json!({"GlobalJob": {}}),
    };
    let host = (options.network_mode == Some(NetworkMode::Host)).then(|| "host".to_owned());
    let networks = spec
        .attachments(key)
        .into_keys()
        .chain(host)
        .filter_map(|full| overlays.get(&full));
    let networks: Vec<_> = networks
        .map(|overlay| json!({"Target": overlay.id, "Aliases": spec.traffic.names}))
        .collect();
    let constraints = spec
        .placement
        .constraints
        .iter()
        .filter(|one| !is_internal(one))
        .map(|one| match one {
            _ if *one == role_constraint(true) => "node.role==manager".to_owned(),
            _ if *one == role_constraint(false) => "node.role==worker".to_owned(),
            _ => one.to_string(),
        });
    let spread = spec
        .placement
        .spread
        .iter()
        .map(|rule| json!({"Spread": {"SpreadDescriptor": rule.key}}));
    let amounts = |of: Resources, pids| json!({"NanoCPUs": nanos(of.cpu_millis), "MemoryBytes": of.memory.min(i64::MAX as u64), "Pids": pids});
    let condition = match spec.restart.condition {
        RestartCondition::Never => "none",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::Any => "any",
    };
    let mut container = container(spec, &options);
    container["Secrets"] = files(cluster, key, (ItemKind::Secret, "Secret"), &spec.secrets);
    container["Configs"] = files(cluster, key, (ItemKind::Config, "Config"), &spec.configs);
    json!({
        "Mode": mode, "UpdateConfig": update(&spec.update), "RollbackConfig": spec.rollback.as_ref().map(update),
        "EndpointSpec": {"Mode": spec.traffic.endpoint_mode, "Ports": ports(spec)},
        "TaskTemplate": {
            "ContainerSpec": container, "Networks": networks,
            "LogDriver": options.logging.map(|log| json!({"Name": log.driver, "Options": log.options})),
            "Resources": {"Limits": amounts(spec.limit, options.pids_limit), "Reservations": amounts(spec.reservation, None)},
            "RestartPolicy": {
                "Condition": condition, "Delay": nanos(spec.restart.delay_ms), "Window": nanos(spec.restart.window_ms),
                "MaxAttempts": spec.restart.max_attempts,
            },
            "Placement": {
                "Constraints": constraints.collect::<Value>(), "Preferences": spread.collect::<Value>(),
                "MaxReplicas": spec.placement.max_per_node,
            },
        },
    })
}

fn update(policy: &UpdatePolicy) -> Value {
    json!({
        "Parallelism": if policy.parallelism == MAX_REPLICAS { 0 } else { policy.parallelism },
        "Delay": nanos(policy.delay_ms), "Monitor": nanos(policy.monitor_ms), "FailureAction": policy.failure_action,
        "MaxFailureRatio": f64::from(policy.max_failure_permille.min(1_000)) / 1e3,
        "Order": if policy.order == UpdateOrder::StartFirst { "start-first" } else { "stop-first" },
    })
}

pub(crate) fn health(spec: &ServiceSpec) -> Option<Value> {
    let check = spec.health.as_ref()?;
    let test = match &check.test {
        HealthTest::None => json!(["NONE"]),
        HealthTest::Exec(words) => ["CMD"]
            .into_iter()
            .chain(words.iter().map(String::as_str))
            .collect(),
        HealthTest::Shell(line) => json!(["CMD-SHELL", line]),
        HealthTest::Http(_) | HealthTest::Tcp(_) => return None,
    };
    Some(json!({
        "Test": test, "Interval": nanos(check.interval_ms), "Timeout": nanos(check.timeout_ms), "Retries": check.retries,
        "StartPeriod": nanos(check.start_period_ms), "StartInterval": nanos(check.start_interval_ms),
    }))
}

fn container(spec: &ServiceSpec, options: &ContainerOptions) -> Value {
    let variables: Value = spec
        .environment
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let hosts = options
        .extra_hosts
        .iter()
        .filter_map(|pair| pair.split_once('='));
    let hosts: Value = hosts
        .map(|(name, address)| format!("{address} {name}"))
        .collect();
    let ulimits: Value = options
        .ulimits
        .iter()
        .map(|(name, limit)| json!({"Name": name, "Soft": limit.soft(), "Hard": limit.hard()}))
        .collect();
    json!({
        "Image": image(spec), "Labels": spec.labels, "Command": spec.entrypoint, "Args": spec.command,
        "Hostname": spec.hostname, "Env": variables, "Dir": spec.working_dir, "User": spec.user,
        "Groups": options.group_add, "Init": options.init, "StopSignal": spec.stop_signal, "TTY": options.tty,
        "OpenStdin": options.stdin_open, "ReadOnly": options.read_only, "Mounts": mounts(spec, options),
        "StopGracePeriod": spec.stop_grace_ms.map(nanos), "Healthcheck": health(spec), "Hosts": hosts,
        "DNSConfig": {"Nameservers": options.dns, "Search": options.dns_search, "Options": options.dns_opt},
        "Sysctls": options.sysctls, "CapabilityAdd": options.cap_add, "CapabilityDrop": options.cap_drop,
        "Ulimits": ulimits, "OomScoreAdj": options.oom_score_adj,
    })
}

fn mounts(spec: &ServiceSpec, options: &ContainerOptions) -> Value {
    let volumes = spec.volumes.iter().map(|mount| {
        let driver = options.volume_drivers.get(&mount.source).filter(|one| one.driver != DockerRecord::ENGINE_VOLUME);
        json!({
            "Type": if mount.kind().is_bind() { "bind" } else { "volume" }, "Target": mount.target, "ReadOnly": mount.read_only,
            "Source": (mount.kind() != MountKind::Anonymous).then(|| crate::volumes::source(mount)),
            "VolumeOptions": driver.map(|one| json!({"DriverConfig": {"Name": one.driver, "Options": one.options}})),
        })
    });
    let in_memory = options.tmpfs_volumes.iter().map(|mount| {
        json!({
            "Type": "tmpfs", "Target": mount.target, "ReadOnly": mount.read_only,
            "TmpfsOptions": {"SizeBytes": mount.size, "Mode": mount.mode},
        })
    });
    volumes.chain(in_memory).collect()
}

fn files(
    cluster: &Cluster,
    service: &ServiceKey,
    (kind, word): (ItemKind, &str),
    mounts: &[FileMount],
) -> Value {
    let shown = mounts.iter().filter_map(|mount| {
        let key = mount.item(service.namespace()).ok()?;
        // A client can take only the mounts away that it sees, so one of a missing item is shown too.
        let (id, name) = match cluster.desired.items.of(kind).get(&key) {
            Some(item) => {
                let ListedItem { id, name, .. } = ListedItem::new(kind, &key, item);
                (id, name)
            }
            None => (
                id_of(format!("{kind} {key}")),
                prefixed(key.namespace(), key.name()),
            ),
        };
        let [uid, gid] = [mount.uid, mount.gid].map(|id| id.unwrap_or(0).to_string());
        let file = json!({"Name": mount.target(), "UID": uid, "GID": gid, "Mode": mount.mode.unwrap_or(0o444)});
        Some(json!({"File": file, format!("{word}ID"): id, format!("{word}Name"): name}))
    });
    shown.collect()
}
