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

use super::{Earlier, File, Found, Kept, KeptSecret};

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
    /// What commands had made of the services when the next version came.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    last: Marks,
    /// What the rollback of this deploy restores. Without it, that is the whole version before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) found: Option<Found>,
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
    /// When a rollback of the project undid it.
    #[serde(skip_serializing_if = "Option::is_none")]
    undone_at: Option<u64>,
}

impl Version {
    pub(super) fn of(project: &ProjectKey, request: &DeployRequest, snapshot: &Snapshot) -> Self {
        let found = Found::by(request, project, snapshot);
        let mut replaces = found.marks.clone();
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
            found: (!found.marks.is_empty()).then_some(found),
            ..Self::default()
        }
    }

    /// Whether a deploy of the files of `old` adds nothing that a rollback could undo: it changes no service, or it
    /// tries again from the same state.
    fn repeats(&self, old: &Self) -> bool {
        let is_step = |found: &Found| {
            (found.marks != self.marks || !self.removes.is_empty())
                && old.found.as_ref().map(|old| &old.marks) != Some(&found.marks)
        };
        self.marks.iter().all(|mark| old.has(mark)) && !self.found.as_ref().is_some_and(is_step)
    }

    /// Takes the record of the version that a rollback has deployed again.
    fn restore(&mut self, old: Self) {
        let stay = old.services().marks;
        self.removes.retain(|key| !stay.contains_key(key));
        self.last = stay;
        self.last
            .retain(|key, mark| self.marks.get(key) != Some(mark));
        self.first_at = Some(old.deployed_at());
        self.found = old.found;
    }

    fn deployed_at(&self) -> u64 {
        self.first_at.unwrap_or(self.at)
    }

    fn services(&self) -> Found {
        let mut marks = self.marks.clone();
        marks.retain(|key, _| !self.removes.contains(key));
        marks.extend(self.last.clone());
        Found {
            marks,
            ..Found::default()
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

    /// Whether the deploy of these files left a service with this [`mark`].
    pub fn gave(&self, service: &ServiceKey, mark: &String) -> bool {
        self.version.marks.get(service) == Some(mark)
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

    /// A version with all its services.
    pub fn whole(&self, index: usize) -> Option<Earlier> {
        Some(Earlier {
            version: index,
            services: self.get(index)?.version.services(),
        })
    }

    /// The state before the deploy of a version.
    pub fn before(&self, index: usize) -> Option<Earlier> {
        let version = (index + 1..self.0.len()).find(|index| !self.0[*index].version.is_undone)?;
        match self.0[index].version.found.clone() {
            Some(services) => Some(Earlier { version, services }),
            None => self.whole(version),
        }
    }

    /// Whether the newest version with which a service had the mark `one` is older than that for `other`.
    pub fn is_older(&self, service: &ServiceKey, one: &String, other: &String) -> bool {
        let had = |kept: &Kept, mark| kept.had(service, mark);
        let one = self
            .0
            .iter()
            .position(|kept| !kept.version.is_undone && had(kept, one));
        let other = self.0.iter().position(|kept| had(kept, other));
        one.zip(other).is_some_and(|(one, other)| one > other)
    }

    /// The version whose files describe these services: the `newest` one, unless all have gone back to an older one.
    pub fn describing(&self, marks: &Marks, newest: usize) -> usize {
        let versions = self.0.get(newest..).unwrap_or_default();
        let position = |mark| versions.iter().position(|kept| kept.version.has(mark));
        let oldest = marks.iter().filter_map(position).max().unwrap_or(0);
        let mut known = marks.iter().filter(|mark| position(*mark).is_some());
        if known.all(|mark| versions[oldest].version.has(mark)) {
            newest + oldest
        } else {
            newest
        }
    }

    /// When a version's files were deployed. A rollback that restores them does not count.
    pub fn deployed_at(&self, index: usize) -> Option<u64> {
        Some(self.get(index)?.version.deployed_at())
    }

    /// A time after the deploy of the newest version, if a later deploy has written the same files again.
    pub fn repeated_at(&self) -> Option<u64> {
        self.get(0)?.version.repeated_at
    }

    /// When the newest version with which a service had this specification was deployed.
    pub fn deployed_with(&self, service: &ServiceKey, spec: &ServiceSpec) -> Option<u64> {
        Some(self.with(service, spec)?.version.deployed_at())
    }

    /// For each deploy that a rollback has undone: the time from the deploy until then.
    pub fn undone_spans(&self) -> Vec<RangeInclusive<u64>> {
        let span = |version: &Version| Some(version.deployed_at()..=version.undone_at?);
        let spans = self.0.iter().filter_map(|kept| span(&kept.version));
        spans.collect()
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
        // No rollback returns to an undone version.
        let is_undone = |index: &usize| self.0[*index].version.is_undone;
        if self.0.len() > MAX_VERSIONS
            && let Some(index) = (ALWAYS_KEPT..self.0.len()).rev().find(is_undone)
        {
            self.0.remove(index);
        }
        self.0.truncate(MAX_VERSIONS);
    }

    fn undo_before(&mut self, current: usize) {
        for (index, Kept { version, .. }) in self.0.iter_mut().enumerate().take(current + 1) {
            version.is_undone = index < current;
        }
    }

    /// Records in the stored versions how the deploy of a `new` one has found the project.
    fn close(&mut self, new: &Version, mut replaces: Marks) {
        let mut before = new.marks.clone();
        // A service that returns with this deploy says nothing about the time before it.
        before.retain(|service, _| {
            let newest = self.0.first();
            newest.is_some_and(|newest| newest.version.marks.contains_key(service))
        });
        before.extend(replaces.clone());
        let found = new.found.as_ref().map_or(&before, |found| &found.marks);
        let current = self.describing(found, 0);
        self.undo_before(current);
        let is_unrecorded = self
            .get(current)
            .is_some_and(|old| old.version.marks.is_empty());
        if !is_unrecorded {
            replaces.retain(|key, mark| !self.0.iter().any(|kept| kept.gave(key, mark)));
        }
        match self.0.get_mut(current) {
            Some(old) if is_unrecorded => {
                old.version.marks = new.marks.clone().into_iter().chain(replaces).collect();
            }
            Some(old) => old.version.last = replaces,
            None => {}
        }
    }

    /// Adds the packed files of a deploy, and packs as many versions as fit. `restored` is the version that a rollback
    /// has deployed again, and `failed` has the services that the deploy finds failed. `None` if the files have to be stored by themselves.
    pub fn add(
        mut self,
        packed: &[u8],
        (at, author): (u64, String),
        restored: Option<usize>,
        mut failed: BTreeSet<ServiceKey>,
    ) -> Option<Vec<u8>> {
        let mut new = Kept::unpack(packed).filter(|new| !new.version.marks.is_empty())?;
        if let Some(found) = &mut new.version.found {
            failed.retain(|key| found.marks.contains_key(key));
            found.failed = failed;
        }
        let replaces = std::mem::take(&mut new.version.replaces);
        let is_same = |old: &Kept| old.has_files_of(&new) && new.version.repeats(&old.version);
        if restored.is_none()
            && let Some(newest) = self.0.first_mut().filter(|newest| is_same(newest))
        {
            newest.repeat(new, at);
        } else {
            match restored.filter(|index| *index < self.0.len()) {
                Some(index) => {
                    self.undo_before(index);
                    self.0[0].version.undone_at = Some(at);
                    new.version.restore(self.0.remove(index).version);
                }
                None => self.close(&new.version, replaces),
            }
            new.version.at = at;
            new.version.author = author;
            self.0.insert(0, new);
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
