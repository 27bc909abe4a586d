//! Refuses to bring back a service whose surroundings have changed since its removal.

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::{Answer, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{RemovedItem, RemovedService, mounted_items};
use dunlin_state::model::ProjectFiles;

/// An undo writes files anew, which would approve one that nodes have withheld from its service.
pub(super) fn check_signer(
    engine: &Engine,
    removed: &RemovedItem,
    services: &[RemovedService],
) -> Result<(), Failure> {
    let RemovedItem {
        kind, item, signer, ..
    } = removed;
    let Some(RemovedService { service, .. }) =
        services
            .iter()
            .find(|RemovedService { service, spec, .. }| {
                mounted_items(spec, service.namespace(), *kind).any(|key| key == *item)
                    && signer
                        .as_ref()
                        .is_some_and(|signer| !engine.desired().may_feed(signer, service, spec))
            })
    else {
        return Ok(());
    };
    let text = format!(
        "{kind} '{item}' was written by a host that may not deploy {service}, so it is not brought back"
    );
    let hint = format!(
        "create it with `dunlin -n {} {kind} create {} FILE`, and try again",
        item.namespace(),
        item.name()
    );
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}

/// A workload would bring back the ports and routes that its Service had then.
pub(super) fn check_endpoints(
    engine: &Engine,
    RemovedService { service, spec, .. }: &RemovedService,
) -> Answer<()> {
    let mut near = engine
        .desired()
        .services
        .iter()
        .filter(|(key, _)| key.namespace() == service.namespace());
    let Some(name) = near.find_map(|(_, other)| spec.disputed_endpoint(&other.spec)) else {
        return Ok(());
    };
    let text =
        format!("Service '{name}' has changed since {service} was removed; nothing was changed");
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text)
            .with_hint("deploy the manifests with this workload"),
    ))
}

/// A workload would come back with the policies and Ingresses that its project had then.
pub(super) fn check_objects(
    engine: &Engine,
    RemovedService {
        service, spec, at, ..
    }: &RemovedService,
) -> Answer<()> {
    let project = spec
        .policy
        .project
        .as_ref()
        .filter(|_| spec.is_of_kubernetes());
    let key = project.and_then(|project| ProjectFiles::key(service.namespace(), project));
    let Some(files) = key.and_then(|key| engine.desired().items.secrets.get(&key)) else {
        return Ok(());
    };
    let deleted = files.labels.get(ProjectFiles::DELETED_LABEL);
    let is_own_delete =
        deleted.is_some_and(|names| names.split(',').any(|name| name == service.name()));
    if files.updated <= *at
        || is_own_delete
        || !files.labels.contains_key(ProjectFiles::OBJECTS_LABEL)
    {
        return Ok(());
    }
    let text = format!(
        "the objects of its project have changed since {service} was removed; nothing was changed"
    );
    let hint = "apply the workload's manifest, so that it gets the present policies and Ingresses";
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}
