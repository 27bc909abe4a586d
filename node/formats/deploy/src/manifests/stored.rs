//! The workloads that a deploy takes from its project's stored objects. They change only if the given objects concern
//! them, and then keep what commands have made of them.

use std::collections::BTreeSet;

use dunlin_api::{DeployService, Snapshot};
use dunlin_compose::{Project, ProjectService, folded};
use dunlin_state::model::{
    HttpCertificate, ImageRef, ItemKind, ProjectFiles, ProjectKey, ServiceSpec,
};

use crate::{Options, PROJECT_LABEL, Refusal};

/// The label of stored files that have a PersistentVolume.
pub(crate) const VOLUMES_LABEL: &str = "io.dunlin.persistent-volumes";

/// The label of stored files that were too large to keep.
pub(crate) const OMITTED_LABEL: &str = "io.dunlin.files-omitted";

/// The most stored objects that a note names.
const MAX_NAMED: usize = 8;

/// What a snapshot says about the stored objects of a project.
pub struct Holdings {
    /// The project, if it has stored files.
    pub own: Option<ProjectKey>,
    /// The other projects of the namespace that have PersistentVolumes.
    pub neighbours: Vec<ProjectKey>,
    pub services: BTreeSet<String>,
    pub configs: BTreeSet<String>,
}

impl Holdings {
    /// For a node that cannot decrypt the stored objects: the given files would replace them unnoticed.
    ///
    /// # Errors
    /// If the project has stored objects, and the files are not meant to be the whole project.
    pub fn check_unread(
        (project, namespace): (&str, &str),
        options: &Options,
        snapshot: &Snapshot,
    ) -> Result<(), Refusal> {
        let key = ProjectFiles::key(namespace, project);
        let has_objects = snapshot.secrets.iter().any(|secret| {
            Some(&secret.name) == key.as_ref()
                && secret.labels.contains_key(ProjectFiles::OBJECTS_LABEL)
                && !secret.labels.contains_key(OMITTED_LABEL)
        });
        if !has_objects || options.remove_orphans || options.is_look {
            return Ok(());
        }
        Err(Refusal::new(format!(
            "this node cannot decrypt the stored objects of {namespace}/{project}, so the deploy would lose them; nothing was changed"
        ))
        .hint("try again in a moment, ask another admin's node, or give all files with `--remove-orphans`"))
    }

    pub fn of(project: &str, namespace: &str, snapshot: &Snapshot) -> Self {
        let secrets = snapshot
            .secrets
            .iter()
            .filter(|secret| secret.name.namespace() == namespace);
        let stored = secrets.filter_map(|secret| {
            let name = ProjectFiles::project(&secret.name).filter(|name| {
                secret
                    .labels
                    .get(PROJECT_LABEL)
                    .is_none_or(|owner| owner == name)
            })?;
            Some((
                ProjectKey::new(namespace, name).ok()?,
                secret.labels.contains_key(VOLUMES_LABEL),
            ))
        });
        let (own, others): (Vec<_>, Vec<_>) = stored.partition(|(key, _)| key.name == project);
        let services = snapshot.services.iter().filter(|known| {
            known.service.namespace() == namespace && known.project() == Some(project)
        });
        let configs = snapshot
            .configs
            .iter()
            .filter(|config| config.name.namespace() == namespace);
        Self {
            own: own.into_iter().next().map(|(key, _)| key),
            neighbours: others
                .into_iter()
                .filter_map(|(key, has)| has.then_some(key))
                .collect(),
            services: services
                .map(|known| known.service.name().to_owned())
                .collect(),
            configs: configs
                .map(|config| config.name.name().to_owned())
                .collect(),
        }
    }
}

