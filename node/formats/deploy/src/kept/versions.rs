//! The last versions of a project's files.
//!
//! No rollback writes to them, since any node may roll a service back by itself. Instead each version records which
//! specifications it stands for, and a reader takes the version that the services have now.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

use dunlin_api::{DeployRequest, ProjectVersion, Snapshot};
use dunlin_state::desired::revision_of;
use dunlin_state::model::{
    ContentId, ImageRef, ItemKey, MAX_ITEM_BYTES, ProjectKey, ServiceKey, ServiceSpec,
};
use serde::{Deserialize, Serialize};

use super::{File, Kept, KeptSecret};

const MAX_VERSIONS: usize = 6;

/// So many of the newest versions have no gap, so that a rollback of the project undoes one deploy.
const ALWAYS_KEPT: usize = 3;

/// Every node stores the files, so a project that needs several secrets keeps only this many earlier versions.
const EARLIER_IF_LARGE: usize = 2;

/// The [`mark`] of each service.
pub type Marks = BTreeMap<ServiceKey, String>;

/// Like the revision, but a restart or a newer image of the same tag does not change it.
pub fn mark(spec: &ServiceSpec) -> String {
    let image = ImageRef::shown(&spec.image).to_owned();
    let mut spec = ServiceSpec {
        image,
        restarts: 0,
        original: None,
        ..spec.clone()
    };
    // The files do not say whether a hook is due.
    spec.skip_hook();
    if let Some(job) = spec.job.as_mut().filter(|_| spec.policy.is_restored) {
        job.manual = false;
    }
    let mut mark = revision_of(&spec);
    mark.truncate(10);
    mark
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Version {
    /// Of all services of the project after the deploy. Empty if the stored files have none; the next deploy adds them.
    marks: Marks,
    /// Of the services that the deploy has changed, before it. They move to the previous version's `last`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    replaces: Marks,
    /// What commands had made of the services when the next version came. A rollback returns to that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    last: Marks,
    /// The services among `marks` that the deploy removes a little later.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) removes: BTreeSet<ServiceKey>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) secrets: BTreeMap<ItemKey, KeptSecret>,
    at: u64,
    /// When its files were first deployed, if a rollback has restored them since.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_at: Option<u64>,
    /// When a deploy of the same files, such as one from another checkout, first wrote the version again.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeated_at: Option<u64>,
    author: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_undone: bool,
}

impl Version {
    pub(super) fn of(project: &ProjectKey, request: &DeployRequest, snapshot: &Snapshot) -> Self {
        let known = snapshot
            .services
            .iter()
            .filter(|known| project.has(&known.service, &known.spec));
        let mut replaces: Marks = known
            .map(|known| (known.service.clone(), mark(&known.spec)))
            .collect();
        let mut marks = replaces.clone();
        marks.extend(
            request
                .services
                .iter()
                .map(|new| (new.service.clone(), mark(&new.spec))),
        );
        replaces.retain(|service, mark| marks.get(service) != Some(mark));
        Self {
            marks,
            replaces,
            ..Self::default()
        }
    }

    fn has(&self, (service, mark): (&ServiceKey, &String)) -> bool {
        [&self.marks, &self.last]
            .iter()
            .any(|marks| marks.get(service) == Some(mark))
    }
}

impl Kept {
    /// Whether a service had this [`mark`] with these files.
    pub fn had(&self, service: &ServiceKey, mark: &String) -> bool {
        self.version.has((service, mark))
    }

    fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(self.folder()).unwrap_or(path)
    }

    /// Whether both have the same files, wherever their checkouts are.
    fn has_files_of(&self, other: &Self) -> bool {
        fn lists(kept: &Kept) -> [Vec<&Path>; 2] {
            [&kept.compose, &kept.env_files]
                .map(|list| list.iter().map(|path| kept.relative(path)).collect())
        }
        fn files(kept: &Kept) -> BTreeMap<&Path, &File> {
            let files = kept.files.iter();
            files
                .map(|(path, file)| (kept.relative(path), file))
                .collect()
        }
        lists(self) == lists(other) && files(self) == files(other)
    }

    /// Takes over what a deploy of the same files has changed. That deploy is no version of its own.
    fn repeat(&mut self, mut new: Self, at: u64) {
        let before = self.clone();
        self.version.secrets = std::mem::take(&mut new.version.secrets);
        if self.folder() == new.folder() {
            self.additions = new.additions;
            self.record = new.record;
        } else {
            new.version = std::mem::take(&mut self.version);
            *self = new;
        }
        if *self != before {
            self.version.repeated_at.get_or_insert(at);
        }
    }
}

