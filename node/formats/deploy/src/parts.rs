//! Finds what the removal of a project takes with it.

use std::collections::BTreeSet;

use dunlin_api::{ItemSummary, ServiceSummary, Volume};
use dunlin_state::model::DockerRecord;
use dunlin_state::model::{ItemKey, Keys, ServiceKey, VolumeId, VolumeKind, template_namespace};
use serde::Serialize;

use crate::{PROJECT_LABEL, migration};

#[derive(Debug, Default, Serialize)]
pub struct ProjectParts {
    pub services: Vec<ServiceKey>,
    pub secrets: Vec<ItemKey>,
    pub configs: Vec<ItemKey>,
    pub volumes: Vec<VolumeId>,
    /// Volumes of the project that stay, each with the reason.
    #[serde(skip)]
    pub kept: Vec<(VolumeId, &'static str)>,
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
                None => migration::belongs_by_namespace(&service.service, name),
            };
            is_made && is_here(namespace)
        });
        let [secrets, configs] = items.map(|items| {
            let items = items.iter().filter(|item| {
                let project = item
                    .labels
                    .get(PROJECT_LABEL)
                    .or(item.labels.get(DockerRecord::STACK));
                let is_network = migration::is_network_record(&item.name, name);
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
        // As under Compose, the folders of hosts outlive their project.
        let volumes = volumes.iter().filter(|v| !v.volume.kind().is_host_volume());
        for volume in volumes.filter(|v| is_here(v.volume.namespace())) {
            sort(
                name,
                &own,
                (volume, Listed::of(&volume.volume, name, items)),
                &mut parts,
            );
        }
        parts
    }
}

/// What the labels of secrets and configs say about a claim.
#[derive(Clone, Copy, Default)]
struct Listed {
    as_own: bool,
    by_another: bool,
    /// Whether the manifests of this project, and those of another, declare the claim.
    is_declared: (bool, bool),
    to_keep: bool,
}

impl Listed {
    fn of(volume: &VolumeId, project: &str, items: [&[ItemSummary]; 2]) -> Self {
        let Some(claim) = volume.claim_name() else {
            return Self::default();
        };
        // The claim of a StatefulSet's pod may be an object of its own.
        let claim = format!("{}{claim}", VolumeId::CLAIM);
        let mut listed = Self::default();
        for item in items
            .into_iter()
            .flatten()
            .filter(|item| item.name.namespace() == template_namespace(volume.namespace()))
        {
            let names = |label: &str| item.labels.get(label).map_or("", String::as_str);
            let has = |label: &str| {
                volume.is_among(names(label)) || names(label).split(',').any(|name| name == claim)
            };
            let is_own = names(PROJECT_LABEL) == project;
            let is_listed = has(Keys::VOLUMES_LABEL);
            // `*` stands for a list that is too long, and says nothing about a single claim.
            listed.as_own |= is_listed && is_own && names(Keys::VOLUMES_LABEL) != "*";
            listed.by_another |= is_listed && !is_own;
            // A Secret also lists the claims that its project only mounts.
            let declares = is_listed && item.labels.contains_key(Keys::KEEP_LABEL);
            listed.is_declared.0 |= declares && is_own;
            listed.is_declared.1 |= declares && !is_own;
            listed.to_keep |= has(Keys::KEEP_LABEL);
        }
        listed
    }
}

/// Adds the volume to `volumes`, or to `kept` if it has to stay.
fn sort(name: &str, own: &str, (volume, listed): (&Volume, Listed), parts: &mut ProjectParts) {
    let services: BTreeSet<&ServiceKey> = parts.services.iter().collect();
    let id = &volume.volume;
    let rest = id
        .name()
        .strip_prefix(name)
        .and_then(|rest| rest.strip_prefix('_'));
    let is_used = volume
        .used_by
        .iter()
        .any(|key| services.contains(&key.template()));
    // An anonymous volume belongs to its service, and is left over once the service is gone.
    let is_left = template_namespace(id.namespace()) == own && volume.used_by.is_empty();
    let of_service = (id.kind() == VolumeKind::Anonymous && (is_used || is_left))
        || (is_used && id.name().starts_with(VolumeId::CLAIM));
    let is_free = volume
        .used_by
        .iter()
        .all(|key| services.contains(&key.template()));
    let is_unused = volume.used_by.is_empty();
    // In a namespace with several projects, `shop_x_data` may belong to the project `shop_x`.
    let is_certain = is_used
        || template_namespace(id.namespace()) == own
        || rest.is_some_and(|rest| !rest.contains('_'));
    let is_own = of_service
        || (rest.is_some() && is_certain)
        || (is_unused && listed.as_own && !listed.by_another);
    let reason = if listed.to_keep && (is_used || listed.as_own) {
        "its claim has the annotation `helm.sh/resource-policy: keep`"
    } else if is_used && listed.is_declared == (false, true) {
        "another project declares its claim"
    } else if is_free && is_own {
        return parts.volumes.push(id.clone());
    } else if !is_free && (is_used || listed.as_own) {
        "services of another project use it"
    } else if is_used {
        "it is not named after the project"
    } else if is_unused && (listed.as_own || rest.is_some()) {
        "it may belong to another project"
    } else {
        return;
    };
    parts.kept.push((id.clone(), reason));
}
