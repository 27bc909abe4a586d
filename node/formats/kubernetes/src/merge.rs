//! Merges manifests, by kind and name, into the objects that earlier deploys of their project have stored.

mod history;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_compose::yaml::Documents;
use dunlin_compose::{Asked, ComposeError, Files, Position, Project, Warning, folded};

use crate::field::Findings;
use crate::objects::{self, shortened};
use crate::sources::{self, Text};
use crate::{claims, items, load_with, project};

pub use history::History;

const WORKLOADS: [&str; 8] = [
    "Deployment",
    "ReplicaSet",
    "ReplicationController",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
    "Pod",
];
const STORAGE: [&str; 2] = ["PersistentVolumeClaim", "PersistentVolume"];

/// The kind and the name of an object.
type Identity = (String, String);

/// What the cluster has of a project.
#[derive(Default)]
pub struct Stored {
    /// The names and texts of its files.
    pub files: Vec<(String, String)>,
    /// The files of each other project of the namespace that has PersistentVolumes.
    pub neighbours: Vec<Vec<(String, String)>>,
    /// The names of its services. A stored workload that a command has removed does not come back.
    pub services: BTreeSet<String>,
    /// The names of the namespace's configs.
    pub configs: BTreeSet<String>,
    /// See [`Origin::basis`](dunlin_compose::Origin::basis).
    pub basis: Option<String>,
    /// See [`History::present`].
    pub unmerged: BTreeMap<String, bool>,
}

/// The objects that a user names, and their project.
#[derive(Debug, Clone, Default)]
pub struct Given {
    pub project: String,
    pub namespace: String,
    /// The kind and the name of each.
    pub objects: Vec<Identity>,
    claims: Vec<String>,
    is_of_folder: bool,
}

/// A stored object.
#[derive(Clone)]
struct Entry {
    file: String,
    kind: String,
    name: String,
    text: String,
    /// For a bound claim and for its PersistentVolume, the claim's name.
    claim: Option<String>,
}

impl Entry {
    /// Workloads of all kinds share their names, since each becomes a service.
    fn is_among(&self, objects: &[Identity]) -> bool {
        objects.iter().any(|(kind, name)| {
            *name == self.name
                && (*kind == self.kind || (is_workload(kind) && is_workload(&self.kind)))
        })
    }

    fn is_same(&self, other: &Self) -> bool {
        self.is_among(&[(other.kind.clone(), other.name.clone())])
    }

    fn is_storage(&self) -> bool {
        STORAGE.contains(&self.kind.as_str())
    }
}

pub fn is_workload(kind: &str) -> bool {
    WORKLOADS.contains(&kind)
}

fn entries(files: &[(String, String)]) -> Vec<Entry> {
    let findings = Findings::new(Documents::new(""));
    let texts = Vec::from_iter(
        files
            .iter()
            .map(|(name, text)| Text::stored(name.into(), text, &findings)),
    );
    let objects = objects::of(&texts, &[], &findings);
    let bound = Vec::from_iter(
        claims::names(&objects)
            .into_iter()
            .filter_map(|claim| Some((claim, claims::volume_of(claim, &objects)?.name))),
    );
    let all = sources::written(&texts, &objects)
        .into_iter()
        .map(|(object, text)| {
            let claim = bound.iter().find(|(claim, volume)| {
                STORAGE
                    .into_iter()
                    .zip([*claim, *volume])
                    .any(|one| one == (object.kind, object.name))
            });
            let file = Path::new(&files[object.file].0)
                .file_name()
                .unwrap_or("manifests.yaml".as_ref());
            Entry {
                file: file.to_string_lossy().into_owned(),
                kind: object.kind.to_owned(),
                name: object.name.to_owned(),
                text,
                claim: claim.map(|(claim, _)| (*claim).to_owned()),
            }
        });
    all.collect()
}

fn texts(entries: &[Entry]) -> Vec<(String, String)> {
    let mut files = BTreeMap::<String, String>::new();
    for entry in entries {
        *files.entry(entry.file.clone()).or_default() += &entry.text;
    }
    files.into_iter().collect()
}

/// The first of each kind and name.
fn distinct(entries: &[Entry]) -> Vec<Entry> {
    let mut seen = BTreeSet::new();
    let first = entries
        .iter()
        .filter(|entry| seen.insert((&entry.kind, &entry.name)));
    first.cloned().collect()
}

