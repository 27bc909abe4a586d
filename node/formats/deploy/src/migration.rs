//! Recognizes what earlier releases have deployed, so that an unchanged file restarts nothing and finds its data.

mod mounts;
mod namespace;
mod replicas;
mod steps;

use std::collections::BTreeSet;

use dunlin_api::{KnownService, Snapshot};
use dunlin_state::model::{DockerRecord, ImageRef, ItemKey, Network, ServiceKey};

pub(crate) use mounts::{is_on_every_node, keep_large_files_mounted, source_in_checkout};
pub(crate) use namespace::{is_in_default, note_of_default};
pub(crate) use replicas::keep_replicas;
pub(crate) use steps::{keep_steps, step_as_before};

/// Whether a release without projects has deployed the service. Those pinned no image.
pub(crate) fn was_never_pinned(known: &KnownService) -> bool {
    known.project().is_none()
}

/// Whether an earlier release has given the service the image of another's build by its plain name.
pub(crate) fn has_plain_name(service: &ServiceKey, image: &str, snapshot: &Snapshot) -> bool {
    snapshot
        .service(service)
        .is_some_and(|known| ImageRef::is_same_tag(&known.spec.image, image))
}

/// Whether a service that names no project is in the project's own namespace, where an earlier release has put it.
pub(crate) fn belongs_by_namespace(service: &ServiceKey, project: &str) -> bool {
    let namespace = service.namespace();
    namespace == ServiceKey::namespace_of(project) && namespace != ServiceKey::DEFAULT_NAMESPACE
}

/// Whether an item is the record of a network of the stack. Earlier releases gave those no label.
pub(crate) fn is_network_record(item: &ItemKey, stack: &str) -> bool {
    let prefix = format!("{}{stack}_", DockerRecord::NETWORK);
    item.name().starts_with(&prefix) && item.namespace() == ServiceKey::namespace_of(stack)
}

/// Whether an earlier release has deployed the stack into `own`, the network of a Compose project, instead of the network
/// named `shared`. `joined` has the full names of the networks that the stack uses now.
pub(crate) fn has_project_network(
    service: &ServiceKey,
    own: &Network,
    shared: &str,
    joined: &BTreeSet<String>,
) -> bool {
    !joined.contains(&format!("*/{shared}")) && joined.contains(&own.full(service.namespace()))
}
