//! The kinds of volumes and mounts, and the operations that cover each.
//!
//! The stored form has a kind only as the prefix of a name. This module reads those prefixes, and all other code asks it.

use super::{VolumeId, VolumeMount, VolumeScope};

pub(super) const ANONYMOUS: &str = "anonymous.";
pub(super) const FOLDER: &str = "host-folder.";
pub(super) const FILE: &str = "host-file.";
pub(super) const PLAIN_BIND: &str = "bind-mount.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeKind {
    /// A file or a user has named it. Claims of manifests are of this kind.
    Named,
    /// It belongs to one slot, even if only the image declares it.
    Anonymous,
    /// A folder of a host; see [`HostVolume`](super::HostVolume).
    Folder,
    /// A single file of a host.
    File,
    /// Only the location of a bind mount that is no volume. The cluster keeps no copy of its files.
    PlainBind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountKind {
    Named,
    Anonymous,
    /// A folder or file of a host that is a volume, or a part of one.
    HostVolume,
    /// A path that only one host may have, and that is no volume.
    HostPath,
    /// A path at which all hosts have the same files.
    Shared,
    /// A path that describes its host, such as `/dev` or the socket of the container engine.
    EveryHost,
}

/// What a user can do with all data of a project at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum DataOperation {
    #[default]
    Backup,
    Restore,
    Verify,
    Move,
    Promote,
    Prune,
    /// A prune that includes named volumes.
    PruneAll,
}

impl VolumeKind {
    /// Whether the operation includes such a volume without its name.
    pub fn is_covered_by(self, operation: DataOperation) -> bool {
        use DataOperation::{Backup, Move, Promote, Prune, PruneAll, Restore, Verify};
        match self {
            Self::Named | Self::Folder | Self::File => match operation {
                Backup | Restore | Verify | Move | Promote | PruneAll => true,
                Prune => false,
            },
            Self::Anonymous => match operation {
                Prune | PruneAll => true,
                Backup | Restore | Verify | Move | Promote => false,
            },
            Self::PlainBind => match operation {
                Move => true,
                Backup | Restore | Verify | Promote | Prune | PruneAll => false,
            },
        }
    }

    /// Whether the cluster keeps copies of it, and its active data at a path of the host.
    pub fn is_host_volume(self) -> bool {
        match self {
            Self::Folder | Self::File => true,
            Self::Named | Self::Anonymous | Self::PlainBind => false,
        }
    }

    /// The kind of a volume that all replicas share.
    pub fn of_shared(name: &str) -> Self {
        if name.starts_with(FOLDER) {
            Self::Folder
        } else if name.starts_with(FILE) {
            Self::File
        } else {
            Self::Named
        }
    }
}

impl MountKind {
    /// Whether the source is a path of the host.
    pub fn is_bind(self) -> bool {
        match self {
            Self::HostVolume | Self::HostPath | Self::Shared | Self::EveryHost => true,
            Self::Named | Self::Anonymous => false,
        }
    }

    pub fn has_volume(self) -> bool {
        match self {
            Self::Named | Self::Anonymous | Self::HostVolume => true,
            Self::HostPath | Self::Shared | Self::EveryHost => false,
        }
    }
}

impl VolumeId {
    pub fn kind(&self) -> VolumeKind {
        match self.replica {
            None => VolumeKind::of_shared(&self.name),
            Some(_) if self.name.starts_with(ANONYMOUS) => VolumeKind::Anonymous,
            Some(_) if self.name.starts_with(PLAIN_BIND) => VolumeKind::PlainBind,
            Some(_) => VolumeKind::Named,
        }
    }
}

impl VolumeMount {
    pub fn kind(&self) -> MountKind {
        if self.scope == VolumeScope::Replica && self.source.starts_with(ANONYMOUS) {
            MountKind::Anonymous
        } else if !self.source.starts_with('/') {
            MountKind::Named
        } else if self.part_of.is_some() {
            MountKind::HostVolume
        } else if super::files::is_of_every_host(&self.source) {
            MountKind::EveryHost
        } else if self.allow_empty {
            MountKind::Shared
        } else {
            MountKind::HostPath
        }
    }
}