impl Stored {
    /// The names of the objects of a kind, each with its text.
    pub fn of_kind(&self, kind: &str) -> Vec<(String, String)> {
        let all = distinct(&entries(&self.files)).into_iter();
        all.filter(|entry| entry.kind == kind)
            .map(|entry| (entry.name, entry.text))
            .collect()
    }
}

impl Given {
    /// Finds the objects of files. `None` if there is none, or if they have faults, which [`load`](crate::load) reports.
    pub fn read(
        files: &dyn Files,
        paths: &[PathBuf],
        asked: &Asked<'_>,
        skip: &[String],
    ) -> Option<Self> {
        let findings = Findings::new(Documents::new(""));
        let texts = sources::read(files, paths, &findings);
        let objects = objects::of(&texts, skip, &findings);
        let directory = sources::directory(files, paths.first()?);
        let (project, is_of_folder) =
            project::name(&objects, asked.project, directory.as_deref(), &findings);
        let given = Self {
            project,
            is_of_folder,
            namespace: project::namespace(&objects, asked.namespace, &findings),
            objects: objects
                .iter()
                .map(|object| (object.kind.to_owned(), object.name.to_owned()))
                .collect(),
            claims: objects.iter().flat_map(claims::wanted_by).collect(),
        };
        let mut documents = texts.iter().flat_map(|text| &text.documents);
        let has_any =
            documents.any(|node| matches!(node.value, dunlin_compose::yaml::Value::Map(_)));
        (has_any && findings.documents.borrow().is_clean()).then_some(given)
    }

    /// One object that is named on the command line.
    pub fn named(project: &str, namespace: &str, kind: &str, name: &str) -> Self {
        Self {
            project: project.to_owned(),
            namespace: namespace.to_owned(),
            objects: vec![(kind.to_owned(), name.to_owned())],
            ..Self::default()
        }
    }

    /// No object: a deploy of it only brings the services into line with the stored ones.
    pub fn nothing(project: &str, namespace: &str) -> Self {
        Self {
            project: project.to_owned(),
            namespace: namespace.to_owned(),
            ..Self::default()
        }
    }

    fn read_stored(&self, files: &dyn Files, entries: &[Entry]) -> Option<Project> {
        load_with(
            files,
            &[],
            (&self.asked(), &[]),
            &texts(&distinct(entries)),
            true,
        )
        .ok()
    }

