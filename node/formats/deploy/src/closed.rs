//! Warns of published ports and HTTP routes that a deploy ends, as one does that forgets an override file.

use std::collections::BTreeSet;

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{PortSpec, ServiceSpec};

/// A range of ports would fill the screen.
const SHOWN: usize = 5;

pub(crate) fn note(project: &Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let served = BTreeSet::from_iter(project.services.iter().flat_map(|one| ways_in(&one.spec)));
    for service in &project.services {
        let Some(known) = snapshot.service(&service.key) else {
            continue;
        };
        let had = ways_in(&known.spec);
        // A file that replaces one port or route with another does so on purpose, and needs no warning.
        if ways_in(&service.spec).len() >= had.len() {
            continue;
        }
        let mut ended = Vec::from_iter(had.difference(&served).map(String::as_str));
        if ended.len() > SHOWN {
            ended.splice(SHOWN.., ["and others"]);
        }
        if !ended.is_empty() {
            let (name, ended) = (service.key.name(), ended.join(", "));
            notes.push(format!("warning: '{name}' no longer answers at {ended}"));
        }
    }
}

pub(crate) fn ways_in(spec: &ServiceSpec) -> BTreeSet<String> {
    let ports = spec.ports.iter().flat_map(PortSpec::publications);
    let routes = spec.traffic.http.iter();
    ports
        .map(|published| format!("port {}", published.port))
        .chain(routes.map(|route| format!("{}{}", route.host, route.path)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{known_service, read};

    fn project(web: &str, proxy: &str) -> Project {
        let text = format!("services: {{web: {{image: a, {web}}}, proxy: {{image: b, {proxy}}}}}");
        read(&text, "/srv/shop", None, None)
    }

    #[test]
    fn only_a_way_in_that_nothing_replaces_gets_a_warning() {
        let (port, range) = ("ports: ['8080:80']", "ports: ['7001-7009:7001-7009']");
        let route = "expose: [80], x-dunlin: {http: shop.example.org}";
        for (before, web, proxy, expected) in [
            (port, port, "", None),
            (port, "ports: ['8081:80']", "", None),
            (port, "", port, None),
            (port, "", "", Some("'web' no longer answers at port 8080")),
            (route, "expose: [80]", "", Some("at shop.example.org")),
            (range, "", "", Some("port 7005, and others")),
        ] {
            let running = project(before, "").services.into_iter();
            let snapshot = Snapshot {
                services: running
                    .map(|one| known_service(&one.key.to_string(), one.spec))
                    .collect(),
                ..Snapshot::default()
            };
            let mut notes = Vec::new();
            note(&project(web, proxy), &snapshot, &mut notes);
            assert_eq!(notes.len(), usize::from(expected.is_some()), "{notes:?}");
            assert!(notes.concat().contains(expected.unwrap_or("")), "{notes:?}");
        }
    }
}
