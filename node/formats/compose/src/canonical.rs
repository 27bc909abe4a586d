//! The canonical model of a project, in Compose syntax, as `docker compose config` prints it.
//!
//! The model is built from the specifications that the cluster would receive, not from the file, so it contains only
//! the settings that Dunlin honours. Only names come from the file, where the cluster uses different ones.

mod deploy;
mod mounts;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use dunlin_state::model::{
    Condition, ContainerOptions, DEFAULT_NETWORK, HealthCheck, HealthTest, HealthTimes,
    NetworkMode, PortSpec, Protocol, PublishMode, RestartCondition, RestartPolicy, ServiceKey,
    Ulimit,
};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::networks::MTU;
use super::{Membership, Project, ProjectService, blkio, passed};

/// The canonical model of a project. Dollar signs are doubled, so that the model can be read as a Compose file.
pub fn canonical(project: &Project) -> Value {
    let whole = project.services.iter();
    let whole = whole.filter(|service| service.written.step_of.is_none());
    let names: BTreeMap<&ServiceKey, &str> = whole
        .clone()
        .map(|service| (&service.key, service.written.name.as_str()))
        .collect();
    let services = whole.map(|one| {
        let name = one.written.name.clone();
        (name, Value::Object(service(one, project, &names)))
    });
    let mut model = Map::new();
    put(&mut model, "name", json!(project.name));
    put(&mut model, "services", Value::Object(services.collect()));
    put(&mut model, "networks", networks(project));
    put(&mut model, "volumes", mounts::volumes(project));
    for kind in dunlin_state::model::ItemKind::ALL {
        put(
            &mut model,
            &format!("{kind}s"),
            mounts::items(project, kind),
        );
    }
    let mut model = Value::Object(model);
    passed::add(&mut model, &project.passed);
    escaped(model)
}

/// Serializes a model with its keys in Docker Compose's order, so that the two outputs can be compared as text.
#[derive(Debug)]
pub struct InOrder<'m>(pub &'m Value);

/// Keys that are not sorted alphabetically: they come before all others, in this order.
const ORDER: [&str; 5] = ["subnet", "gateway", "ip_range", "driver", "config"];

impl Serialize for InOrder<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(fields) => {
                let place = |key: &str| ORDER.iter().position(|known| *known == key);
                let mut fields: Vec<(&String, &Value)> = fields.iter().collect();
                fields.sort_by_key(|(key, _)| place(key).unwrap_or(ORDER.len()));
                serializer.collect_map(fields.into_iter().map(|(key, value)| (key, InOrder(value))))
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(InOrder)),
            other => other.serialize(serializer),
        }
    }
}

/// Adds a key unless its value is null, false or empty.
fn put(into: &mut Map<String, Value>, key: &str, value: Value) {
    let is_empty = match &value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    };
    if !is_empty {
        into.insert(key.to_owned(), value);
    }
}

