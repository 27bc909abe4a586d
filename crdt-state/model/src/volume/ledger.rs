//! Remembers what deploys have brought to a folder, and decides which of its files the next one may replace.
//!
//! The node with the data keeps the ledger, and sends it along with copies. Desired state has only the names of versions.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checkout::{
    FileContent, FileState, PathComparison, PathOffer, SentFile, TrackedFile, Tracking,
};
use crate::ContentId;

/// More than the versions of a project's files, so that each of those finds its folders.
const MAX_VERSIONS: usize = 8;

/// Reads the state of a file of the folder; `None` if it is missing.
pub type FolderReader<'a> = &'a dyn Fn(&str) -> Option<FileState>;

type Files = BTreeMap<String, SentFile>;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryLedger {
    /// Oldest first.
    versions: Vec<Version>,
    contents: BTreeMap<ContentId, FileContent>,
    /// The version that the folder has.
    applied: Option<String>,
    /// The version with which each service has last started.
    started: BTreeMap<String, String>,
    /// The tracked files of the last deploy from a repository.
    tracked: Option<BTreeMap<String, TrackedFile>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Version {
    name: String,
    files: Files,
    /// The files that the folder had by itself. Dunlin has not written them.
    found: BTreeSet<String>,
    /// What the user has agreed to replace.
    overwrites: BTreeMap<String, FileState>,
    /// Whether it waits for the first start of a service.
    is_pending: bool,
    /// The services that have run with it, and may be rolled back to it.
    users: BTreeSet<String>,
}

/// A change of one file of the folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileChange {
    pub name: String,
    /// `None` deletes the file.
    pub new: Option<SentFile>,
    /// Whether the present file is kept aside, because it may be the only copy of a person's work.
    pub keeps_old: bool,
}

/// What a rollback can do for a folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FolderRollback {
    /// The earlier files return, except these, which no deploy has written.
    Leaves(Vec<String>),
    /// The ledger lacks the earlier files.
    Impossible,
}

/// Where the present content of a file comes from. Dunlin has the more right to replace it, the greater this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Unknown,
    /// A deploy has found it in the folder. The host may maintain it, like a certificate.
    Found,
    /// Like `Found`, but git tracks it.
    Tracked,
    Delivered,
}

#[derive(Default)]
struct Plan {
    changes: Vec<FileChange>,
    conflicts: BTreeMap<String, FileState>,
    staying: Vec<String>,
}

impl DeliveryLedger {
    fn version(&self, name: &str) -> Option<&Version> {
        self.versions.iter().find(|version| version.name == name)
    }

    /// Whether the folder has other files than those of `wanted`, to which a rollback may have returned from `undone`.
    pub fn misses(&self, wanted: Option<&str>, undone: Option<&str>) -> bool {
        match undone.filter(|undone| Some(*undone) != wanted) {
            Some(undone) => {
                self.foresee_rollback(undone, wanted, &|_| None) == FolderRollback::Impossible
            }
            // A folder from a backup has no ledger at all.
            None => {
                !self.versions.is_empty() && wanted.is_some_and(|name| self.version(name).is_none())
            }
        }
    }

    /// The files that still have their content of `undone`, although a rollback has brought the folder to `wanted`.
    pub fn left_behind(&self, wanted: &str, undone: &str, read: FolderReader<'_>) -> Vec<String> {
        let returned = self
            .version(wanted)
            .filter(|_| self.applied.as_deref() == Some(wanted));
        let Some((wanted, undone)) = returned.zip(self.version(undone)) else {
            return Vec::new();
        };
        let left = undone.files.iter().filter(|(name, file)| {
            wanted
                .files
                .get(*name)
                .is_none_or(|old| old.state != file.state)
                && read(name) == Some(file.state)
        });
        left.map(|(name, _)| name.clone()).collect()
    }

    pub fn content(&self, file: &SentFile) -> Option<&[u8]> {
        Some(&self.contents.get(&file.state.content()?)?.0)
    }

    fn origin(&self, name: &str, state: FileState) -> Origin {
        let applied = self.versions.iter().filter(|version| !version.is_pending);
        let origins = applied.filter_map(|version| {
            let file = version.files.get(name).filter(|file| file.state == state)?;
            Some(match file.git {
                _ if !version.found.contains(name) => Origin::Delivered,
                Tracking::Tracked => Origin::Tracked,
                Tracking::Untracked | Tracking::Ignored => Origin::Found,
            })
        });
        origins.max().unwrap_or(Origin::Unknown)
    }

