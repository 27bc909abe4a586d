//! Keeps the images of an operator limited to namespaces out of services that this operator could not deploy.
//!
//! A push is a config that resolves a tag. Services take it later with the rights of a node or of another user: when
//! they follow the tag, on a webhook, a restart or a deploy. So the push itself is checked.

use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Desired;
use crate::model::{ImageRef, ItemKey, RuntimeKind, ServiceKey, ServiceSpec};

/// Checks that a config may get this content, or with `None` that it may be removed.
pub(super) fn check(
    current: &Desired,
    config: &ItemKey,
    content: Option<&[u8]>,
) -> Result<(), Rejection> {
    if !ImageRef::is_pushed_key(config) {
        return Ok(());
    }
    let namespace = config.namespace();
    let stored = current.items.configs.get(config).map(|item| &*item.stored);
    // The key is a hash of the tag. If the content does not name that tag, the config may resolve any image.
    let repository = content
        .or(stored)
        .and_then(|bytes| str::from_utf8(bytes).ok())
        .filter(|tag| ImageRef::pushed_key(namespace, tag).is_ok_and(|key| key == *config))
        .map(|tag| ImageRef::new(tag).repository());
    // Every tag of the repository counts, because a service may follow a range of versions.
    let takes_it = |spec: &ServiceSpec| {
        let own = ImageRef::new(&spec.image).repository();
        !spec.image.is_empty() && repository.as_ref().is_none_or(|pushed| *pushed == own)
    };
    let mut services = current
        .services
        .iter()
        .filter(|(key, _)| key.namespace() == namespace);
    let reached = services.find(|(key, service)| {
        service.spec.containers().any(takes_it) && is_privileged(current, key, &service.spec)
    });
    match reached {
        Some((service, _)) => Err(Rejection::PrivilegedImage(service.clone())),
        None => Ok(()),
    }
}

fn is_privileged(current: &Desired, service: &ServiceKey, spec: &ServiceSpec) -> bool {
    // An image only ever runs in a container, even if the service could also run as a process.
    let spec = ServiceSpec {
        runtime: RuntimeKind::Docker,
        ..spec.clone()
    };
    current.check_enclosed(service, &spec).is_err()
}
