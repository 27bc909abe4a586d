//! Folders and files of hosts that are volumes of the cluster.
//!
//! The active copy of such a volume is at the same path on whichever node has it, so replicas mount it as before.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::VolumeKind;
use super::kind::{FILE, FOLDER};
use super::{VolumeMount, VolumeScope, is_system_path, name_of_place};
use crate::NodeId;

/// A folder or file of a host that is backed up, copied and moved like a named volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HostVolume {
    /// The volume's name, which follows from its path.
    pub name: String,
    /// The path on the host. A mount may have a part of it.
    pub path: String,
    /// The node that has the files, as long as no node reports the volume.
    pub origin: NodeId,
    /// Whether nodes keep it apart from all other paths of their hosts, so that it needs no access to hosts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_enclosed: bool,
    /// Whether the deploy could not see its size, and no key has asked for it. It may be a media library, so the
    /// cluster's schedule saves it only within the limit of the default copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unseen: bool,
}

impl HostVolume {
    /// The only entry of a volume that has just been created. It takes the path only if the host has nothing there.
    pub const SEED: &str = ".dunlin-seed";

    /// The directory in a mount point that has the entries which were replaced there. No copy includes it.
    pub const REPLACED: &str = ".dunlin-replaced";

    pub fn new(path: &str, is_file: bool, origin: NodeId) -> Self {
        Self {
            name: Self::name_of(path, is_file),
            path: path.to_owned(),
            origin,
            is_enclosed: false,
            is_unseen: false,
        }
    }

    pub fn name_of(path: &str, is_file: bool) -> String {
        let kind = if is_file { FILE } else { FOLDER };
        format!("{kind}{}", name_of_place(path))
    }

    pub fn is_file(&self) -> bool {
        VolumeKind::of_shared(&self.name) == VolumeKind::File
    }

    /// Whether the mount may be a part of it.
    pub fn fits(&self, mount: &VolumeMount) -> bool {
        self.name == Self::name_of(&self.path, self.is_file())
            && !is_system_path(Path::new(&self.path))
            && Path::new(&mount.source).starts_with(&self.path)
            && mount.scope == VolumeScope::Node
            && !mount.allow_empty
    }
}

impl super::VolumeId {
    /// Whether this is a folder or file whose path ends with `name`. Dots in `name` also stand for slashes.
    pub fn has_path_ending(&self, name: &str) -> bool {
        let is_hash =
            |end: &str| end.len() == 8 && end.bytes().all(|byte| byte.is_ascii_hexdigit());
        let readable = self
            .name
            .rsplit_once('.')
            .filter(|(_, end)| is_hash(end))
            .map_or(&*self.name, |(rest, _)| rest);
        self.kind().is_host_volume()
            && readable
                .strip_suffix(name)
                .is_some_and(|rest| rest.ends_with('.'))
    }
}
