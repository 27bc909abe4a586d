//! Compares the project's values with those of its Docker Compose containers. Those may have been started from a
//! shell or an `--env-file` that this deploy lacks, and their data still has the passwords and keys from there.
//!
//! Nothing here prints a value.

use std::collections::BTreeSet;

use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Consent, Risk, RiskKind, passwords};

use super::find::{Container, Found};

/// Each service with each of its containers, running or stopped.
fn pairs<'a>(
    project: &'a Project,
    found: &'a Found,
) -> impl Iterator<Item = (&'a ProjectService, &'a Container)> {
    project.services.iter().flat_map(|service| {
        let own = found.all().filter(|one| one.service == service.key.name());
        own.map(move |container| (service, container))
    })
}

pub(super) fn risks(project: &Project, found: &Found) -> BTreeSet<Risk> {
    let has_data = |service: &str| {
        let mut own = found.all().filter(|one| one.service == service);
        own.any(|one| !one.volumes.is_empty() || !one.folders.is_empty())
    };
    let mut risks = BTreeSet::new();
    for (service, container) in pairs(project, found) {
        let old = &container.program;
        risks.extend(dunlin_deploy::emptied(project, service, Some(old)));
        let consent = Consent::default().and_labels(&service.spec);
        for password in passwords::changed(old, &service.spec) {
            let name = service.key.name();
            let other = password.host.as_deref();
            let other = other.filter(|host| found.all().any(|one| one.service == *host));
            let owner = other.unwrap_or(name);
            let place = password.place.to_string();
            let message = format!(
                "{place} of {name} has another password than under Docker Compose, which the data of {owner} may still have"
            );
            let fix = "give it the password that it has there";
            let risk = Risk::new(RiskKind::ChangedPassword, place, message, fix);
            risks.extend((has_data(owner) && !consent.allows(&risk)).then_some(risk));
        }
    }
    risks
}

/// Names the variables that get other values.
pub(super) fn note(project: &Project, found: &Found) -> Option<String> {
    let mut changed = BTreeSet::new();
    for (service, container) in pairs(project, found) {
        for (name, new) in &service.spec.environment {
            let old = container.program.environment.get(name);
            if old.is_some_and(|old| old != new) {
                changed.insert(format!("{name} of {}", container.service));
            }
        }
    }
    let changed: Vec<String> = changed.into_iter().collect();
    (!changed.is_empty()).then(|| {
        format!(
            "warning: these variables get other values than they have under Docker Compose: {}",
            changed.join(", ")
        )
    })
}
