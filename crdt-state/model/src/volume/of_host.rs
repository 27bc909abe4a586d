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
}

impl HostVolume {
    /// The only entry of a volume that has just been created. It takes the path only if the host has nothing there.
    pub const SEED: &str = ".dunlin-seed";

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
