//! Middlewares defined by the labels of another project. Users often define Authelia in one file and refer to it in all
//! others.

use std::collections::BTreeMap;

use dunlin_state::model::{HttpRoute, ServiceKey, ServiceSpec};

use super::super::{Project, ProjectService, Warning};
use super::meaning;
use super::traefik::Middlewares;

/// Whether labels of the project name middlewares that it does not define.
pub fn lacks_middlewares(project: &Project) -> bool {
    project.services.iter().any(lacks)
}

fn lacks(service: &ProjectService) -> bool {
    service.written.without_middlewares.is_some()
}

/// Reads the labels again, with the middlewares that services of other projects define. Returns the service that
/// defines each borrowed middleware.
pub fn borrow_middlewares(
    project: &mut Project,
    others: &[(ServiceKey, ServiceSpec)],
) -> BTreeMap<String, ServiceKey> {
    let own = project.services.iter();
    let mut all = Middlewares::of(own.map(|service| (&service.key, &service.spec)));
    let owners = all.borrow(others.iter().map(|(service, spec)| (service, spec)));
    // Routes are ordered across services, so the labels of the other services are read again too.
    let has_labels = |service: &ProjectService| {
        let mut routes = service.spec.traffic.http.iter();
        routes.len() > 0 && routes.all(|route| route.yields)
    };
    let specs = project.services.iter();
    let specs =
        specs.map(|service| (lacks(service) || has_labels(service)).then_some(&service.spec));
    let meaning = meaning(specs, &all);
    for (service, said) in project.services.iter_mut().zip(meaning) {
        let Some(said) = said else {
            continue;
        };
        let outdated = service
            .written
            .without_middlewares
            .take()
            .unwrap_or_default();
        let notes = said.apply(service);
        let path = format!("services.{}", service.written.name);
        let is_old = |w: &Warning| w.path == path && outdated.contains(&w.text);
        let Some(old) = project.warnings.iter().find(|w| is_old(w)).cloned() else {
            continue;
        };
        project.warnings.retain(|warning| !is_old(warning));
        let notes = notes.into_iter().map(|text| Warning {
            text,
            ..old.clone()
        });
        project.warnings.extend(notes);
    }
    owners
}

/// The routes that the labels and variables of a service without a file define, and notes about them.
pub fn routes_of(
    key: &ServiceKey,
    spec: &ServiceSpec,
    others: &[(ServiceKey, ServiceSpec)],
) -> (Vec<HttpRoute>, Vec<String>) {
    let (near, far): (Vec<_>, Vec<_>) = others
        .iter()
        .map(|(other, spec)| (other, spec))
        .partition(|(other, _)| other.namespace() == key.namespace());
    let mut all = Middlewares::of([(key, spec)].into_iter().chain(near));
    all.borrow(far.into_iter());
    meaning([Some(spec)].into_iter(), &all)
        .pop()
        .flatten()
        .map(|said| (said.routes, said.notes))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::good;

    #[test]
    fn a_missing_middleware_is_noticed_in_a_chain_and_after_many_warnings() {
        let noise = String::from_iter((0..150).map(|number| format!("$UNSET{number}")));
        for (next, is_missing) in [("sso", true), ("all", false)] {
            let project = good(&format!(
                "services:
  web:
    image: nginx{noise}
    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.web.middlewares: all
      traefik.http.middlewares.all.chain.middlewares: {next}
"
            ));
            assert_eq!(lacks_middlewares(&project), is_missing, "{next}");
        }
    }
}
