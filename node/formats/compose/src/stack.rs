//! What the reader of Compose files and the translator of Swarm's specifications must agree on, so that a stack means
//! the same through both.

mod labels;
mod spelling;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dunlin_state::model::{
    Constraint, ConstraintOp, DockerRecord, Job, Protocol, RestartCondition, RestartPolicy,
    ServiceSpec,
};

pub use self::labels::{apply_labels, ignored_labels};
pub use self::spelling::respell;
use crate::ports::PlacedPort;
use crate::read::View;

/// Swarm's default for the delay of a restart, and for `monitor`.
pub const PAUSE_MS: u64 = 5_000;
/// The ports that Swarm chooses from.
pub const DYNAMIC_PORTS: Range<u16> = 30_000..32_768;
/// In a stack, these paths mean Dunlin's socket.
pub const ENGINE_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
const DAY_MS: u64 = 86_400_000;

/// The parts of a service's entry that its specification does not show.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    /// The keys below `deploy` and `x-dunlin`, two levels deep, such as `restart_policy.delay`.
    pub keys: BTreeSet<String>,
    pub service_labels: BTreeMap<String, String>,
    pub container_labels: BTreeSet<String>,
    /// The entries of `ports`, without those of `expose`.
    pub ports: BTreeSet<(u16, Protocol)>,
}

impl Written {
    pub(crate) fn of(
        service: &View<'_>,
        (of_service, of_container): (&BTreeMap<String, String>, &BTreeMap<String, String>),
        ports: &[PlacedPort],
    ) -> Self {
        let sections = service
            .pairs()
            .into_iter()
            .filter(|(key, _)| ["deploy", "x-dunlin"].contains(key));
        let mut keys = BTreeSet::new();
        for (key, field) in sections
            .flat_map(|(_, section)| section.pairs())
            .filter(|(key, _)| *key != "labels")
        {
            keys.insert(key.to_owned());
            keys.extend(
                field
                    .pairs()
                    .iter()
                    .map(|(inner, _)| format!("{key}.{inner}")),
            );
        }
        let listed = ports
            .iter()
            .filter(|port| port.path.starts_with(&format!("{}.ports", service.path)));
        Self {
            keys,
            service_labels: of_service.clone(),
            container_labels: of_container.keys().cloned().collect(),
            ports: listed
                .map(|port| (port.spec.target, port.spec.protocol))
                .collect(),
        }
    }
}

/// Docker's name for a service, network, volume, secret or config of a project.
pub fn prefixed(project: &str, name: &str) -> String {
    format!("{project}_{name}")
}

/// The name in the file, from Docker's.
pub fn unprefixed<'a>(project: &str, name: &'a str) -> &'a str {
    name.strip_prefix(&prefixed(project, "")).unwrap_or(name)
}

pub fn role_constraint(is_manager: bool) -> Constraint {
    let key = format!("{}{}", Constraint::DEVICE_PREFIX, DockerRecord::MANAGER);
    Constraint::new(key, ConstraintOp::Equal, if is_manager { "1" } else { "0" })
}

/// A window of zero is Swarm's default.
pub fn restart(
    condition: RestartCondition,
    delay_ms: u64,
    max_attempts: Option<u32>,
    window_ms: u64,
) -> RestartPolicy {
    RestartPolicy {
        condition,
        // Without any delay, a program that crashes would keep its engine busy.
        delay_ms: delay_ms.max(100),
        max_attempts,
        window_ms: match (window_ms, max_attempts) {
            (0, None) => RestartPolicy::default().window_ms,
            // Swarm counts all attempts then.
            (0, Some(_)) => 365 * DAY_MS,
            (window, _) => window,
        },
    }
}

pub fn job(restart: &RestartPolicy) -> Job {
    const MAX_RETRIES: u32 = 1_000;
    let retries = match restart.condition {
        RestartCondition::Never => 0,
        _ => restart.max_attempts.unwrap_or(MAX_RETRIES).min(MAX_RETRIES),
    };
    Job {
        retries,
        backoff_ms: restart.delay_ms,
        ttl_ms: DAY_MS,
        ..Job::default()
    }
}

/// Whether Dunlin's proxy follows the labels that a stack has for another proxy. They do not show that proxy's own
/// settings, such as a login for all sites, so the stack must ask for it.
pub fn wants_routes(labels: &BTreeMap<String, String>, present: &ServiceSpec) -> bool {
    match labels.get(DockerRecord::PROXY) {
        Some(value) => value == "true",
        None => crate::migration::has_unasked_routes(present),
    }
}

pub fn unrouted_note(host: &str) -> String {
    format!(
        "Dunlin's HTTP proxy leaves {host} to the stack's own proxy; the label dunlin.proxy=true lets it answer, and =false ends this note"
    )
}

/// Expands the templates about the service. Each node expands those about itself and the task.
pub fn fill_in<'a>(
    text: &str,
    (name, id): (&str, &str),
    label: impl Fn(&str) -> &'a str,
) -> String {
    // More than the variables of a service may have.
    const MAX_BYTES: usize = 64 * 1024;
    let mut parts = text.split("{{");
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let known = part
            .split_once("}}")
            .filter(|_| filled.len() < MAX_BYTES)
            .and_then(|(inner, rest)| {
                let value = match inner.split_whitespace().collect::<Vec<_>>()[..] {
                    [".Service.Name"] => name,
                    [".Service.ID"] => id,
                    [".Task.Slot"] => "{{.Task.Slot}}",
                    [".Task.Name"] => &[name, "{{.Task.Slot}}", "{{.Task.ID}}"].join("."),
                    ["index", ".Service.Labels", key] => label(key.trim_matches('"')),
                    [field] => label(field.strip_prefix(".Service.Labels.")?),
                    _ => return None,
                };
                Some([value, rest].concat())
            });
        filled += &known.unwrap_or_else(|| ["{{", part].concat());
    }
    filled
}