/// Newest first.
#[derive(Clone, Default)]
pub struct Versions(Vec<Kept>);

impl Versions {
    pub fn unpack(bytes: &[u8]) -> Self {
        let Some(mut newest) = Kept::unpack(bytes) else {
            return Self::default();
        };
        let earlier = std::mem::take(&mut newest.earlier);
        Self(
            std::iter::once(newest)
                .chain(earlier)
                .take(MAX_VERSIONS)
                .collect(),
        )
    }

    pub fn get(&self, index: usize) -> Option<&Kept> {
        self.0.get(index)
    }

    /// The version that the services run. If they run several, the oldest: a deploy of it repeats no rolled-back change.
    pub fn current(&self, marks: &Marks) -> usize {
        let each = marks
            .iter()
            .filter_map(|mark| self.0.iter().position(|kept| kept.version.has(mark)));
        each.max().unwrap_or(0)
    }

    /// The newest version with which a service had this specification.
    pub fn with(&self, service: &ServiceKey, spec: &ServiceSpec) -> Option<&Kept> {
        let mark = mark(spec);
        self.0
            .iter()
            .find(|kept| kept.version.has((service, &mark)))
    }

    /// Whether a deploy has given a Secret this content.
    pub fn had_secret(&self, key: &ItemKey, content: ContentId) -> bool {
        self.0.iter().any(|kept| {
            kept.secrets()
                .get(key)
                .is_some_and(|secret| secret.content == content)
        })
    }

