//! `depends_on`: dependencies between services.

use std::collections::BTreeMap;

use dunlin_state::desired::dependency_cycle;
use dunlin_state::model::{Condition, Dependency, ServiceKey, ServiceSpec};

use super::fault::Position;
use super::names;
use super::read::View;
use super::report::Report;
use super::service::Read;
use super::suggest::closest;
use super::support::DEPENDS_ON;

const CONDITIONS: &[(&str, Condition)] = &[
    ("service_started", Condition::ServiceStarted),
    ("service_healthy", Condition::ServiceHealthy),
    (
        "service_completed_successfully",
        Condition::ServiceCompletedSuccessfully,
    ),
];

/// A dependency and where it is written.
pub(super) struct Placed {
    pub(super) dependency: Dependency,
    /// Whether the dependent service restarts when the dependency changes.
    pub(super) restart: bool,
    at: Position,
    path: String,
}

/// Reads `depends_on`: a list of names, or a mapping with conditions.
pub(super) fn depends_on(report: &mut Report, key: &ServiceKey, view: &View<'_>) -> Vec<Placed> {
    let mut found: Vec<Placed> = Vec::new();
    if view.is_list() {
        for item in report.list(view) {
            let service = report.parsed(&item, |text| names::key(key.namespace(), text));
            found.extend(service.map(|service| Placed {
                dependency: Dependency {
                    service,
                    condition: Condition::default(),
                    required: true,
                },
                restart: false,
                at: item.at(),
                path: item.path.clone(),
            }));
        }
        return found;
    }
    for (name, item) in report.mapping(view) {
        let service = match names::key(key.namespace(), name) {
            Ok(service) => service,
            Err(message) => {
                report.error(item.key_at, &item.path, message);
                continue;
            }
        };
        let mut dependency = Dependency {
            service,
            condition: Condition::default(),
            required: true,
        };
        let mut restart = false;
        if !item.is_null() {
            for (key, field) in report.section(&item, &DEPENDS_ON) {
                match key {
                    "condition" => {
                        let condition = report.choice(&field, CONDITIONS);
                        dependency.condition = condition.unwrap_or_default();
                    }
                    "required" => {
                        dependency.required = report.flag(&field).unwrap_or(true);
                    }
                    "restart" => restart = report.flag(&field).unwrap_or(false),
                    _ => report.unhandled(&field),
                }
            }
        }
        found.push(Placed {
            dependency,
            restart,
            at: item.key_at,
            path: item.path.clone(),
        });
    }
    found
}

/// Adds a dependency that another key implies, such as `links`, unless it is already listed.
pub(super) fn implied(
    found: &mut Vec<Placed>,
    service: ServiceKey,
    restart: bool,
    field: &View<'_>,
) {
    if found
        .iter()
        .any(|placed| placed.dependency.service == service)
    {
        return;
    }
    found.push(Placed {
        dependency: Dependency {
            service,
            condition: Condition::default(),
            required: true,
        },
        restart,
        at: field.at(),
        path: field.path.clone(),
    });
}

/// Checks that the dependencies of all services of a file exist and form no cycle. `left_out` lists the services that
/// were left out because of their profiles.
pub(super) fn check(report: &mut Report, read: &mut [Read], left_out: &[ServiceKey]) {
    let names: Vec<ServiceKey> = read.iter().map(|r| r.service.key.clone()).collect();
    for one in read.iter_mut() {
        let namespace = one.service.key.namespace().to_owned();
        let mut kept = Vec::new();
        for placed in std::mem::take(&mut one.depends_on) {
            let wanted = &placed.dependency.service;
            // An optional dependency that a profile leaves out may be deployed later.
            let may_come = left_out.contains(wanted) && !placed.dependency.required;
            let is_elsewhere = wanted.namespace() != namespace;
            let known = names.contains(wanted) || is_elsewhere || may_come;
            if known {
                kept.push(placed);
            } else if placed.dependency.required {
                missing(report, &placed, &names, left_out.contains(wanted));
            }
        }
        let dependencies = kept.iter().map(|placed| placed.dependency.clone());
        one.service.spec.depends_on = dependencies.collect();
        let restarting = kept.iter().filter(|placed| placed.restart);
        one.service.written.restarts_with = restarting
            .map(|placed| placed.dependency.service.clone())
            .collect();
        one.depends_on = kept;
    }
    let specs: BTreeMap<&ServiceKey, &ServiceSpec> = read
        .iter()
        .map(|one| (&one.service.key, &one.service.spec))
        .collect();
    let spec = |key: &ServiceKey| specs.get(key).copied();
    for one in read.iter() {
        let Some(cycle) = dependency_cycle(&one.service.key, spec) else {
            continue;
        };
        let next = cycle.get(1).or(cycle.first());
        let place = one.depends_on.iter().find(|placed| {
            cycle.first() == Some(&one.service.key)
                && Some(&placed.dependency.service) == next
                && report.is_about(&placed.path)
        });
        if let Some(place) = place {
            let names: Vec<&str> = cycle
                .iter()
                .chain(&cycle[..1])
                .map(ServiceKey::name)
                .collect();
            let text = format!(
                "these services would wait for each other for ever: {}",
                names.join(" -> ")
            );
            let hint = "remove one of these dependencies";
            report.error_hint(place.at, &place.path, text, hint);
            // Report one cycle only: the same cycle would be found from each of its services.
            return;
        }
    }
}

fn missing(report: &mut Report, placed: &Placed, names: &[ServiceKey], left_out: bool) {
    let name = placed.dependency.service.name();
    if left_out {
        let text = format!("the service '{name}' is left out, as its profiles are not active");
        let hint = "add one of them to COMPOSE_PROFILES, or write 'required: false'";
        report.error_hint(placed.at, &placed.path, text, hint);
        return;
    }
    let text = format!("the file has no service '{name}' to depend on");
    let hint = match closest(name, names.iter().map(ServiceKey::name)) {
        Some(near) => format!("did you mean '{near}'?"),
        None => "name a service of this file, or 'namespace/name' of another namespace".to_owned(),
    };
    report.error_hint(placed.at, &placed.path, text, hint);
}