    fn asked(&self) -> Asked<'_> {
        Asked {
            project: Some(&self.project),
            namespace: Some(&self.namespace),
            ..Asked::default()
        }
    }

    /// The stored objects that still exist, and the project that they describe, if it can be read.
    fn present(&self, files: &dyn Files, stored: &Stored) -> (Vec<Entry>, Option<Project>) {
        let read = |entries: &[Entry]| self.read_stored(files, entries);
        let mut entries = entries(&stored.files);
        let (all, count) = (read(&entries), entries.len());
        let workloads = all
            .iter()
            .flat_map(|all| &all.services)
            .filter(|one| one.written.part.is_none());
        let keys =
            BTreeMap::from_iter(workloads.map(|one| (one.written.name.as_str(), one.key.name())));
        entries.retain(|Entry { kind, name, .. }| match kind.as_str() {
            "ConfigMap" => stored.configs.contains(&shortened(name, items::MAX_NAME)),
            kind if is_workload(kind) => stored
                .services
                .contains(keys.get(name.as_str()).copied().unwrap_or(name)),
            _ => true,
        });
        let project = if entries.len() == count {
            all
        } else {
            read(&entries)
        };
        (entries, project)
    }

    /// The prepared claims of other projects that the given workloads mount, with their PersistentVolumes.
    fn borrowed(&self, stored: &Stored, own: &[Entry]) -> Vec<Entry> {
        let mut known = self.objects.clone();
        known.extend(
            own.iter()
                .map(|entry| (entry.kind.clone(), entry.name.clone())),
        );
        let is_wanted = |claim: &String| {
            !known.contains(&(STORAGE[0].to_owned(), claim.clone()))
                && self
                    .claims
                    .iter()
                    .any(|wanted| wanted == claim || claims::pod_of(claim, wanted).is_some())
        };
        let mut seen = BTreeSet::new();
        let all = stored.neighbours.iter().flat_map(|files| entries(files));
        all.filter(|entry| {
            entry.claim.as_ref().is_some_and(is_wanted)
                && !entry.is_among(&known)
                && seen.insert((entry.kind.clone(), entry.name.clone()))
        })
        .collect()
    }

    /// The warning for a stored workload whose name now goes to another kind. Kubernetes would run both.
    fn replaces(&self, old: &Entry) -> Option<Warning> {
        let (kind, name) = self
            .objects
            .iter()
            .find(|object| object.0 != old.kind && old.is_among(std::slice::from_ref(*object)))?;
        Some(Warning {
            file: old.file.clone(),
            at: Position::default(),
            path: format!("{kind}/{name}"),
            text: format!(
                "{kind}/{name} replaces {}/{name}: workloads of all kinds share their names",
                old.kind
            ),
            excerpt: None,
            unset: None,
        })
    }

    /// The project after these objects, which [`Self::read`] has found in `paths`, replace the stored ones of their kinds
    /// and names. If they are `whole`, only the stored claims stay, since a claim outlives its workloads.
    ///
    /// # Errors
    /// All faults, each with its file and line.
    pub fn apply(
        &self,
        files: &dyn Files,
        paths: &[PathBuf],
        skip: &[String],
        stored: &Stored,
        whole: bool,
    ) -> Result<Project, Vec<ComposeError>> {
        let (mut staying, before) = self.present(files, stored);
        let replaced = Vec::from_iter(staying.iter().filter_map(|entry| self.replaces(entry)));
        staying.retain(|entry| !entry.is_among(&self.objects) && (!whole || entry.is_storage()));
        staying.extend(self.borrowed(stored, &staying));
        let mut project = load_with(
            files,
            paths,
            (&self.asked(), skip),
            &texts(&staying),
            !whole,
        )?;
        mark(&mut project, before.as_ref(), &staying, stored);
        project.warnings.extend(replaced);
        project.origin.is_of_folder = self.is_of_folder;
        let named = staying.iter().filter(|entry| !entry.is_storage());
        project.origin.staying = named
            .map(|entry| format!("{}/{}", entry.kind, entry.name))
            .collect();
        Ok(project)
    }

    /// The project without these objects. `None` if it has none of them.
    ///
    /// # Errors
    /// When the other objects need one of them.
    pub fn delete(
        &self,
        files: &dyn Files,
        stored: &Stored,
    ) -> Result<Option<Project>, Vec<ComposeError>> {
        if !entries(&stored.files)
            .iter()
            .any(|entry| entry.is_among(&self.objects))
        {
            return Ok(None);
        }
        let (mut staying, before) = self.present(files, stored);
        staying.retain(|entry| !entry.is_among(&self.objects));
        let mut project = load_with(files, &[], (&self.asked(), &[]), &texts(&staying), true)?;
        mark(&mut project, before.as_ref(), &staying, stored);
        Ok(Some(project))
    }
}

/// Records which workloads come from the stored objects alone, and leaves out the ConfigMaps that do.
fn mark(project: &mut Project, before: Option<&Project>, staying: &[Entry], stored: &Stored) {
    project.origin.basis.clone_from(&stored.basis);
    let before = before
        .map(|before| folded(&before.services))
        .unwrap_or_default();
    for service in folded(&project.services) {
        if staying
            .iter()
            .any(|entry| is_workload(&entry.kind) && entry.name == service.written.name)
        {
            let is_same = before
                .iter()
                .any(|old| old.key == service.key && old.spec == service.spec);
            let unmerged = stored.unmerged.get(service.key.name());
            if unmerged == Some(&true) {
                project.origin.reapplied.insert(service.key.clone());
            }
            project
                .origin
                .carried
                .insert(service.key, !is_same || unmerged.is_some());
        }
    }
    project.origin.stored = before.into_iter().map(|old| old.key).collect();
    let configs = staying.iter().filter(|entry| entry.kind == "ConfigMap");
    let configs = BTreeSet::from_iter(configs.map(|entry| shortened(&entry.name, items::MAX_NAME)));
    project.items.retain(|item| {
        item.kind != dunlin_state::model::ItemKind::Config || !configs.contains(item.key.name())
    });
}
