//! `dunlin ps --filter` and `--format`, with the syntax of `docker ps`.

use std::str::FromStr;

use dunlin_api::{NodeState, Replica, ServiceSummary};
use dunlin_state::model::{Health, ImageRef, Phase};
use serde_json::{Value, json};

use super::show;
use crate::context::Context;

/// A condition on replicas: `KEY=VALUE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    key: Key,
    value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Key {
    Name,
    Id,
    Status,
    Health,
    Node,
    Service,
    Project,
    Image,
}

const KEYS: &[(&str, Key)] = &[
    ("name", Key::Name),
    ("id", Key::Id),
    ("status", Key::Status),
    ("health", Key::Health),
    ("node", Key::Node),
    ("service", Key::Service),
    ("project", Key::Project),
    ("ancestor", Key::Image),
];

/// The labels that Docker's own tools use for services and projects.
const LABELS: &[(&str, Key)] = &[
    ("com.docker.compose.service", Key::Service),
    ("com.docker.compose.project", Key::Project),
    ("com.docker.stack.namespace", Key::Project),
    ("com.docker.swarm.service.name", Key::Service),
];

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        let (keys, key, value) = match (key, value.split_once('=')) {
            ("label", Some((label, value))) => (LABELS, label, value),
            _ => (KEYS, key, value),
        };
        let found = keys.iter().find(|(word, _)| *word == key);
        match found {
            Some((_, key)) if !value.is_empty() => Ok(Self {
                key: *key,
                value: value.to_owned(),
            }),
            _ => {
                let words: Vec<&str> = KEYS.iter().map(|(word, _)| *word).collect();
                Err(format!(
                    "'{text}' is not a filter; write KEY=VALUE with one of {}",
                    words.join(", ")
                ))
            }
        }
    }
}

/// Whether a replica passes the filters: as in Docker, at least one filter of each given key must match.
pub(super) fn is_chosen(
    filters: &[Filter],
    replica: &Replica,
    service: Option<&ServiceSummary>,
) -> bool {
    filters.iter().all(|filter| {
        let mut same_key = filters.iter().filter(|other| other.key == filter.key);
        same_key.any(|filter| filter.holds(replica, service))
    })
}

impl Filter {
    fn holds(&self, replica: &Replica, service: Option<&ServiceSummary>) -> bool {
        let value = self.value.as_str();
        match self.key {
            Key::Name => show::slot_name(replica.service.name(), replica.slot).contains(value),
            Key::Id => {
                let id = replica.workload.as_deref();
                id.is_some_and(|id| id.starts_with(value))
            }
            Key::Status => state(replica) == value,
            Key::Health => health(replica) == value,
            Key::Node => replica.node_name.eq_ignore_ascii_case(value),
            Key::Service => replica.service.name() == value,
            Key::Project => project(replica, service) == value,
            Key::Image => service.is_some_and(|service| {
                let image = ImageRef::shown(&service.image);
                image == value || ImageRef::new(image).name == value
            }),
        }
    }
}

fn project<'r>(replica: &'r Replica, service: Option<&'r ServiceSummary>) -> &'r str {
    match service {
        Some(service) => crate::commands::ls::project(service),
        None => replica.service.namespace(),
    }
}

/// The replica's state under Docker's names for container states.
fn state(replica: &Replica) -> &'static str {
    match (replica.node_state, replica.phase) {
        (NodeState::Down | NodeState::Left, _) => "dead",
        (_, Phase::Claimed | Phase::Preparing | Phase::Starting) => "created",
        (_, Phase::Running) => "running",
        (_, Phase::BackOff | Phase::CrashLoop) => "restarting",
        (_, Phase::Completed | Phase::Failed) => "exited",
        (_, Phase::Stopping) => "removing",
    }
}

fn health(replica: &Replica) -> &'static str {
    match replica.health {
        Some(Health::Starting) => "starting",
        Some(Health::Healthy) => "healthy",
        Some(Health::Unhealthy) => "unhealthy",
        None => "none",
    }
}

/// Describes a replica with the fields that `docker ps` templates use.
pub(super) fn described(
    replica: &Replica,
    service: Option<&ServiceSummary>,
    context: &Context,
) -> Value {
    let since = context.out.age(replica.started_at.unwrap_or(replica.since));
    let code = replica.last_exit.as_ref().map(|exit| exit.code);
    let status = match (state(replica), replica.health, code) {
        ("running", Some(Health::Starting), _) => format!("Up {since} (health: starting)"),
        ("running", Some(_), _) => format!("Up {since} ({})", health(replica)),
        ("running", None, _) => format!("Up {since}"),
        ("exited", _, code) => format!("Exited ({}) {since} ago", code.unwrap_or(0)),
        ("restarting", _, Some(code)) => format!("Restarting ({code}) {since} ago"),
        (state, ..) => format!("{}{}", state[..1].to_uppercase(), &state[1..]),
    };
    let (image, command, ports) = service.map_or_else(Default::default, |service| {
        let image = ImageRef::shown(&service.image).to_owned();
        (
            image,
            service.command.join(" "),
            show::ports(&service.ports),
        )
    });
    json!({
        "ID": replica.workload.as_deref().map(show::short),
        "Names": show::slot_name(replica.service.name(), replica.slot),
        "Image": image,
        "Command": command,
        "CreatedAt": crate::output::timestamp(replica.since),
        "RunningFor": format!("{since} ago"),
        "Ports": ports,
        "State": state(replica),
        "Status": status,
        "Health": health(replica),
        "Node": replica.node_name,
        "Service": replica.service.name(),
        "Project": project(replica, service),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_those_of_docker() {
        let parsed = |text: &str| text.parse::<Filter>().map(|filter| filter.key);
        assert_eq!(parsed("name=web"), Ok(Key::Name));
        assert_eq!(
            parsed("label=com.docker.compose.project=shop"),
            Ok(Key::Project)
        );
        for text in ["name", "colour=red", "label=tier=1"] {
            let refused = parsed(text).unwrap_err();
            assert!(refused.contains("one of name, id"), "{refused}");
        }
    }
}
