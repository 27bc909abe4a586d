//! Keeps the images of an operator limited to namespaces out of services that this operator could not deploy.
//!
//! A push is a config that resolves a tag. Services take it later with the rights of a node or of another user: when
//! they follow the tag, on a webhook, a restart or a deploy. So the push itself is checked.

use super::{Bounds, Extent};
use crate::desired::command::Command;
use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Desired;
use crate::model::{ImageRef, ItemKey, RuntimeKind, ServiceKey, ServiceSpec};
use crate::model::{ItemKind, RegistryLogin};

/// Checks that a config may get this content, or with `None` that it may be removed.
pub(super) fn check(
    current: &Desired,
    config: &ItemKey,
    content: Option<&[u8]>,
    bounds: &Bounds,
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
    let reached = current.services.iter().find(|(key, service)| {
        [key.namespace(), RegistryLogin::EVERYWHERE].contains(&namespace)
            && service.spec.containers().any(takes_it)
            && extent_of_image(current, key, &service.spec)
                > bounds.extent(&current.trust.settings, key.namespace())
    });
    match reached {
        Some((service, _)) => Err(Rejection::PrivilegedImage(service.clone())),
        None => Ok(()),
    }
}

fn extent_of_image(current: &Desired, service: &ServiceKey, spec: &ServiceSpec) -> Extent {
    // An image only ever runs in a container, even if the service could also run as a process.
    let spec = ServiceSpec {
        runtime: RuntimeKind::Docker,
        ..spec.clone()
    };
    current.extent(service, &spec)
}

impl Desired {
    /// Notes in each push whether its author reaches hosts, and refuses to give the hosts to an image whose author does not.
    /// Such an author could take a well-known tag before an admin deploys it.
    ///
    /// # Errors
    /// The service that would run such an image.
    pub fn guard_pushes(
        &self,
        bounds: Option<&Bounds>,
        commands: &mut [Command],
    ) -> Result<(), Rejection> {
        for command in commands {
            match command {
                Command::PutItem {
                    kind: ItemKind::Config,
                    item,
                    new,
                } if ImageRef::is_pushed_key(item)
                    && bounds.is_some_and(|bounds| {
                        bounds.extent(&self.trust.settings, item.namespace()) < Extent::Host
                    }) =>
                {
                    new.labels
                        .get_or_insert_default()
                        .insert(ImageRef::PUSHED_CONFINED.to_owned(), "true".to_owned());
                }
                Command::Deploy { service, spec, .. }
                    if spec
                        .containers()
                        .any(|one| self.is_confined_push(service, &one.image))
                        && extent_of_image(self, service, spec) == Extent::Host =>
                {
                    return Err(Rejection::Forbidden(format!(
                        "{service} has access to its host, and a role without that access has pushed its image; push that tag yourself, or use another"
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn is_confined_push(&self, service: &ServiceKey, image: &str) -> bool {
        let push = [service.namespace(), RegistryLogin::EVERYWHERE]
            .into_iter()
            .find_map(|namespace| {
                self.items
                    .configs
                    .get(&ImageRef::pushed_key(namespace, image).ok()?)
            });
        push.is_some_and(|push| {
            push.signer.is_some() || push.labels.contains_key(ImageRef::PUSHED_CONFINED)
        })
    }
}