    fn plan(
        &self,
        files: &Files,
        overwrites: &BTreeMap<String, FileState>,
        read: FolderReader<'_>,
    ) -> Plan {
        let base = self
            .applied
            .as_deref()
            .and_then(|name| self.version(name))
            .map(|version| &version.files);
        let mut plan = Plan::default();
        for (name, file) in files {
            let change = |keeps_old| FileChange {
                name: name.clone(),
                new: Some(*file),
                keeps_old,
            };
            let present = match read(name) {
                Some(present) if present == file.state => continue,
                Some(present) => present,
                None => {
                    plan.changes.push(change(false));
                    continue;
                }
            };
            let is_known = self.origin(name, file.state) > Origin::Unknown;
            let is_edited = match file.git {
                Tracking::Tracked => base
                    .and_then(|base| base.get(name))
                    .is_none_or(|old| old.state != file.state),
                Tracking::Untracked => !is_known,
                Tracking::Ignored => false,
            };
            // Each checkout may have a key of its own, which must not replace that of production unasked.
            let is_other_key = file.git == Tracking::Ignored && file.private.is_some() && !is_known;
            match self.origin(name, present) {
                _ if overwrites.get(name) == Some(&present) => plan.changes.push(change(true)),
                Origin::Delivered if !is_other_key => plan.changes.push(change(false)),
                Origin::Tracked => plan.changes.push(change(true)),
                Origin::Found if is_edited => plan.changes.push(change(true)),
                Origin::Found | Origin::Unknown if !is_edited => plan.staying.push(name.clone()),
                Origin::Found | Origin::Unknown | Origin::Delivered => {
                    plan.conflicts.insert(name.clone(), present);
                }
            }
        }
        // Another checkout lacks the ignored files without having deleted them.
        let gone = base
            .into_iter()
            .flatten()
            .filter(|(name, old)| !files.contains_key(*name) && old.git != Tracking::Ignored);
        for (name, _) in gone {
            let deletion = |keeps_old| FileChange {
                name: name.clone(),
                new: None,
                keeps_old,
            };
            match read(name).map(|present| self.origin(name, present)) {
                None => {}
                Some(Origin::Delivered) => plan.changes.insert(0, deletion(false)),
                Some(Origin::Tracked) => plan.changes.insert(0, deletion(true)),
                Some(Origin::Found | Origin::Unknown) => plan.staying.push(name.clone()),
            }
        }
        plan
    }

    /// Sorts the tracked files that have changed since the last deploy by whether the folder has them.
    fn compare_tracked(
        &self,
        tracked: &BTreeMap<String, TrackedFile>,
        read: FolderReader<'_>,
    ) -> PathComparison {
        let is_changed =
            |name: &str, file: &TrackedFile| match self.tracked.as_ref().map(|last| last.get(name))
            {
                // A binary file that is modified but not committed is a database that was used for tests.
                Some(Some(last)) => {
                    last.content != file.content
                        && (last.blob != file.blob || file.is_modified && !file.is_binary)
                }
                Some(None) => true,
                None => !file.is_binary,
            };
        let mut found = PathComparison::default();
        for (name, file) in tracked.iter().filter(|(name, file)| is_changed(name, file)) {
            if read(name).and_then(FileState::content) != Some(file.content) {
                found.unsent.push(name.clone());
            } else if self.tracked.is_some() {
                found.arrived.push(name.clone());
            }
        }
        let deleted = self.tracked.iter().flatten().filter(|(name, last)| {
            !tracked.contains_key(*name) && !last.is_binary && read(name).is_some()
        });
        found.unsent.extend(deleted.map(|(name, _)| name.clone()));
        found
    }

    pub fn compare(&self, offer: &PathOffer, read: FolderReader<'_>) -> PathComparison {
        match (&offer.checkout.folder, &offer.checkout.tracked) {
            (Some(folder), _) if !offer.is_live => {
                let plan = self.plan(&folder.files, &BTreeMap::new(), read);
                PathComparison {
                    has_changes: !plan.changes.is_empty(),
                    conflicts: plan.conflicts.into_keys().collect(),
                    staying: plan.staying,
                    ..PathComparison::default()
                }
            }
            (None, Some(tracked)) => {
                let mut found = self.compare_tracked(tracked, read);
                found.unsent.retain(|_| !offer.is_live);
                found
            }
            (Some(_), _) | (None, None) => PathComparison::default(),
        }
    }