    /// For each service, the newest version with which it had its mark, if there is one.
    pub fn of_each<'a>(
        &'a self,
        marks: &'a Marks,
    ) -> impl Iterator<Item = (&'a ServiceKey, Option<usize>)> {
        marks.iter().map(|mark| {
            (
                mark.0,
                self.0.iter().position(|kept| kept.version.has(mark)),
            )
        })
    }

    /// The services that are not as a version describes them.
    pub fn differing(&self, index: usize, marks: &Marks) -> Vec<ServiceKey> {
        let version = self
            .get(index)
            .map(|kept| &kept.version)
            .filter(|version| !version.marks.is_empty() || index > 0);
        let differing = marks
            .iter()
            .filter(|mark| version.is_some_and(|version| !version.has(*mark)));
        differing.map(|(service, _)| service.clone()).collect()
    }

    /// The services that existed with a version.
    pub fn services(&self, index: usize) -> BTreeSet<ServiceKey> {
        self.get(index)
            .into_iter()
            .flat_map(|Kept { version, .. }| {
                version
                    .marks
                    .keys()
                    .filter(|key| !version.removes.contains(key))
            })
            .cloned()
            .collect()
    }

    /// The version to which a rollback of the project returns. It completes the rollback of single services.
    pub fn previous(&self, marks: &Marks) -> Option<usize> {
        match self.current(marks) {
            0 => (1..self.0.len()).find(|index| !self.0[*index].version.is_undone),
            current => Some(current),
        }
    }

    /// When a version's files were deployed. A rollback that restores them does not count.
    pub fn deployed_at(&self, index: usize) -> Option<u64> {
        let version = &self.get(index)?.version;
        Some(version.first_at.unwrap_or(version.at))
    }

    /// A time after the deploy of the newest version, if a later deploy has written the same files again.
    pub fn repeated_at(&self) -> Option<u64> {
        self.get(0)?.version.repeated_at
    }

    /// If a rollback has restored the newest version: the time from the deploys that it has undone until then.
    pub fn undone_span(&self) -> Option<RangeInclusive<u64>> {
        let newest = &self.get(0)?.version;
        let first_at = newest.first_at?;
        let undone = self.0.iter().skip(1).map(|kept| &kept.version);
        let undone = undone.filter(|version| version.is_undone);
        let begun = undone.map(|version| version.first_at.unwrap_or(version.at));
        Some(begun.filter(|at| *at > first_at).min()?..=newest.at)
    }

    pub fn listed(&self, current: usize) -> Vec<ProjectVersion> {
        let listed = self
            .0
            .iter()
            .enumerate()
            .map(|(index, Kept { version, .. })| ProjectVersion {
                at: version.at,
                author: version.author.clone(),
                rolled_back: index < current || (version.is_undone && index != current),
            });
        listed.collect()
    }

    /// Applies of single objects would soon push out the version to which a workload can be rolled back. So manifests
    /// first lose an old version whose specifications newer ones have too.
    fn make_room(&mut self) {
        let has_objects = self
            .0
            .first()
            .is_some_and(|newest| !newest.additions.is_empty());
        let is_repeated = |index: &usize| {
            let mut marks = self.0[*index]
                .version
                .marks
                .iter()
                .chain(&self.0[*index].version.last);
            marks.all(|mark| self.0[..*index].iter().any(|newer| newer.version.has(mark)))
        };
        if has_objects
            && self.0.len() > MAX_VERSIONS
            && let Some(index) = (ALWAYS_KEPT..self.0.len()).rev().find(is_repeated)
        {
            self.0.remove(index);
        }
        self.0.truncate(MAX_VERSIONS);
    }

    /// Adds the packed files of a deploy, and packs as many versions as fit. `restored` is the version that a rollback
    /// has deployed again. `None` if the files have to be stored by themselves.
    pub fn add(
        mut self,
        packed: &[u8],
        (at, author): (u64, String),
        restored: Option<usize>,
    ) -> Option<Vec<u8>> {
        let mut new = Kept::unpack(packed).filter(|new| !new.version.marks.is_empty())?;
        let replaces = std::mem::take(&mut new.version.replaces);
        let stay = restored
            .map(|index| self.services(index))
            .unwrap_or_default();
        new.version.removes.retain(|key| !stay.contains(key));
        let is_same = |old: &Kept| {
            old.has_files_of(&new) && new.version.marks.iter().all(|mark| old.version.has(mark))
        };
        if restored.is_some() || !self.0.first().is_some_and(is_same) {
            let mut before = new.version.marks.clone();
            // A service that returns with this deploy says nothing about the time before it.
            before.retain(|service, _| {
                self.0
                    .first()
                    .is_some_and(|newest| newest.version.marks.contains_key(service))
            });
            before.extend(replaces.clone());
            new.version.first_at = restored.and_then(|index| self.deployed_at(index));
            let current = restored.unwrap_or_else(|| self.current(&before));
            for (index, Kept { version, .. }) in self.0.iter_mut().enumerate().take(current + 1) {
                version.is_undone = index < current;
            }
            match self.0.get_mut(current) {
                Some(_) if restored.is_some() => drop(self.0.remove(current)),
                Some(old) if old.version.marks.is_empty() => {
                    old.version.marks = new
                        .version
                        .marks
                        .clone()
                        .into_iter()
                        .chain(replaces)
                        .collect()
                }
                Some(old) => old.version.last = replaces,
                None => {}
            }
            (new.version.at, new.version.author) = (at, author);
            self.0.insert(0, new);
        } else if let Some(newest) = self.0.first_mut() {
            newest.repeat(new, at);
        }
        self.make_room();
        let (newest, earlier) = self.0.split_first()?;
        (0..=earlier.len()).rev().find_map(|count| {
            Kept {
                earlier: earlier[..count].to_vec(),
                ..newest.clone()
            }
            .pack()
            .filter(|packed| count <= EARLIER_IF_LARGE || packed.len() <= MAX_ITEM_BYTES)
        })
    }
}
