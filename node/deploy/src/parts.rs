//! Finds what the removal of a project takes with it.

use std::collections::BTreeSet;

use dunlin_api::{ItemSummary, ServiceSummary, Volume};
use dunlin_state::model::DockerRecord;
use dunlin_state::model::{ItemKey, ServiceKey, VolumeId, template_namespace};
use serde::Serialize;

use crate::PROJECT_LABEL;

#[derive(Debug, Default, Serialize)]
pub struct ProjectParts {
    pub services: Vec<ServiceKey>,
    pub secrets: Vec<ItemKey>,
    pub configs: Vec<ItemKey>,
    pub volumes: Vec<VolumeId>,
    /// Volumes that the project's services use but that have their own name; other services may need them.
    #[serde(skip)]
    pub kept: Vec<VolumeId>,
}

impl ProjectParts {
    /// `items` are the cluster's secrets and its configs.
    pub fn find(
        name: &str,
        namespaces: &[String],
        services: &[ServiceSummary],
        items: [&[ItemSummary]; 2],
        volumes: &[Volume],
    ) -> Self {
        let own = ServiceKey::namespace_of(name);
        let is_here = |namespace: &str| {
            namespaces
                .iter()
                .any(|n| n == namespace || n == template_namespace(namespace))
        };
        let services = services.iter().filter(|service| {
            let namespace = service.service.namespace();
            let is_made = match service.project.as_deref() {
                Some(project) => project == name,
                // An earlier release created the service in the project's own namespace.
                None => namespace == own && namespace != ServiceKey::DEFAULT_NAMESPACE,
            };
            is_made && is_here(namespace)
        });
        let [secrets, configs] = items.map(|items| {
            let items = items.iter().filter(|item| {
                let project = item
                    .labels
                    .get(PROJECT_LABEL)
                    .or(item.labels.get(DockerRecord::STACK));
                // Earlier releases gave the records of a stack's networks no label.
                let is_network = item
                    .name
                    .name()
                    .starts_with(&format!("{}{name}_", DockerRecord::NETWORK))
                    && item.name.namespace() == own;
                project.map_or(is_network, |project| project == name)
                    && is_here(item.name.namespace())
            });
            items.map(|item| item.name.clone()).collect()
        });
        let services = services.map(|service| service.service.clone()).collect();
        let mut parts = Self {
            services,
            secrets,
            configs,
            ..Self::default()
        };
        for volume in volumes.iter().filter(|v| is_here(v.volume.namespace())) {
            sort(name, &own, volume, &mut parts);
        }
        parts
    }
}

/// Adds the volume to `volumes`, or to `kept` if other services need it.
fn sort(name: &str, own: &str, volume: &Volume, parts: &mut ProjectParts) {
    let services: BTreeSet<&ServiceKey> = parts.services.iter().collect();
    let id = &volume.volume;
    let of_project = id
        .name()
        .strip_prefix(name)
        .is_some_and(|rest| rest.starts_with('_'));
    let is_used = volume
        .used_by
        .iter()
        .any(|key| services.contains(&key.template()));
    // An anonymous volume belongs to its service, and is left over once the service is gone.
    let is_left = template_namespace(id.namespace()) == own && volume.used_by.is_empty();
    let of_service = (id.is_anonymous() && (is_used || is_left))
        || (is_used && id.name().starts_with(VolumeId::CLAIM));
    let is_free = volume
        .used_by
        .iter()
        .all(|key| services.contains(&key.template()));
    // In a namespace with several projects, `shop_x_data` may belong to the project `shop_x`.
    let is_certain = is_used || template_namespace(id.namespace()) == own;
    if is_free && (of_service || (of_project && is_certain)) {
        parts.volumes.push(id.clone());
    } else if is_used {
        parts.kept.push(id.clone());
    }
}