    /// `earlier` is `None` for a revision from before the first delivery.
    pub fn foresee_rollback(
        &self,
        present: &str,
        earlier: Option<&str>,
        read: FolderReader<'_>,
    ) -> FolderRollback {
        let has_written =
            |version: &Version| !version.is_pending && version.found.len() < version.files.len();
        match earlier.map(|name| self.version(name)) {
            Some(Some(version)) => {
                let plan = self.plan(&version.files, &version.overwrites, read);
                FolderRollback::Leaves(plan.conflicts.into_keys().chain(plan.staying).collect())
            }
            None if !self.version(present).is_some_and(has_written) => {
                FolderRollback::Leaves(Vec::new())
            }
            Some(None) | None => FolderRollback::Impossible,
        }
    }

    /// Records a deploy whose conflicts the user has accepted. No file changes until a service starts with its version.
    pub fn record(&mut self, offer: PathOffer, read: FolderReader<'_>) {
        self.tracked = offer.checkout.tracked.or(self.tracked.take());
        let Some((folder, name)) = offer.checkout.folder.zip(offer.version) else {
            return;
        };
        let plan = if offer.is_live {
            Plan::default()
        } else {
            self.plan(&folder.files, &BTreeMap::new(), read)
        };
        let is_pending = !plan.changes.is_empty() || !plan.conflicts.is_empty();
        let written = BTreeSet::from_iter(
            plan.changes
                .iter()
                .map(|change| &change.name)
                .chain(plan.conflicts.keys()),
        );
        let found = folder.files.iter().filter(|(name, file)| {
            !written.contains(name) && self.origin(name, file.state) < Origin::Delivered
        });
        let found = found.map(|(name, _)| name.clone()).collect();
        let mut users = self
            .version(&name)
            .map(|old| old.users.clone())
            .unwrap_or_default();
        if !is_pending {
            self.applied = Some(name.clone());
            // These may run already, and would not start again for the first version.
            for service in offer.services {
                if self
                    .started
                    .entry(service.clone())
                    .or_insert_with(|| name.clone())
                    == &name
                {
                    users.insert(service);
                }
            }
        }
        self.versions.retain(|old| old.name != name);
        self.versions.push(Version {
            name,
            files: folder.files,
            found,
            overwrites: plan.conflicts,
            is_pending,
            users,
        });
        self.contents.extend(folder.contents);
        self.trim();
    }

    fn trim(&mut self) {
        if self.versions.len() > MAX_VERSIONS {
            let oldest = self
                .versions
                .iter()
                .position(|old| Some(&old.name) != self.applied.as_ref());
            self.versions.remove(oldest.unwrap_or(0));
        }
        let files = self
            .versions
            .iter()
            .flat_map(|version| version.files.values());
        let needed = BTreeSet::from_iter(files.filter_map(|file| file.state.content()));
        self.contents.retain(|id, _| needed.contains(id));
        self.started
            .retain(|_, name| self.versions.iter().any(|version| version.name == *name));
    }

    /// The changes that precede the start of a service with this version. The caller stores the ledger after making them.
    ///
    /// Only a deploy or a rollback changes files. A restart does not, and neither does a job that starts with a version
    /// which was rolled back before its time came.
    pub fn start(&mut self, service: &str, name: &str, read: FolderReader<'_>) -> Vec<FileChange> {
        let Some(index) = self
            .versions
            .iter()
            .position(|version| version.name == name)
        else {
            return Vec::new();
        };
        let before = self.started.insert(service.to_owned(), name.to_owned());
        let (version, mut changes) = (&self.versions[index], Vec::new());
        let is_rollback = version.users.contains(service)
            && before.as_deref() != Some(name)
            && self.applied.as_deref() != Some(name);
        if version.is_pending || is_rollback {
            changes = self.plan(&version.files, &version.overwrites, read).changes;
            self.applied = Some(name.to_owned());
        }
        self.versions[index].is_pending = false;
        self.versions[index].users.insert(service.to_owned());
        changes
    }
}
