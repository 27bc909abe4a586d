//! The services of a file: their names, and what they have in common.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{PublishMode, ServiceKey, ServiceSpec};

use super::names::{self, Names};
use super::ports::{PlacedPort, collide};
use super::read::View;
use super::report::Report;
use super::service::{Read, service};
use super::{ProjectService, Scope, clustered, depend, http, job, pre_start, together, volumes};

const MAX_SERVICES: usize = 1_000;

/// Maximum memory for the variables and labels of all services, each of which may name the same large file.
const MAX_VARIABLE_BYTES: usize = 16 * 1024 * 1024;

/// Reads all services. Returns the services that are deployed, and the profiles of the others, none of which is active.
pub(super) fn services(
    report: &mut Report,
    scope: &Scope<'_>,
    namespace: &str,
    view: &View<'_>,
) -> (Vec<ProjectService>, BTreeMap<ServiceKey, Vec<String>>) {
    let all = Names::of(Some(view));
    let mut keys: BTreeMap<ServiceKey, &str> = BTreeMap::new();
    let (mut found, mut bytes) = (Vec::new(), 0);
    let mut left_out = BTreeMap::new();
    let mut published: Vec<(String, PlacedPort)> = Vec::new();
    let entries = report.mapping(view);
    if view.is_map() && entries.is_empty() {
        report.fault(view, "the file has no services");
    }
    for (count, (name, entry)) in entries.into_iter().enumerate() {
        if count == MAX_SERVICES {
            let text = format!("a file has at most {MAX_SERVICES} services");
            report.error(entry.key_at, &entry.path, text);
            break;
        }
        let key = match names::key(namespace, name) {
            Ok(key) => key,
            Err(message) => {
                report.error(entry.key_at, &entry.path, message);
                // Continue under a valid name, so that the service's other faults are reported too.
                let Ok(key) = ServiceKey::new(namespace, "unnamed") else {
                    continue;
                };
                key
            }
        };
        if let Some(other) = keys.insert(key.clone(), name) {
            let text = format!(
                "'{name}' and '{other}' are one name in the cluster: {}",
                key.name()
            );
            report.error_hint(
                entry.key_at,
                &entry.path,
                text,
                "call one of them differently",
            );
        }
        match service(report, (scope, &all), &key, &entry) {
            Some(mut read) => {
                bytes += variable_bytes(&read.service);
                if bytes > MAX_VARIABLE_BYTES {
                    let limit = MAX_VARIABLE_BYTES >> 20;
                    let text = format!("the variables of all services take more than {limit} MiB");
                    report.error(entry.key_at, "", text);
                    return Default::default();
                }
                name.clone_into(&mut read.service.written.name);
                names::add(
                    report,
                    &entry,
                    name,
                    &key,
                    &mut read.service.spec.traffic.names,
                );
                let ports = std::mem::take(&mut read.ports);
                check_ports(report, &mut published, name, ports);
                found.push(read);
            }
            None => drop(left_out.insert(key, profiles(&entry))),
        }
    }
    let keys: Vec<ServiceKey> = left_out.keys().cloned().collect();
    volumes::assign_commands(report, scope, &mut found);
    (linked(report, scope, found, &keys), left_out)
}

/// Resolves what the services say about each other.
fn linked(
    report: &mut Report,
    scope: &Scope<'_>,
    mut found: Vec<Read>,
    left_out: &[ServiceKey],
) -> Vec<ProjectService> {
    depend::check(report, &mut found, left_out);
    job::by_dependents(report, &mut found);
    together::link(report, &mut found);
    together::share_volumes(&mut found);
    together::stay_near(report, &mut found);
    together::restart(&mut found);
    together::share_constraints(&mut found);
    clustered::recognize(&mut found);
    for Read { service, .. } in &mut found {
        if let Some(standby) = scope.standby {
            volumes::add_standbys(&mut service.spec, standby);
        }
        service.spec.prepare_failover();
    }
    http::of_other_proxies(report, &mut found);
    super::pods::link(report, &mut found);
    let places = found
        .iter()
        .map(|read| (read.service.key.clone(), (read.at, read.path.clone())))
        .collect();
    let all = pre_start::Services::of(&found);
    let found = found.into_iter();
    let found = found.flat_map(|read| pre_start::with_steps(report, read, &all));
    let services: Vec<_> = found.collect();
    super::pods::check(report, &services, &places);
    services
}

fn variable_bytes(service: &ProjectService) -> usize {
    const OVERHEAD: usize = 64;
    let bytes = |spec: &ServiceSpec| -> usize {
        let all = spec.environment.iter().chain(&spec.labels);
        all.map(|(name, value)| name.len() + value.len() + OVERHEAD)
            .sum()
    };
    let of_service = bytes(&service.spec);
    // Each step gets a copy.
    let steps = service.written.pre_start.iter();
    let of_steps: usize = steps.map(|step| of_service + bytes(&step.own)).sum();
    of_service + of_steps
}

fn profiles(service: &View<'_>) -> Vec<String> {
    let fields = service.pairs();
    let field = fields.iter().find(|(key, _)| *key == "profiles");
    let texts = field.map(|(_, field)| field.texts_as_written());
    let texts = texts.unwrap_or_default().into_iter();
    texts.map(str::to_owned).collect()
}

/// Reports ports that another service of the file also publishes. Two ports in `host` mode do not conflict, because
/// they can be on different nodes.
fn check_ports(
    report: &mut Report,
    published: &mut Vec<(String, PlacedPort)>,
    service: &str,
    ports: Vec<PlacedPort>,
) {
    let host = |p: &PlacedPort| p.spec.publish_mode == PublishMode::Host;
    let is_published = |p: &PlacedPort| p.spec.published.is_some() && report.is_about(&p.path);
    let ports: Vec<PlacedPort> = ports.into_iter().filter(is_published).collect();
    for port in ports {
        let clash = published.iter().find_map(|(owner, other)| {
            let apart = host(other) && host(&port);
            let number = collide(&other.spec, &port.spec).filter(|_| !apart)?;
            Some((number, owner, other))
        });
        if let Some((number, owner, other)) = clash {
            let text = format!("port {number} is published by the service '{owner}' too");
            let related = (other.at, "it is published first");
            report.error_related(port.at, &port.path, text, related);
        } else {
            published.push((service.to_owned(), port));
        }
    }
}

pub(super) fn active_profiles(variables: &BTreeMap<String, String>) -> BTreeSet<String> {
    let list = variables.get("COMPOSE_PROFILES");
    let names = list.into_iter().flat_map(|l| l.split(',')).map(str::trim);
    names.filter(|n| !n.is_empty()).map(str::to_owned).collect()
}
