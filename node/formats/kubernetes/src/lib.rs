//! Reads Kubernetes' manifests into the [`Project`] that a Compose file gives too.
//!
//! The readers take the fields that they need. A table (`support`) then accounts for every other field, so nothing is
//! dropped silently. The crate is pure except for the files that it reads through [`Files`].

mod autoscaler;
mod claims;
mod container;
mod field;
mod ingress;
mod items;
mod merge;
mod objects;
mod placement;
mod pod;
mod pod_policy;
mod policy;
mod project;
mod service;
mod settings;
mod sources;
mod support;
#[cfg(test)]
mod tests;
mod traefik;
mod variables;
mod volumes;
mod workload;

use std::path::{Path, PathBuf};

use dunlin_compose::yaml::Documents;
use dunlin_compose::{Asked, ComposeError, Files, Origin, Project, Sources};

use field::Findings;
pub use merge::{Given, History, Stored, is_workload};
pub use sources::are_manifests;
pub use support::documentation;

/// Reads files and folders; `-` is standard input. `skip` names objects to leave out, as `KIND/NAME` or `KIND`.
///
/// # Errors
/// All faults, each with its file and line.
pub fn load(
    files: &dyn Files,
    paths: &[PathBuf],
    asked: &Asked<'_>,
    skip: &[String],
) -> Result<Project, Vec<ComposeError>> {
    load_with(files, paths, (asked, skip), &[], false)
}

/// Like [`load`], for a version that the cluster has stored. Its objects may have been applied one by one, so some may
/// refer to others that came later.
///
/// # Errors
/// Those of [`load`], except for such references.
pub fn load_stored(
    files: &dyn Files,
    paths: &[PathBuf],
    asked: &Asked<'_>,
) -> Result<Project, Vec<ComposeError>> {
    match load_with(files, paths, (asked, &[]), &[], true)? {
        // Going back to a lone Service or Ingress would remove every workload.
        project if project.services.is_empty() => load(files, paths, asked, &[]),
        project => Ok(project),
    }
}

/// Like [`load`], with the texts of stored objects by the names of their files.
fn load_with(
    files: &dyn Files,
    paths: &[PathBuf],
    (asked, skip): (&Asked<'_>, &[String]),
    stored: &[(String, String)],
    is_partial: bool,
) -> Result<Project, Vec<ComposeError>> {
    let first = paths.first().map_or(Path::new("."), PathBuf::as_path);
    let mut findings = Findings::new(Documents::new(&sources::shown(first)));
    (findings.is_partial, findings.is_stored_only) = (is_partial, paths.is_empty());
    findings.has_command_line = files.has_command_line();
    let mut texts = sources::read(files, paths, &findings);
    let folder = texts
        .first()
        .map_or(Path::new("/"), sources::Text::folder)
        .to_owned();
    texts.extend(
        stored
            .iter()
            .map(|(name, text)| sources::Text::stored(folder.join(name), text, &findings)),
    );
    let objects = objects::of(&texts, skip, &findings);
    let namespace = project::namespace(&objects, asked.namespace, &findings);
    let directory = sources::directory(files, first);
    let (name, is_of_folder) =
        project::name(&objects, asked.project, directory.as_deref(), &findings);
    let (services, items) = project::read(&objects, &namespace, &findings);
    // Manifests without a workload are only a part of their project.
    let kept = if services.is_empty() && !is_partial {
        Default::default()
    } else {
        sources::kept(&texts, &objects)
    };
    let sources = Sources {
        compose: kept.keys().cloned().collect(),
        files: kept,
        project: Some(name.clone()),
        namespace: Some(namespace.clone()),
        ..Sources::default()
    };
    let origin = Origin {
        directory,
        is_of_folder,
        has_namespace: true,
        is_manifests: true,
        claims: claims::declared(&objects, &services),
        has_persistent_volumes: objects::of_kind(&objects, "PersistentVolume")
            .next()
            .is_some(),
        ..Origin::default()
    };
    let mut project = findings
        .documents
        .into_inner()
        .finish()
        .map_err(|mut faults| {
            // Faults end up in the logs of pipelines.
            for fault in faults.iter_mut().filter(|fault| {
                ["Secret/", "data.", "stringData."]
                    .iter()
                    .any(|start| fault.path.starts_with(start))
            }) {
                fault.excerpt = None;
            }
            faults
        })?;
    project
        .warnings
        .iter_mut()
        .for_each(|warning| warning.excerpt = None);
    Ok(Project {
        name,
        namespace,
        origin,
        services,
        items,
        sources,
        ..project
    })
}
