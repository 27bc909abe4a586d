//! Finds the removal that a name refers to, by the records in the tombstones.

use std::collections::BTreeSet;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::{Answer, Failure};
use dunlin_core::risks::Before;
use dunlin_state::desired::{Removal, RemovedService};
use dunlin_state::model::{ProjectKey, ServiceKey, VolumeId};

use super::owner::mounts;
use crate::migration;

/// Services that come back together.
#[derive(Clone)]
pub struct Taken {
    pub services: Vec<RemovedService>,
    /// Set if all else that this operation has taken comes back too.
    pub record: Option<Removal>,
}

impl Taken {
    pub fn alone(service: RemovedService) -> Self {
        Self {
            services: vec![service],
            record: None,
        }
    }

    /// When its last service went.
    pub fn at(&self) -> u64 {
        self.services.iter().map(|one| one.at).max().unwrap_or(0)
    }

    /// Whether the volume's data comes back with the services, if it is missing.
    pub fn has(&self, volume: &VolumeId) -> bool {
        let mut recorded = self.record.iter().flat_map(|record| &record.volumes);
        self.mounts(volume) || recorded.any(|listed| listed == volume)
    }

    pub(super) fn mounts(&self, volume: &VolumeId) -> bool {
        let mut services = self.services.iter();
        services.any(|one| mounts(&one.service, &one.spec, volume))
    }
}

pub enum Named {
    Service(Box<RemovedService>),
    /// It has a removed service.
    Project(ProjectKey),
}

/// A service without a project counts as part of the one whose namespace it is in.
pub fn project_of(removed: &RemovedService) -> Option<ProjectKey> {
    let namespace = removed.service.namespace();
    match removed.spec.policy.project.as_deref() {
        Some("") | None if namespace == ServiceKey::DEFAULT_NAMESPACE => None,
        Some("") | None => ProjectKey::new(namespace, namespace).ok(),
        project => ProjectKey::of(&removed.service, project),
    }
}

pub fn is_of_deploy(removed: &RemovedService) -> bool {
    let record = removed.removal.as_ref();
    record.is_some_and(|record| record.is_of_deploy)
}

/// The removed service of this name, or else the project.
pub fn named(
    removed: &[RemovedService],
    name: &str,
    namespace: Option<&str>,
) -> Answer<Option<Named>> {
    let is_here = |other: &str| namespace.is_none_or(|only| only == other);
    let is_it = |one: &&RemovedService| {
        let key = &one.service;
        key.to_string() == name || key.name() == name && is_here(key.namespace())
    };
    let services: Vec<_> = removed.iter().filter(is_it).collect();
    let projects: BTreeSet<_> = removed
        .iter()
        .filter_map(project_of)
        .filter(|project| project.name == name && is_here(&project.namespace))
        .collect();
    // A project is often named after its main service, and a copy of the project has that service too.
    let is_main = |one: &&RemovedService| one.spec.policy.project.as_deref() == Some(name);
    if services.is_empty() || services.iter().any(is_main) {
        return Ok(only_project(name, projects)?.map(Named::Project));
    }
    let [service] = services[..] else {
        let names: Vec<_> = services.iter().map(|one| one.service.to_string()).collect();
        let text = format!(
            "several services '{name}' were removed: {}",
            names.join(", ")
        );
        return Err(ambiguous(text, "write the name in full".to_owned()));
    };
    let key = &service.service;
    match projects.iter().find(|one| one.namespace != key.namespace()) {
        None => Ok(Some(Named::Service(Box::new(service.clone())))),
        Some(project) => Err(ambiguous(
            format!("both the project '{name}' and the service {key} were removed"),
            format!(
                "`dunlin -n {} rollback {name}` brings back the project, and `dunlin rollback {key}` the service",
                project.namespace
            ),
        )),
    }
}

/// Of several projects with this name, the one in its own namespace counts.
pub fn only_project(name: &str, mut all: BTreeSet<ProjectKey>) -> Answer<Option<ProjectKey>> {
    let own = ServiceKey::namespace_of(name);
    if all.iter().any(|project| project.namespace == own) {
        all.retain(|project| project.namespace == own);
    }
    if all.len() > 1 {
        let names: Vec<_> = all.iter().map(ToString::to_string).collect();
        let text = format!("several projects are named '{name}': {}", names.join(", "));
        return Err(ambiguous(text, "choose a namespace with -n".to_owned()));
    }
    Ok(all.pop_first())
}

pub fn ambiguous(text: String, hint: String) -> Failure {
    Failure(ErrorBody::new(ErrorCode::Ambiguous, text).with_hint(hint))
}

/// The project's newest removal among these.
pub fn last(
    cluster: &impl Before,
    removed: &[RemovedService],
    project: &ProjectKey,
) -> Option<Taken> {
    let newest = parts(removed, project)
        .filter(|one| !one.service.is_one_off())
        .max_by_key(|one| one.stamp)?;
    Some(with(cluster, removed, newest))
}

/// The services of its project that went in the same operation as this one, and have not returned.
pub fn with(cluster: &impl Before, removed: &[RemovedService], one: &RemovedService) -> Taken {
    let Some(project) = project_of(one) else {
        return Taken::alone(one.clone());
    };
    let parts = parts(removed, &project);
    let services = match &one.removal {
        Some(record) => parts
            .filter(|other| {
                other
                    .removal
                    .as_ref()
                    .is_some_and(|its| its.id == record.id)
            })
            .cloned()
            .collect(),
        None => migration::last_series(cluster, parts.collect()),
    };
    Taken {
        services,
        record: one.removal.clone(),
    }
}

fn parts<'a>(
    removed: &'a [RemovedService],
    project: &ProjectKey,
) -> impl Iterator<Item = &'a RemovedService> {
    let is_part = move |one: &&RemovedService| project_of(one).as_ref() == Some(project);
    removed.iter().filter(is_part)
}

#[cfg(test)]
mod tests;