fn escaped(value: Value) -> Value {
    match value {
        Value::String(text) => Value::String(text.replace('$', "$$")),
        Value::Array(items) => Value::Array(items.into_iter().map(escaped).collect()),
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let fields = fields.map(|(key, value)| (key.replace('$', "$$"), escaped(value)));
            Value::Object(fields.collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

fn service(
    one: &ProjectService,
    project: &Project,
    names: &BTreeMap<&ServiceKey, &str>,
) -> Map<String, Value> {
    let spec = &one.spec;
    let mut out = Map::new();
    if let Some(options) = &spec.container {
        container(&mut out, options, project);
    }
    program(one, &mut out);
    put(&mut out, "environment", json!(spec.environment));
    put(&mut out, "labels", json!(spec.labels));
    put(&mut out, "user", json!(spec.user));
    put(&mut out, "working_dir", json!(spec.working_dir));
    put(&mut out, "hostname", json!(spec.hostname));
    put(&mut out, "stop_signal", json!(spec.stop_signal));
    put(
        &mut out,
        "stop_grace_period",
        json!(spec.stop_grace_ms.map(duration)),
    );
    put(&mut out, "restart", json!(restart(one)));
    put(
        &mut out,
        "platform",
        json!(deploy::platform(&spec.placement)),
    );
    put(
        &mut out,
        "healthcheck",
        match (&spec.health, &spec.container) {
            (Some(check), _) => health(check),
            (None, Some(options)) => options.image_health.as_ref().map(times).unwrap_or_default(),
            (None, None) => Value::Null,
        },
    );
    let ports = spec.ports.iter().flat_map(published).collect();
    put(&mut out, "ports", Value::Array(ports));
    let exposed = spec.ports.iter().filter(|port| port.published.is_none());
    put(&mut out, "expose", exposed.map(exposed_port).collect());
    put(&mut out, "volumes", mounts::mounts(one, project));
    let named = &one.written.file_names;
    let secrets = mounts::files(&spec.secrets, "/run/secrets/", named);
    put(&mut out, "secrets", secrets);
    put(
        &mut out,
        "configs",
        mounts::files(&spec.configs, "/", named),
    );
    let steps = project.services.iter();
    let steps = steps.filter(|step| step.written.step_of.as_ref() == Some(&one.key));
    let keys: Vec<&ServiceKey> = steps.clone().map(|step| &step.key).collect();
    put(&mut out, "depends_on", depends_on(one, names, &keys));
    let steps = steps.filter_map(|step| pre_start(step, one, project, names));
    put(&mut out, "pre_start", steps.collect());
    put(&mut out, "deploy", Value::Object(deploy::deploy(one)));
    as_written(one, project, &mut out);
    out
}

/// Writes the settings for which the cluster uses other names than the file, with the file's names.
fn as_written(one: &ProjectService, project: &Project, out: &mut Map<String, Value>) {
    let written = &one.written;
    put(out, "external_links", json!(written.external_links));
    put(
        out,
        "dns_search",
        json!(written.has_no_search.then_some([""])),
    );
    put(out, "volumes_from", json!(written.volumes_from));
    // Any other mode is already expressed by the container options.
    let is_usual = |mode: &&String| matches!(mode.as_str(), "bridge" | "default");
    let is_other = out.contains_key("network_mode");
    let mode = written.network_mode.as_ref();
    let mode = mode.filter(|mode| is_other || is_usual(mode));
    put(out, "network_mode", json!(mode));
    put(out, "pull_policy", json!(written.pull));
    // The default, unless the file sets another policy.
    out.entry("pull_policy").or_insert_with(|| json!("missing"));
    if !out.contains_key("network_mode") {
        put(out, "networks", joined(one));
    }
    let known = |name: &String| is_known_by(one, name);
    let container_name = written.container_name.as_ref().filter(|name| known(name));
    put(out, "container_name", json!(container_name));
    let links = written
        .links
        .iter()
        .filter(|link| is_linked(link, project, &one.key));
    put(out, "links", links.cloned().collect());
}

fn program(one: &ProjectService, out: &mut Map<String, Value>) {
    let (spec, written) = (&one.spec, &one.written);
    let cleared = |flag: fn(&ContainerOptions) -> bool| spec.container.as_deref().is_some_and(flag);
    let words = |list: &[String], cleared: bool| match (list.is_empty(), cleared) {
        (true, false) => Value::Null,
        (true, true) | (false, _) => json!(list),
    };
    out.insert(
        "command".to_owned(),
        words(&spec.command, cleared(|o| o.no_command)),
    );
    let entrypoint = words(&spec.entrypoint, cleared(|o| o.no_entrypoint));
    out.insert("entrypoint".to_owned(), entrypoint);
    put(
        out,
        "image",
        json!(written.has_image.then_some(&spec.image)),
    );
    put(
        out,
        "build",
        one.build.as_ref().map(deploy::build).unwrap_or_default(),
    );
}

fn is_known_by(one: &ProjectService, name: &str) -> bool {
    let mut further = one.spec.traffic.names.iter();
    name.eq_ignore_ascii_case(one.key.name()) || further.any(|known| known == name)
}

fn is_linked(link: &str, project: &Project, from: &ServiceKey) -> bool {
    let (service, alias) = link.split_once(':').unwrap_or((link, link));
    let key = super::names::key(from.namespace(), service).ok();
    let target = project
        .services
        .iter()
        .find(|one| Some(&one.key) == key.as_ref());
    target.is_some_and(|target| is_known_by(target, alias))
}

/// Writes the container's options; most already have Compose's names.
fn container(out: &mut Map<String, Value>, options: &ContainerOptions, project: &Project) {
    let written = |label: &str| {
        let mut services = project.services.iter();
        let service = services.find(|one| one.key.name() == label);
        service
            .map_or(label, |one| one.written.name.as_str())
            .to_owned()
    };
    let Ok(Value::Object(fields)) = serde_json::to_value(options) else {
        return;
    };
    let others = [
        "blkio_config",
        "image_health",
        "mounts",
        "network_mode",
        "network_options",
        "no_command",
        "no_entrypoint",
        "pull_policy",
        "reserved_devices",
        "tmpfs_volumes",
        "ulimits",
        "volume_drivers",
    ];
    out.extend(
        fields
            .into_iter()
            .filter(|(key, _)| !others.contains(&key.as_str())),
    );
    put(out, "ulimits", ulimits(&options.ulimits));
    if let Some(config) = &options.blkio_config {
        put(out, "blkio_config", blkio::canonical(config));
    }
    let network = match &options.network_mode {
        None => None,
        Some(NetworkMode::Host) => Some("host".to_owned()),
        Some(NetworkMode::None) => Some("none".to_owned()),
        Some(NetworkMode::Service(name)) => Some(format!("service:{}", written(name))),
    };
    put(out, "network_mode", json!(network));
    for (key, mode) in [("ipc", &options.ipc), ("pid", &options.pid)] {
        let of = ContainerOptions::OF_SERVICE;
        if let Some(name) = mode.as_ref().and_then(|mode| mode.strip_prefix(of)) {
            put(out, key, json!(format!("{of}{}", written(name))));
        }
    }
}

fn ulimits(limits: &BTreeMap<String, Ulimit>) -> Value {
    let limits = limits.iter();
    limits
        .map(|(name, limit)| (name.clone(), ulimit(*limit)))
        .collect()
}

/// Docker Compose omits a limit of 0 and prints an empty mapping for it.
fn ulimit(limit: Ulimit) -> Value {
    match limit {
        Ulimit::Both(0) => json!({}),
        Ulimit::Both(limit) => json!(limit),
        Ulimit::Each { soft, hard } => {
            let each = [("soft", soft), ("hard", hard)].into_iter();
            let each = each.filter(|(_, limit)| *limit != 0);
            let each = each.map(|(name, limit)| (name.to_owned(), json!(limit)));
            Value::Object(each.collect())
        }
    }
}

/// The `restart` value as written in the file if it matches the effective policy, otherwise the value that does.
fn restart(one: &ProjectService) -> Option<String> {
    let RestartPolicy {
        condition,
        max_attempts,
        ..
    } = &one.spec.restart;
    let written = one.written.restart.clone();
    if one.spec.job.is_some() && *condition == RestartCondition::Any {
        return None;
    }
    written.or_else(|| {
        one.written
            .condition
            .is_none()
            .then(|| match (condition, max_attempts) {
                (RestartCondition::Never, _) => "no".to_owned(),
                (RestartCondition::Any, _) => "always".to_owned(),
                (RestartCondition::OnFailure, None) => "on-failure".to_owned(),
                (RestartCondition::OnFailure, Some(most)) => format!("on-failure:{most}"),
            })
    })
}

/// A duration as Go writes it: `1m30s`, `1.5s`, `500ms`.
fn duration(ms: u64) -> String {
    let (hours, minutes, rest) = (ms / 3_600_000, ms / 60_000 % 60, ms % 60_000);
    let mut text = String::new();
    if hours > 0 {
        // Writing to a string cannot fail.
        let _ = write!(text, "{hours}h");
    }
    if hours > 0 || minutes > 0 {
        let _ = write!(text, "{minutes}m");
    }
    if ms > 0 && ms < 1_000 {
        let _ = write!(text, "{ms}ms");
    } else {
        let fraction = format!(".{:03}", rest % 1_000);
        let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
        let _ = write!(text, "{}{fraction}s", rest / 1_000);
    }
    text
}

fn health(check: &HealthCheck) -> Value {
    let words = |lead: &str, words: &[String]| {
        let lead = std::iter::once(lead.to_owned());
        lead.chain(words.iter().cloned()).collect::<Vec<_>>()
    };
    let test = match &check.test {
        HealthTest::None => return json!({"disable": true, "test": ["NONE"]}),
        // A shell command with arguments of its own.
        HealthTest::Exec(command) if command.starts_with(&["/bin/sh".into(), "-c".into()]) => {
            words("CMD-SHELL", &command[2..])
        }
        HealthTest::Exec(command) => words("CMD", command),
        HealthTest::Shell(line) => words("CMD-SHELL", std::slice::from_ref(line)),
        HealthTest::Http(_) | HealthTest::Tcp(_) => return Value::Null,
    };
    let mut out = Map::new();
    put(&mut out, "test", json!(test));
    put(&mut out, "interval", json!(duration(check.interval_ms)));
    put(&mut out, "timeout", json!(duration(check.timeout_ms)));
    put(&mut out, "retries", json!(check.retries));
    for (key, ms) in [
        ("start_period", check.start_period_ms),
        ("start_interval", check.start_interval_ms),
    ] {
        put(&mut out, key, json!((ms > 0).then(|| duration(ms))));
    }
    Value::Object(out)
}

/// Formats the timing that a file sets for a health check that uses the image's test.
fn times(times: &HealthTimes) -> Value {
    let mut out = Map::new();
    for (key, ms) in [
        ("interval", times.interval_ms),
        ("timeout", times.timeout_ms),
        ("start_period", times.start_period_ms),
        ("start_interval", times.start_interval_ms),
    ] {
        put(&mut out, key, json!(ms.map(duration)));
    }
    put(&mut out, "retries", json!(times.retries));
    Value::Object(out)
}

fn protocol(port: &PortSpec) -> &'static str {
    match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

fn published(port: &PortSpec) -> Vec<Value> {
    let mode = match port.publish_mode {
        PublishMode::Ingress => "ingress",
        PublishMode::Host => "host",
    };
    let one = |place: dunlin_state::model::Publication| {
        let mut out = Map::new();
        put(&mut out, "mode", json!(mode));
        put(&mut out, "host_ip", json!(place.host_ip));
        put(&mut out, "target", json!(port.target));
        put(&mut out, "published", json!(place.port.to_string()));
        put(&mut out, "protocol", json!(protocol(port)));
        Value::Object(out)
    };
    port.publications().map(one).collect()
}

fn exposed_port(port: &PortSpec) -> Value {
    match port.protocol {
        Protocol::Tcp => json!(port.target.to_string()),
        Protocol::Udp => json!(format!("{}/{}", port.target, protocol(port))),
    }
}

/// The image of a step, and the values that its own keys have after the merge with its service.
fn pre_start(
    one: &ProjectService,
    whole: &ProjectService,
    project: &Project,
    names: &BTreeMap<&ServiceKey, &str>,
) -> Option<Value> {
    let step = one.written.step.as_ref()?;
    let spec = &one.spec;
    let all = service(one, project, names);
    let mut out = Map::new();
    let has_image = one.written.has_image || whole.written.has_image;
    put(&mut out, "image", json!(has_image.then_some(&spec.image)));
    put(&mut out, "per_replica", json!(step.per_replica));
    for key in &step.keys {
        let key = match *key {
            "env_file" => "environment",
            "label_file" => "labels",
            other => other,
        };
        let value = match key {
            "cpus" => Some(json!(spec.limit.cpu_millis as f64 / 1_000.0)),
            "mem_limit" => Some(json!(spec.limit.memory.to_string())),
            "mem_reservation" => Some(json!(spec.reservation.memory.to_string())),
            "oom_kill_disable" | "privileged" | "read_only" => Some(json!(all.contains_key(key))),
            _ => all.get(key).cloned(),
        };
        out.extend(value.map(|value| (key.to_owned(), value)));
    }
    Some(Value::Object(out))
}

fn depends_on(
    one: &ProjectService,
    names: &BTreeMap<&ServiceKey, &str>,
    steps: &[&ServiceKey],
) -> Value {
    let all = one.spec.depends_on.iter();
    let written = all.filter(|dependency| !steps.contains(&&dependency.service));
    let dependencies = written.map(|dependency| {
        let condition = match dependency.condition {
            // Compose has no name for `ServiceRolledOut`.
            Condition::ServiceStarted | Condition::ServiceRolledOut => "service_started",
            Condition::ServiceHealthy => "service_healthy",
            Condition::ServiceCompletedSuccessfully => "service_completed_successfully",
        };
        let mut out = Map::new();
        put(&mut out, "condition", json!(condition));
        let restart = one.written.restarts_with.contains(&dependency.service);
        put(&mut out, "restart", json!(restart));
        out.insert("required".to_owned(), json!(dependency.required));
        let key = &dependency.service;
        let name = match names.get(key) {
            Some(name) => (*name).to_owned(),
            // A dependency that is currently left out of the project.
            None if key.namespace() == one.key.namespace() => key.name().to_owned(),
            None => key.to_string(),
        };
        (name, Value::Object(out))
    });
    Value::Object(dependencies.collect())
}

/// The networks of a service, with its aliases in each.
fn joined(one: &ProjectService) -> Value {
    if one.written.networks.is_empty() {
        return json!({ DEFAULT_NETWORK: null });
    }
    let networks = one.written.networks.iter().map(|(key, joined)| {
        let known = joined.aliases.iter().filter(|a| is_known_by(one, a));
        let mut settings = Map::new();
        put(&mut settings, "aliases", known.cloned().collect());
        let address = joined.options.ipv4_address;
        put(&mut settings, "ipv4_address", json!(address));
        put(
            &mut settings,
            "ipv6_address",
            json!(joined.options.ipv6_address),
        );
        let said = (!settings.is_empty()).then_some(Value::Object(settings));
        (key.clone(), said.unwrap_or_default())
    });
    Value::Object(networks.collect())
}

fn networks(project: &Project) -> Value {
    let mut out = Map::new();
    for one in &project.services {
        let has_none = one
            .spec
            .container
            .as_ref()
            .is_some_and(|o| o.network_mode.is_some());
        if one.written.networks.is_empty() && !has_none {
            let name = format!("{}_{DEFAULT_NETWORK}", project.name);
            out.insert(DEFAULT_NETWORK.to_owned(), json!({ "name": name }));
        }
        for (key, joined) in &one.written.networks {
            out.insert(key.clone(), network(key, joined, &project.name));
        }
    }
    Value::Object(out)
}

fn network(key: &str, joined: &Membership, project: &str) -> Value {
    let (network, options) = (&joined.network, &joined.options);
    if network.is_external() {
        return json!({"name": network.name(), "external": true});
    }
    let name = match network.name() == key {
        true => format!("{project}_{key}"),
        false => network.name().to_owned(),
    };
    let mut out = Map::new();
    put(&mut out, "name", json!(name));
    put(&mut out, "internal", json!(options.internal));
    let mtu = options.mtu.map(|mtu| json!({ MTU: mtu.to_string() }));
    put(&mut out, "driver_opts", mtu.unwrap_or_default());
    put(&mut out, "enable_ipv6", json!(options.ipv6.is_some()));
    let v4 = json!({
        "subnet": options.subnet, "ip_range": options.ip_range, "gateway": options.gateway,
    });
    let v6 = json!(options.ipv6);
    let subnets = [v4, v6].into_iter().filter_map(|subnet| {
        let mut fields = subnet.as_object()?.clone();
        fields.retain(|_, value| !value.is_null());
        (!fields.is_empty()).then_some(Value::Object(fields))
    });
    let subnets: Vec<Value> = subnets.collect();
    if !subnets.is_empty() {
        put(&mut out, "ipam", json!({ "config": subnets }));
    }
    Value::Object(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_go_does() {
        let table = [
            (0, "0s"),
            (500, "500ms"),
            (1_500, "1.5s"),
            (90_000, "1m30s"),
            (3_600_000, "1h0m0s"),
        ];
        for (ms, expected) in table {
            assert_eq!(duration(ms), expected);
        }
    }
}
