//! Tells which volumes are a project's, and what has last happened to their data.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_base::{Answer, Caller};
use dunlin_core::data::history;
use dunlin_core::data::rollback::Kept;
use dunlin_core::engine::Engine;
use dunlin_state::model::{
    Cause, CopyKind, ProjectKey, ServiceKey, ServiceSpec, VolumeId, VolumeKind, template_namespace,
};

use crate::Data;
use crate::operations::kept;

pub(super) fn mounts(service: &ServiceKey, spec: &ServiceSpec, volume: &VolumeId) -> bool {
    let namespace = match spec.policy.per {
        Some(_) => template_namespace(volume.namespace()),
        None => volume.namespace(),
    };
    match volume.replica() {
        Some((owner, _)) => owner == service.name() && namespace == service.namespace(),
        None => spec.volumes.iter().any(|mount| {
            ServiceKey::place_of(service.namespace(), mount.name()) == (namespace, volume.name())
        }),
    }
}

/// A project, and the present and removed services of its namespace.
struct Owner<'a> {
    project: &'a ProjectKey,
    services: Vec<(ServiceKey, Arc<ServiceSpec>)>,
}

impl<'a> Owner<'a> {
    fn new(engine: &Engine, project: &'a ProjectKey) -> Self {
        let present = engine.desired().services.iter();
        let removed = engine.removed().services.into_iter();
        let services = present
            .map(|(key, service)| (key.clone(), Arc::clone(&service.spec)))
            .chain(removed.map(|one| (one.service, one.spec)))
            .filter(|(key, _)| key.namespace() == project.namespace)
            .collect();
        Self { project, services }
    }

    fn has(&self, volume: &VolumeId) -> bool {
        let project = self.project;
        let is_named_after = |name: &str| volume.name().starts_with(&format!("{name}_"));
        let mut is_of_other = false;
        for (key, spec) in &self.services {
            let is_user = mounts(key, spec, volume);
            if !project.has(key, spec) {
                let other = spec.policy.project.as_deref();
                is_of_other |= is_user || other.is_some_and(is_named_after);
            } else if is_user {
                return template_namespace(volume.namespace()) == project.namespace;
            }
        }
        let has_namespace = project.namespace == ServiceKey::namespace_of(&project.name)
            && project.namespace != ServiceKey::DEFAULT_NAMESPACE;
        template_namespace(volume.namespace()) == project.namespace
            && !is_of_other
            && (has_namespace || is_named_after(&project.name))
    }
}

/// The volumes that the record of a removal lists: those that it is `asked` to remove, and those of the projects that it
/// leaves without a service. So one rollback also undoes `down` and a later `down --volumes`.
pub fn unmounted_volumes(
    engine: &Engine,
    services: &[ServiceKey],
    asked: &[VolumeId],
) -> Vec<VolumeId> {
    let all = &engine.desired().services;
    let going = || all.iter().filter(|(key, _)| services.contains(key));
    let mut projects: BTreeSet<_> = going()
        .filter_map(|(key, service)| ProjectKey::of(key, service.spec.policy.project.as_deref()))
        .collect();
    projects.retain(|project| {
        !all.iter().any(|(key, service)| {
            project.has(key, &service.spec) && service.jobs.run.is_none() && !services.contains(key)
        })
    });
    let mut volumes: BTreeSet<_> = asked.iter().cloned().collect();
    for project in &projects {
        let owner = Owner::new(engine, project);
        let held = engine.volumes().into_iter().map(|copy| copy.held.volume);
        volumes.extend(held.filter(|volume| owner.has(volume)));
    }
    volumes.retain(|volume| !going().any(|(key, service)| mounts(key, &service.spec, volume)));
    volumes.into_iter().collect()
}

/// An operation on a volume's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataChange {
    pub volume: VolumeId,
    pub at: u64,
    pub kind: DataChangeKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataChangeKind {
    Removed,
    Replaced,
    /// A restore, before which the volume had no data that is still kept.
    Final,
}

/// The operations on the project's data that no rollback has undone.
pub async fn changes(
    context: &Data,
    caller: &Caller,
    project: &ProjectKey,
) -> Answer<Vec<DataChange>> {
    let namespace = project.namespace.clone();
    let namespaces = context.engine.ask(move |engine| {
        let known = history::kept(engine).map(|(_, kept)| kept.volume.namespace());
        let at_sites = known.filter(|other| template_namespace(other) == namespace);
        let mut all: BTreeSet<_> = at_sites.map(str::to_owned).collect();
        all.insert(namespace);
        all
    });
    let known = kept::list(context, &namespaces.await?, caller).await?;
    let project = project.clone();
    let find = move |engine: &Engine| changes_among(engine, &project, &known);
    Ok(context.engine.ask(find).await?)
}

fn changes_among(engine: &Engine, project: &ProjectKey, known: &[Kept]) -> Vec<DataChange> {
    let mut all = Vec::new();
    for (_, kept) in known.iter().filter(|(_, kept)| !kept.deleted) {
        let volume = &kept.volume;
        // The volumes of slots also go by themselves.
        let is_by_hand = volume.kind() != VolumeKind::Anonymous && volume.replica().is_none();
        let kind = match kept.kind {
            CopyKind::Replaced => DataChangeKind::Replaced,
            CopyKind::Removed if is_by_hand && history::active(engine, volume).is_none() => {
                DataChangeKind::Removed
            }
            _ => continue,
        };
        all.push(DataChange {
            volume: volume.clone(),
            at: kept.at,
            kind,
        });
    }
    for volume in engine.volumes().into_iter().map(|copy| copy.held.volume) {
        let restored = history::active(engine, &volume).filter(|line| line.cause == Cause::Restore);
        all.extend(restored.map(|line| DataChange {
            volume,
            at: line.since,
            kind: DataChangeKind::Final,
        }));
    }
    let owner = Owner::new(engine, project);
    all.retain(|change| owner.has(&change.volume));
    all
}
