//! Selects the services of a file that a command applies to. As in Docker Compose, faults in other services do not
//! prevent the selected ones from being deployed.

use std::collections::BTreeSet;

use dunlin_state::model::{ServiceKey, ServiceSpec};

use super::tree::join;
use super::{Project, ProjectService, names};

/// A selection of services by name, either as written in the file or as the cluster names them.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct Choice {
    pub names: Vec<String>,
    /// Whether the selection includes the dependencies of the named services.
    pub with_needed: bool,
}

impl Choice {
    /// Returns the chosen services of a project, or the first name that matches no service.
    pub fn of<'n>(&'n self, project: &Project) -> Result<BTreeSet<ServiceKey>, &'n str> {
        let mut chosen = BTreeSet::new();
        for name in &self.names {
            let label = names::label(name);
            let is_named = |service: &&ProjectService| {
                service.written.name == *name || Some(service.key.name()) == label.as_deref()
            };
            let service = project.services.iter().find(is_named).ok_or(&**name)?;
            chosen.insert(
                service
                    .written
                    .part
                    .as_ref()
                    .map_or(&service.key, |part| &part.of)
                    .clone(),
            );
        }
        if self.with_needed {
            let spec = |key: &ServiceKey| {
                project
                    .services
                    .iter()
                    .find(|one| one.key == *key)
                    .map(|one| &one.spec)
            };
            add_needed(&mut chosen, spec);
        } else {
            // The steps of a chosen service are part of that service.
            let is_part = |service: &&ProjectService| {
                let whole = service.written.step_of.as_ref();
                whole.is_some_and(|whole| chosen.contains(whole))
            };
            let steps = project.services.iter().filter(is_part);
            let steps: Vec<ServiceKey> = steps.map(|step| step.key.clone()).collect();
            chosen.extend(steps);
        }
        for service in &project.services {
            if service
                .written
                .part
                .as_ref()
                .is_some_and(|part| chosen.contains(&part.of))
            {
                chosen.insert(service.key.clone());
            }
        }
        Ok(chosen)
    }

    /// Returns the profiles to activate, in the format of `COMPOSE_PROFILES`, if the profiles of a chosen service are
    /// not active. Naming a service selects it regardless of its profiles.
    pub(super) fn profiles(&self, project: &Project) -> Option<String> {
        let labels: Vec<String> = self.names.iter().filter_map(|n| names::label(n)).collect();
        let origin = &project.origin;
        let named = origin.profiles.iter();
        let named = named.filter(|(service, _)| labels.iter().any(|l| l == service.name()));
        let wanted: Vec<&str> = named
            .flat_map(|(_, profiles)| profiles)
            .map(String::as_str)
            .collect();
        let active = origin.active_profiles.iter().map(String::as_str);
        (!wanted.is_empty()).then(|| active.chain(wanted).collect::<Vec<_>>().join(","))
    }

    /// Returns the parts of the file that are relevant to the chosen services.
    pub(super) fn focus(&self, project: &Project) -> Focus {
        let mut focus = Focus::default();
        // If a named service does not exist, that is the only fault worth reporting.
        let chosen = self.of(project).unwrap_or_default();
        for service in &project.services {
            let place = join("services", &service.written.name);
            if chosen.contains(&service.key) {
                focus.items.extend(service.written.items.iter().cloned());
                focus.services.insert(place);
            } else {
                focus.others.insert(place);
            }
        }
        focus
    }
}

/// Adds the services that the chosen ones depend on or must share a node with, transitively.
pub fn add_needed<'a>(
    chosen: &mut BTreeSet<ServiceKey>,
    spec_of: impl Fn(&ServiceKey) -> Option<&'a ServiceSpec>,
) {
    let mut open: Vec<ServiceKey> = chosen.iter().cloned().collect();
    while let Some(key) = open.pop() {
        let Some(spec) = spec_of(&key) else {
            continue;
        };
        let awaited = spec.depends_on.iter().map(|needs| &needs.service);
        let near = &spec.placement.affinity;
        let needed = awaited.chain(near).cloned();
        open.extend(needed.filter(|key| chosen.insert(key.clone())));
    }
}

/// Parts of a file, identified by key path.
#[derive(Debug, Default)]
pub(super) struct Focus {
    services: BTreeSet<String>,
    others: BTreeSet<String>,
    /// The secrets and configs of the services.
    items: BTreeSet<String>,
}

impl Focus {
    /// Whether the key path is relevant to the chosen services.
    pub(super) fn has(&self, path: &str) -> bool {
        if path.starts_with("secrets.") || path.starts_with("configs.") {
            return longest(&self.items, path) > 0;
        }
        // A service name may contain dots, and may have another service's name as a prefix.
        !path.starts_with("services.")
            || longest(&self.services, path) > longest(&self.others, path)
    }
}

/// The length of the longest key path in `places` that contains `path`.
fn longest(places: &BTreeSet<String>, path: &str) -> usize {
    let holds = |place: &&String| {
        let rest = path.strip_prefix(place.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let lengths = places.iter().filter(holds).map(String::len);
    lengths.max().unwrap_or(0)
}