/// Whether the deploy creates an optional Secret or ConfigMap of the workload, or the certificate of one of its routes.
fn gains_item(spec: &ServiceSpec, project: &Project, snapshot: &Snapshot) -> bool {
    let certificates = spec
        .traffic
        .http
        .iter()
        .filter_map(|route| match route.certificate() {
            HttpCertificate::Secret(name) => Some((ItemKind::Secret, name)),
            _ => None,
        });
    spec.item_sources().chain(certificates).any(|(kind, name)| {
        let mut given = project
            .items
            .iter()
            .filter(|item| item.kind == kind && item.key.name() == name);
        given.any(|item| {
            super::stored(snapshot, kind)
                .iter()
                .all(|known| known.name != item.key)
        })
    })
}

/// Leaves out the stored workloads that the deploy does not concern. A Job runs again only if its own manifest is given.
pub(crate) fn narrow(project: &mut Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let is_untouched = |one: &ProjectService| {
        let runs_once = one
            .spec
            .job
            .as_ref()
            .is_some_and(|job| job.schedule.is_none());
        project
            .origin
            .carried
            .get(&one.key)
            .is_some_and(|is_changed| {
                runs_once || !(*is_changed || gains_item(&one.spec, project, snapshot))
            })
    };
    if !project.origin.carried.is_empty() {
        let untouched = BTreeSet::from_iter(
            folded(&project.services)
                .into_iter()
                .filter(is_untouched)
                .map(|one| one.key),
        );
        project.services.retain(|one| {
            !untouched.contains(one.written.part.as_ref().map_or(&one.key, |part| &part.of))
        });
        for service in &mut project.services {
            service
                .spec
                .depends_on
                .retain(|needed| !untouched.contains(&needed.service));
        }
        project.origin.left_out.extend(untouched);
    }
    let staying = &project.origin.staying;
    if !staying.is_empty() {
        let (named, more) = staying.split_at(staying.len().min(MAX_NAMED));
        let more = if more.is_empty() {
            String::new()
        } else {
            format!(" and {} more", more.len())
        };
        notes.push(format!("the project keeps {}{more} from earlier deploys; `--remove-orphans` removes what the files lack", named.join(", ")));
    }
}

/// A tag may have a newer image by now, which only a deploy of the workload itself should bring.
pub(super) fn keep_images(project: &mut Project, snapshot: &Snapshot) {
    for service in &mut project.services {
        let pod = service
            .written
            .part
            .as_ref()
            .map_or(&service.key, |part| &part.of);
        if project.origin.carried.contains_key(pod)
            && let Some(known) = snapshot.service(&service.key)
            && let Some(digest) = ImageRef::new(&known.spec.image).digest
            && ImageRef::new(&service.spec.image).digest.is_none()
            && ImageRef::pinned(&service.spec.image, digest) == known.spec.image
        {
            crate::pin(&mut service.spec, digest, &[]);
        }
    }
}

/// Keeps the scale and the replicas of stored workloads, and leaves stopped ones stopped.
pub(crate) fn keep_state(
    services: &mut [DeployService],
    project: &Project,
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    let programs = |spec: &ServiceSpec| {
        Vec::from_iter(spec.containers().map(|one| {
            (
                ImageRef::shown(&one.image).to_owned(),
                one.command.clone(),
                one.environment.clone(),
            )
        }))
    };
    for one in services
        .iter_mut()
        .filter(|one| project.origin.carried.contains_key(&one.service))
    {
        let Some(known) = snapshot.service(&one.service) else {
            continue;
        };
        if programs(&known.spec) != programs(&one.spec)
            && !project.origin.reapplied.contains(&one.service)
        {
            let text = format!(
                "this changes '{}', which was rolled back or updated to a state that no stored manifest describes; nothing was changed",
                one.service.name()
            );
            return Err(Refusal::new(text).hint("apply the manifest that it should have too"));
        }
        (one.replicas, one.canary, one.stopped) = (None, None, !known.running);
        one.spec.edition.clone_from(&known.spec.edition);
        one.spec.depends_on.clone_from(&known.spec.depends_on);
    }
    Ok(())
}
