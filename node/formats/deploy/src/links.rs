//! `external_links`: aliases for services of other projects, which a file refers to by container name.

use std::collections::BTreeSet;

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::ServiceKey;

/// A service and the names of its containers.
#[derive(Debug)]
struct Named<'s> {
    key: &'s ServiceKey,
    names: BTreeSet<String>,
}

/// Resolves each link to the service that currently has that container name.
pub(crate) fn find(project: &mut Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let mut services = project.services.iter();
    if services.all(|service| service.written.external_links.is_empty()) {
        return;
    }
    let named = snapshot.services.iter().map(|known| Named {
        key: &known.service,
        names: names(known),
    });
    let named: Vec<Named<'_>> = named.collect();
    for service in &mut project.services {
        for link in &service.written.external_links {
            let (container, alias) = link.split_once(':').unwrap_or((link, link));
            match named.iter().find(|other| other.names.contains(container)) {
                Some(other) => {
                    let links = &mut service.spec.traffic.links;
                    links.insert(alias.to_owned(), other.key.clone());
                }
                None => notes.push(format!(
                    "warning: '{}' does not find '{alias}': no service has a container '{container}'; deploy it, \
                     and then this file again",
                    service.key.name()
                )),
            }
        }
    }
}

/// The container names that Docker Compose would give, in its newer and older form, and the names that the user gave.
fn names(known: &KnownService) -> BTreeSet<String> {
    let mut names = known.spec.traffic.names.clone();
    let project = known.project().filter(|project| !project.is_empty());
    let service = known.service.name();
    for project in project.into_iter().chain([known.service.namespace()]) {
        names.extend([
            format!("{project}-{service}-1"),
            format!("{project}_{service}_1"),
        ]);
    }
    names
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::ServiceSpec;

    use super::*;
    use crate::tests::known_service;

    #[test]
    fn a_container_is_known_by_all_its_names() {
        let mut spec = ServiceSpec::default();
        spec.traffic.names.insert("store".to_owned());
        let names = names(&known_service("shop/db", spec));
        for name in ["store", "shop-db-1", "shop_db_1"] {
            assert!(names.contains(name), "{name}");
        }
    }
}
