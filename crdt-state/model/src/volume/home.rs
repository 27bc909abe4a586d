//! A project's home: the directory that its relative paths mean on every host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{HostVolume, VolumeId};
use crate::{ProjectKey, ServiceKey, ServiceSpec};

/// Has a directory for each project that came from git, the panel or another machine.
const MANAGED: &str = "/srv/dunlin";

/// What deploys remember about the bind mounts of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MountRecord {
    /// The directory against which the project's relative paths are resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The project's own files within the mounted folders. Restores and moves leave them in place.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub spared: BTreeSet<String>,
    /// The paths at which an edit that would not arrive stops a deploy. Other mounts only get a warning.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub guarded: BTreeSet<String>,
    /// The version of each read-only folder that deploys deliver, by its path.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub delivered: BTreeMap<String, String>,
}

impl ProjectKey {
    /// The home of a project that no host has a directory for. Many published files mount `../files`, which must not be
    /// shared between projects.
    pub fn managed_home(&self) -> PathBuf {
        Path::new(MANAGED)
            .join(self.to_string().replace('/', "."))
            .join("project")
    }
}

/// The directory that Dunlin keeps for one project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagedDirectory<'a>(&'a str);

impl<'a> ManagedDirectory<'a> {
    /// The directory that `path` lies strictly below. The names under which a node stages and keeps data lie in none.
    pub fn around(path: &'a str) -> Option<Self> {
        let rest = path.strip_prefix(MANAGED)?.strip_prefix('/')?;
        let is_reserved = |part: &str| {
            matches!(part, "" | "." | "..")
                || part.starts_with(".dunlin")
                || part.contains(".before-")
        };
        let (name, _) = rest.split_once('/')?;
        (!rest.split('/').any(is_reserved)).then_some(Self(name))
    }

    pub fn path(self) -> PathBuf {
        Path::new(MANAGED).join(self.0)
    }

    pub fn belongs_to(self, namespace: &str) -> bool {
        match self.0.split_once('.') {
            Some((own, _project)) => own == namespace,
            None => ServiceKey::namespace_of(self.0) == namespace,
        }
    }
}

impl VolumeId {
    /// Whether its name is that of a single file in a managed directory of its namespace.
    pub fn is_managed_file(&self) -> bool {
        let prefix = HostVolume::name_of(MANAGED, true) + ".";
        let project = self
            .name
            .strip_prefix(&prefix)
            .and_then(|rest| rest.split_once('.'));
        project.is_some_and(|(name, _)| ManagedDirectory(name).belongs_to(self.namespace()))
    }
}

/// How services use the folder or file of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostLayout {
    pub path: String,
    /// See [`HostVolume::is_enclosed`].
    pub is_enclosed: bool,
    /// The sources of all mounts, at the path or below it.
    pub sources: BTreeSet<String>,
    /// See [`MountRecord::spared`]. `None` if no service that mounts it has such a record.
    pub spared: Option<BTreeSet<String>>,
    /// Whether a container may mount file systems there itself, as rclone does.
    pub has_own_mounts: bool,
}

impl HostLayout {
    /// `None` if none of these services mounts the volume of this name.
    pub fn of<'a>(name: &str, specs: impl IntoIterator<Item = &'a ServiceSpec>) -> Option<Self> {
        let mut found: Option<Self> = None;
        for spec in specs {
            for mount in &spec.volumes {
                let Some(whole) = mount.part_of.as_deref().filter(|whole| whole.name == name)
                else {
                    continue;
                };
                let layout = found.get_or_insert_with(|| whole.into());
                layout.is_enclosed |= whole.is_enclosed;
                layout.sources.insert(mount.source.clone());
                layout.has_own_mounts |= spec.propagation_at(&mount.target).ends_with("shared");
                if let Some(record) = &spec.policy.mounts {
                    layout
                        .spared
                        .get_or_insert_default()
                        .extend(record.spared.iter().cloned());
                }
            }
        }
        found
    }
}

impl From<&HostVolume> for HostLayout {
    fn from(whole: &HostVolume) -> Self {
        Self {
            path: whole.path.clone(),
            is_enclosed: whole.is_enclosed,
            ..Self::default()
        }
    }
}

impl ServiceSpec {
    pub fn home(&self) -> Option<&str> {
        self.policy.mounts.as_ref()?.home.as_deref()
    }

    /// The version of the read-only folder at this path that the service expects.
    pub fn delivered(&self, path: &str) -> Option<&str> {
        Some(self.policy.mounts.as_ref()?.delivered.get(path)?)
    }

    /// The propagation mode of a bind mount; empty for the default.
    pub fn propagation_at(&self, target: &str) -> &str {
        let options = self
            .container
            .as_ref()
            .and_then(|all| all.mounts.get(target));
        options.map_or("", |options| &options.propagation)
    }
}
