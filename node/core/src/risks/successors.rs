//! Tells services that replaced each other from those that ran side by side. No record says that a service was renamed.

use dunlin_state::desired::{Aspect, HistoryEntry, RemovedService};
use dunlin_state::model::{ImageRef, ServiceKey, ServiceSpec, both_write};

use super::Before;

pub(super) fn is_same_program(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.job.is_none()
        && other.job.is_none()
        && ImageRef::new(&one.image).name == ImageRef::new(&other.image).name
        && (&one.entrypoint, &one.command) == (&other.entrypoint, &other.command)
}

/// The edits that created and removed the service, the last time that it existed.
fn lifetime(cluster: &impl Before, service: &ServiceKey) -> Option<(HistoryEntry, HistoryEntry)> {
    let mut edits = cluster.history(service);
    edits.retain(|edit| edit.aspect == Aspect::Spec && !edit.lost);
    edits.sort_by_key(|edit| edit.counter);
    let removal = edits.pop()?;
    Some((
        edits
            .into_iter()
            .rev()
            .take_while(|edit| edit.value.is_some())
            .last()?,
        removal,
    ))
}

/// Leaves out the services that another of them has replaced, such as one under its former name.
pub fn contemporaries<'a>(
    cluster: &impl Before,
    services: impl IntoIterator<Item = &'a RemovedService>,
) -> Vec<&'a RemovedService> {
    let all = Vec::from_iter(
        services
            .into_iter()
            .map(|one| (one, lifetime(cluster, &one.service))),
    );
    let is_replaced = |old: &RemovedService, (created, removal): &(HistoryEntry, HistoryEntry)| {
        let mut later = all
            .iter()
            .filter_map(|(new, life)| Some((new, &life.as_ref()?.0)));
        later.any(|(new, began)| {
            // A deploy removes the old name only once the new one runs.
            let is_orphan = old.removal.as_ref().is_some_and(|one| one.is_of_deploy);
            let went_at_its_start = began.time > created.time
                && (is_orphan || old.at.abs_diff(began.time) < new.at.saturating_sub(old.at));
            began.counter > removal.counter
                || (went_at_its_start && is_same_program(&old.spec, &new.spec))
        })
    };
    let kept = all
        .iter()
        .filter(|(old, life)| !life.as_ref().is_some_and(|life| is_replaced(old, life)));
    kept.map(|(one, _)| *one).collect()
}

/// The [`co_writers`](dunlin_state::model::Policy::co_writers) of a service that arrives without its file: the writers
/// that this node knows. Two successors that were created on different nodes at once then do not name each other.
pub fn co_writers(
    cluster: &impl Before,
    key: &ServiceKey,
    spec: &ServiceSpec,
) -> Option<Vec<String>> {
    let shares = |other: &ServiceKey, theirs: &ServiceSpec| {
        other != key
            && other.namespace() == key.namespace()
            && theirs.policy.project == spec.policy.project
            && spec.volumes.iter().any(|own| {
                !own.kind().is_bind() && theirs.volumes.iter().any(|mount| both_write(own, mount))
            })
    };
    let services = &cluster.desired().services;
    let is_successor = match services.get(key) {
        Some(known) if known.spec.volumes == spec.volumes => return spec.policy.co_writers.clone(),
        Some(known) => known.spec.policy.co_writers.is_some(),
        None => {
            spec.shared_data().is_some()
                && cluster
                    .removed()
                    .iter()
                    .any(|old| shares(&old.service, &old.spec))
        }
    };
    let writers = services
        .iter()
        .filter(|(other, known)| shares(other, &known.spec))
        .map(|(other, _)| other);
    is_successor.then(|| {
        writers
            .chain([key])
            .map(|key| key.name().to_owned())
            .collect()
    })
}
