//! What a deploy from git changes in a project. It is stored with the files, so that a rollback reads them the same way.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Mode, Network, PublishMode, ServiceSpec};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Adaptation {
    /// Whether new replicas start first where that is safe.
    pub starts_first: bool,
    /// The host name of a preview.
    pub preview: Option<String>,
    /// For each service, the mounts whose files are in its image instead: their sources by their targets.
    pub in_images: BTreeMap<String, BTreeMap<String, String>>,
}

impl Adaptation {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_in_image(&self, service: &str, mount: &dunlin_state::model::VolumeMount) -> bool {
        self.in_images
            .get(service)
            .is_some_and(|own| own.contains_key(&mount.target))
    }

    pub fn apply(&self, project: &mut Project) {
        if let Some(host) = &self.preview {
            preview(project, host);
        }
        for service in &mut project.services {
            if let Some(mounts) = self.in_images.get(&service.written.name) {
                service
                    .spec
                    .volumes
                    .retain(|mount| mounts.get(&mount.target) != Some(&mount.source));
                service.build.get_or_insert_default();
            }
            service.spec.policy.starts_first = self.starts_first && may_run_twice(service);
        }
    }
}

/// A service without clients gains nothing from an overlap, and may be a scheduler that must run once.
fn may_run_twice(ProjectService { spec, written, .. }: &ProjectService) -> bool {
    let has_clients = !spec.ports.is_empty() || !spec.traffic.http.is_empty();
    let names_order = ["update_config.order", "rollback_config.order"]
        .iter()
        .any(|key| written.for_swarm.keys.contains(*key));
    let holds_host = written.network_mode.is_some()
        || spec
            .ports
            .iter()
            .any(|port| port.publish_mode == PublishMode::Host);
    has_clients
        && !names_order
        && !holds_host
        && spec.mode == Mode::Replicated
        && spec.job.is_none()
        && spec.policy.quorum.is_none()
        && spec.volumes.iter().all(|mount| mount.read_only)
}

/// Takes from a project all that would collide with production, or cost as much.
fn preview(project: &mut Project, host: &str) {
    let routes = project
        .services
        .iter()
        .flat_map(|service| &service.spec.traffic.http);
    // The shortest name is the site itself, and longer ones are its parts.
    let names = BTreeSet::from_iter(routes.map(|route| (route.host.len(), route.host.clone())));
    for ProjectService { spec, replicas, .. } in &mut project.services {
        for route in &mut spec.traffic.http {
            route.host = match names.iter().position(|(_, name)| *name == route.host) {
                Some(0) | None => host.to_owned(),
                Some(index) => format!("{}-{host}", index + 1),
            };
            route.certificate.clear();
        }
        for port in &mut spec.ports {
            (port.published, port.host_ip, port.also, port.publish_mode) = Default::default();
        }
        isolate(spec);
        spec.traffic
            .split
            .take_if(|split| split.service.namespace() != project.namespace);
        *replicas = replicas.map(|count| count.min(1));
        let policy = &mut spec.policy;
        (
            spec.autoscale,
            policy.backups,
            policy.standby,
            policy.backup_before_update,
            policy.voters,
            policy.chooses_voters,
            policy.per,
        ) = Default::default();
        (policy.is_preview, policy.priority) = (true, policy.priority.min(0));
    }
}

/// Replaces the networks that projects share with the preview's own.
fn isolate(spec: &mut ServiceSpec) {
    for network in std::mem::take(&mut spec.networks) {
        let Ok(own) = Network::new(network.name(), false) else {
            continue;
        };
        if let Some(container) = &mut spec.container
            && let Some(options) = container.network_options.remove(&network.to_string())
        {
            container.network_options.insert(own.to_string(), options);
        }
        spec.networks.insert(own);
    }
}
