//! Requests that would reach a service without the checks that they had to pass.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_state::desired::{Aspect, RemovedService, read_spec};
use dunlin_state::model::{
    HttpCondition, HttpRoute, HttpStep, Risk, RiskKind, ServiceKey, ServiceSpec,
};

use super::{Before, Change};

const FIX: &str = "protect the route again";

const CLIENTS: &str = "list of clients";

pub(super) fn has_list_of_clients(route: &HttpRoute) -> bool {
    guards(route).contains(CLIENTS)
}

fn guards(route: &HttpRoute) -> BTreeSet<&'static str> {
    let steps = route.steps.iter().filter_map(|step| match step {
        HttpStep::BasicAuth { .. } | HttpStep::ForwardAuth { .. } | HttpStep::Unknown => {
            Some("login")
        }
        HttpStep::AllowClients { networks, .. } => networks
            .iter()
            .all(|one| !one.to_string().ends_with("/0"))
            .then_some(CLIENTS),
        _ => None,
    });
    let by_client = route
        .when
        .iter()
        .any(|condition| matches!(condition, HttpCondition::Client { .. }));
    steps.chain(by_client.then_some(CLIENTS)).collect()
}

pub(super) fn is_same(one: &HttpRoute, other: &HttpRoute) -> bool {
    (&one.host, &one.path, &one.when) == (&other.host, &other.path, &other.when)
}

pub(super) fn covers(wide: &HttpRoute, narrow: &HttpRoute) -> bool {
    (wide.host == narrow.host || wide.host.is_empty())
        && narrow.path.starts_with(&wide.path)
        && wide.when.iter().all(|one| narrow.when.contains(one))
}

/// The routes that get requests of `old` from now on: itself, a wider one, or one that has replaced it.
fn successors<'a>(
    old: &HttpRoute,
    before: &[HttpRoute],
    after: &'a [HttpRoute],
) -> Vec<&'a HttpRoute> {
    let same = Vec::from_iter(after.iter().filter(|new| is_same(new, old)));
    let added = Vec::from_iter(
        after
            .iter()
            .filter(|new| before.iter().all(|known| !is_same(known, new))),
    );
    let wider = Vec::from_iter(
        after
            .iter()
            .filter(|new| covers(new, old))
            .max_by_key(|new| (new.path.len(), new.when.len(), guards(new).len())),
    );
    [same, wider, added]
        .into_iter()
        .find(|routes| !routes.is_empty())
        .unwrap_or_default()
}

pub(super) fn risks(key: &ServiceKey, old: &ServiceSpec, new: &ServiceSpec) -> Vec<Risk> {
    let (before, after) = (&old.traffic.http, &new.traffic.http);
    let opened = before.iter().filter(|_| before != after).filter_map(|old| {
        let new = successors(old, before, after)
            .into_iter()
            .max_by_key(|new| guards(new).len())?;
        let new = HttpRoute {
            path: old.path.clone(),
            ..new.clone()
        };
        weakened(key, old, &new)
    });
    opened.collect()
}

fn weakened(key: &ServiceKey, old: &HttpRoute, new: &HttpRoute) -> Option<Risk> {
    let had = guards(old);
    // One kind of guard may replace another.
    let has = Some(guards(new)).filter(|has| has.len() < had.len())?;
    let lost = Vec::from_iter(had.difference(&has).copied()).join(" and its ");
    let message = format!(
        "{key} answers at {}{} without its {lost}",
        new.host, new.path
    );
    Some(Risk::new(RiskKind::OpenRoute, &new.host, message, FIX))
}

fn strongest<'a>(spec: &'a ServiceSpec, like: &HttpRoute) -> Option<&'a HttpRoute> {
    spec.traffic
        .http
        .iter()
        .filter(|route| is_same(route, like))
        .max_by_key(|route| guards(route).len())
}

/// A route that is new to the service may have had a guard in another service, or before it was switched off.
pub(super) fn added<'a>(
    cluster: &impl Before,
    change: &Change<'_>,
    removed: impl Fn() -> &'a [RemovedService],
) -> Vec<Risk> {
    let (key, spec, present) = (
        change.key,
        &change.new.spec,
        change.before.services.get(change.key),
    );
    let near = change
        .before
        .services
        .iter()
        .filter(|(other, _)| other.namespace() == key.namespace())
        .map(|(_, known)| &*known.spec);
    let past = LazyCell::new(|| {
        let edits = present
            .into_iter()
            .flat_map(|_| cluster.history(key))
            .filter(|edit| edit.aspect == Aspect::Spec && !edit.lost);
        let own =
            edits.filter_map(|edit| Some((edit.time, Arc::new(read_spec(edit.value?).ok()?))));
        let gone = removed()
            .iter()
            .filter(|old| change.is_of_project((&old.service, &old.spec)));
        let mut all = Vec::from_iter(own.chain(gone.map(|old| (old.at, old.spec.clone()))));
        all.sort_by_key(|(at, _)| Reverse(*at));
        all
    });
    let added = spec
        .traffic
        .http
        .iter()
        .filter(|new| present.is_none_or(|old| strongest(&old.spec, new).is_none()));
    let risks = added.filter_map(|new| {
        let new = strongest(spec, new)?;
        let served = near
            .clone()
            .filter_map(|spec| strongest(spec, new))
            .min_by_key(|old| guards(old).len());
        if let Some(old) = served.or_else(|| past.iter().find_map(|(_, spec)| strongest(spec, new)))
        {
            return weakened(key, old, new);
        }
        // A new public path below a protected site.
        let wider = near
            .clone()
            .flat_map(|spec| &spec.traffic.http)
            .filter(|old| covers(old, new));
        weakened(
            key,
            wider.max_by_key(|old| (old.host.len(), old.path.len(), guards(old).len()))?,
            new,
        )
    });
    risks.collect()
}

/// A route has a copy of each middleware that it names, so a changed password does not reach other services by itself.
pub(super) fn outdated(change: &Change<'_>) -> Vec<Risk> {
    let Some(old) = change
        .before
        .services
        .get(change.key)
        .filter(|old| old.spec != change.new.spec)
    else {
        return Vec::new();
    };
    let [before, after] =
        [&old.spec, &change.new.spec].map(|spec| BTreeSet::from_iter(spec.all_labels()));
    let changed = before
        .symmetric_difference(&after)
        .filter_map(|(label, _)| {
            label
                .strip_prefix("traefik.http.middlewares.")?
                .split('.')
                .next()
        });
    let changed = BTreeSet::from_iter(changed);
    let others = change.after.services.iter().filter(|(key, known)| {
        !changed.is_empty()
            && !change.touched.contains(key)
            && known
                .spec
                .traffic
                .http
                .iter()
                .any(|route| !guards(route).is_empty())
    });
    let labels = others
        .flat_map(|(_, known)| known.spec.all_labels())
        .filter(|(label, _)| label.ends_with(".middlewares"));
    let used = labels.flat_map(|(_, names)| {
        Vec::from_iter(
            names
                .split([',', '@'])
                .filter_map(|name| changed.get(name.trim())),
        )
    });
    // The caller may not be allowed to see those services.
    let warn = |name: &&str| {
        Risk::new(
            RiskKind::Unenforced,
            *name,
            format!(
                "other services that use the middleware '{name}' of {} keep its former settings until they are deployed again",
                change.key
            ),
            "deploy those services in the same change",
        )
    };
    used.map(warn).collect()
}
