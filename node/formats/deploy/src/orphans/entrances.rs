//! HTTP routes and aliases that two services of a namespace both claim.
//!
//! An orphan gives them to the services of its file in two steps, so that no request finds a gap. The deploy marks its
//! routes as outgoing, and each proxy switches when the successor has a ready replica. Once the successor has proven
//! itself, the orphan loses them for good.

use std::cmp::Reverse;

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{Consent, HttpRoute, Risk, RiskKind, ServiceKey, ServiceSpec};

/// The routes and aliases that a service of the file takes from an orphan, as the user reads them.
pub fn taken_entrances(orphan: &ServiceSpec, successor: &ServiceSpec) -> Vec<String> {
    if !can_succeed(orphan, successor) {
        return Vec::new();
    }
    let routes = orphan.traffic.http.iter();
    let routes = routes.filter(|route| has_route(successor, route));
    let aliases = orphan.traffic.names.intersection(&successor.traffic.names);
    let aliases = aliases.map(|name| format!("the name '{name}'"));
    let mut all: Vec<String> = routes.map(shown).chain(aliases).collect();
    all.dedup();
    all
}

/// The first step: the orphan serves the routes only until its successor is ready.
pub fn offer_entrances(orphan: &mut ServiceSpec, successor: &ServiceSpec) {
    for route in &mut orphan.traffic.http {
        route.outgoing |= has_route(successor, route);
    }
}

/// The second step. A route that is no longer outgoing stays, since a rollback has made it the service's own again.
pub fn release_entrances(orphan: &mut ServiceSpec, successor: &ServiceSpec) {
    let traffic = &mut orphan.traffic;
    (traffic.http).retain(|route| !route.outgoing || !has_route(successor, route));
    (traffic.names).retain(|name| !successor.traffic.names.contains(name));
}

/// The routes of manifests belong to Services, whose members are set by each deploy.
fn can_succeed(orphan: &ServiceSpec, successor: &ServiceSpec) -> bool {
    [orphan, successor]
        .iter()
        .all(|spec| spec.job.is_none() && !spec.is_of_kubernetes())
}

pub(super) fn has_route(spec: &ServiceSpec, route: &HttpRoute) -> bool {
    spec.traffic.http.iter().any(|own| own.is_same_as(route))
}

pub(super) fn shown(route: &HttpRoute) -> String {
    let host = if route.host.is_empty() {
        "*"
    } else {
        &route.host
    };
    format!("{host}{}", route.path)
}

/// One service's route.
struct Claim<'a> {
    service: &'a ServiceKey,
    route: &'a HttpRoute,
}

impl Claim<'_> {
    /// Whether the proxies send all requests of the other route to this one.
    fn hides(&self, other: &Self) -> bool {
        let is_shared =
            !self.route.endpoint.is_empty() && self.route.endpoint == other.route.endpoint;
        let is_handed_over =
            (self.route.outgoing || other.route.outgoing) && self.route.is_same_as(other.route);
        self.route.covers(other.route)
            && (self.route.rank(), Reverse(self.service))
                > (other.route.rank(), Reverse(other.service))
            && self.service.namespace() == other.service.namespace()
            && self.service.template() != other.service.template()
            && !is_shared
            && !is_handed_over
    }
}

/// A route that gets no request because another service has it.
#[derive(PartialEq, Eq)]
struct HiddenRoute<'a> {
    loser: &'a ServiceKey,
    winner: &'a ServiceKey,
    route: String,
}

impl HiddenRoute<'_> {
    const FIX: &'static str = "change or remove one of the two";

    fn message(&self) -> String {
        format!(
            "'{}' gets no request for {}, since '{}' has that route too",
            self.loser.name(),
            self.route,
            self.winner.name()
        )
    }
}

fn hidden<'a>(
    services: impl Iterator<Item = (&'a ServiceKey, &'a ServiceSpec)>,
) -> Vec<HiddenRoute<'a>> {
    let lasting = services.filter(|(_, spec)| spec.job.is_none());
    let claims = lasting.flat_map(|(service, spec)| {
        let routes = spec.traffic.http.iter();
        routes.map(move |route| Claim { service, route })
    });
    let mut claims: Vec<Claim<'_>> = claims.collect();
    claims.sort_by_key(|claim| {
        (
            &claim.route.host,
            Reverse(claim.route.rank()),
            claim.service,
        )
    });
    let mut all = Vec::new();
    for of_host in claims.chunk_by(|one, other| one.route.host == other.route.host) {
        for loser in of_host {
            let winner = of_host.iter().find(|claim| claim.hides(loser));
            all.extend(winner.map(|winner| HiddenRoute {
                loser: loser.service,
                winner: winner.service,
                route: shown(loser.route),
            }));
        }
    }
    all.dedup();
    all
}

/// Warns of each route that gets no request because another service has it, if one of the two is among `deployed`.
pub fn hidden_routes<'a>(
    services: impl Iterator<Item = (&'a ServiceKey, &'a ServiceSpec)>,
    deployed: &[ServiceKey],
) -> Vec<String> {
    let all = hidden(services).into_iter();
    all.filter(|one| deployed.contains(one.loser) || deployed.contains(one.winner))
        .map(|one| format!("warning: {}; {}", one.message(), HiddenRoute::FIX))
        .collect()
}

/// The routes that two services of the file claim, unless the cluster has them so already.
pub(crate) fn contested_routes(project: &Project, snapshot: &Snapshot) -> Vec<Risk> {
    let known = snapshot.services.iter();
    let known = hidden(known.map(|one| (&one.service, &one.spec)));
    let services = || project.services.iter();
    let mut all = hidden(services().map(|one| (&one.key, &one.spec)));
    all.retain(|one| !known.contains(one));
    let risks = all.iter().filter_map(|one| {
        let loser = services().find(|own| own.key == *one.loser)?;
        let name = one.loser.name();
        let risk = Risk::new(RiskKind::ClosedRoute, name, one.message(), HiddenRoute::FIX);
        (!Consent::default().and_labels(&loser.spec).allows(&risk)).then_some(risk)
    });
    risks.collect()
}

#[cfg(test)]
mod tests;
