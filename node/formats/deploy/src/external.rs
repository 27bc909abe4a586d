//! Finds existing objects that a file declares `external`, and volumes with an explicit name.
//!
//! They are in the project's namespace, or else in `default`, where `dunlin secret create NAME` puts them. A
//! specification then refers to `default/NAME`.

#[cfg(test)]
mod tests;

use dunlin_api::{ItemSummary, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::{FileMount, ItemKey, ItemKind, MountKind, ServiceKey, VolumeMount};

fn is_brought(project: &Project, kind: ItemKind, mount: &FileMount) -> bool {
    let mut items = project.items.iter();
    items.any(|item| item.kind == kind && item.key.name() == mount.source)
}

/// Whether the volume's name lacks the project's prefix.
fn has_own_name(project: &Project, mount: &VolumeMount) -> bool {
    let of_project = mount.source.strip_prefix(&project.name);
    let of_project = of_project.is_some_and(|rest| rest.starts_with('_'));
    mount.kind() == MountKind::Named && !of_project
}

/// Points services to objects that exist in `default` but not in their own namespace.
pub(crate) fn find(project: &mut Project, snapshot: &Snapshot) {
    let default = ServiceKey::DEFAULT_NAMESPACE;
    if project.namespace == default {
        return;
    }
    let mut services = std::mem::take(&mut project.services);
    for service in &mut services {
        let (known, spec) = (snapshot.service(&service.key), &mut service.spec);
        for (kind, mounts, items) in [
            (ItemKind::Secret, &mut spec.secrets, &snapshot.secrets),
            (ItemKind::Config, &mut spec.configs, &snapshot.configs),
        ] {
            let has = |namespace: &str, name: &str| {
                ItemKey::new(namespace, name).is_ok_and(|key| has_item(items, &key))
            };
            for mount in mounts
                .iter_mut()
                .filter(|mount| !is_brought(project, kind, mount))
            {
                // An operator of single namespaces does not see `default`.
                let common = format!("{default}/{}", mount.source);
                let is_in_use = known.is_some_and(|known| {
                    known
                        .spec
                        .item_sources()
                        .any(|used| used == (kind, &common))
                });
                if !has(&project.namespace, &mount.source)
                    && (is_in_use || has(default, &mount.source))
                {
                    // The file keeps its name.
                    mount.target = mount.target().to_owned();
                    mount.source = common;
                }
            }
        }
        for mount in spec
            .volumes
            .iter_mut()
            .filter(|mount| has_own_name(project, mount))
        {
            let has = |namespace: &str| {
                let mut volumes = snapshot.volumes.iter().map(|one| &one.volume);
                volumes.any(|v| v.namespace() == namespace && v.name() == mount.source)
            };
            if !has(&project.namespace) && has(default) {
                let source = format!("{default}/{}", mount.source);
                spec.policy.rename_volume(&mount.source, &source);
                mount.source = source;
            }
        }
    }
    project.services = services;
}

fn has_item(items: &[ItemSummary], key: &ItemKey) -> bool {
    items.iter().any(|item| item.name == *key)
}
