//! Middlewares defined by the labels of another project. Users often define Authelia in one file and refer to it in all
//! others.

use std::collections::BTreeMap;

use dunlin_state::model::{HttpRoute, ServiceKey, ServiceSpec};

use super::super::{Project, ProjectService, Warning};
use super::meaning;
use super::traefik::{Middlewares, ROUTER, UNDEFINED};

/// Whether labels of the project name middlewares that it does not define.
pub fn lacks_middlewares(project: &Project) -> bool {
    project.warnings.iter().any(lacks)
}

fn lacks(warning: &Warning) -> bool {
    warning.text.starts_with(ROUTER) && warning.text.contains(UNDEFINED)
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
    let lacking = |service: &ProjectService| {
        let path = format!("services.{}", service.written.name);
        let mut warnings = project.warnings.iter();
        warnings.find(|w| w.path == path && lacks(w)).cloned()
    };
    let lacking: Vec<Option<Warning>> = project.services.iter().map(lacking).collect();
    // Routes are ordered across services, so the labels of the other services are read again too.
    let has_labels = |service: &ProjectService| {
        let mut routes = service.spec.traffic.http.iter();
        routes.len() > 0 && routes.all(|route| route.yields)
    };
    let specs = project.services.iter().zip(&lacking);
    let specs = specs.map(|(service, lacking)| {
        let is_read = lacking.is_some() || has_labels(service);
        is_read.then_some(&service.spec)
    });
    let meaning = meaning(specs, &all);
    for ((service, lacking), said) in project.services.iter_mut().zip(lacking).zip(meaning) {
        let Some((routes, notes)) = said else {
            continue;
        };
        service.spec.traffic.http = routes;
        let Some(old) = lacking else {
            continue;
        };
        let is_old = |w: &Warning| w.path == old.path && w.text.starts_with(ROUTER);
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
        .unwrap_or_default()
}
