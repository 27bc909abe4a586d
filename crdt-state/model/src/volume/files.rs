//! Host-specific files that a service uses through bind mounts.
//!
//! Nodes report them like volumes, so the cluster knows their location even while the host is down or after it is
//! renamed.

use std::path::Path;

use super::{VolumeId, VolumeMount, name_of_place};
use crate::{RunId, Slot, SlotId};

/// Name prefix of such reports. No volume of a Compose file has this prefix.
const FILES: &str = "bind-mount.";

/// Paths that exist on every host and describe the host itself: a replica needs those of the node that it runs on.
const OF_EVERY_HOST: [&str; 16] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/boot",
    "/lib/modules",
    "/usr/lib/modules",
    "/usr/src",
    "/usr/share/zoneinfo",
    "/etc/localtime",
    "/etc/timezone",
    "/etc/os-release",
    "/etc/machine-id",
    "/var/lib/docker",
    "/var/log",
];

impl VolumeMount {
    /// Whether the source is a path of which every host has its own version.
    pub fn is_of_every_host(&self) -> bool {
        let path = Path::new(&self.source);
        OF_EVERY_HOST.iter().any(|known| path.starts_with(known))
    }

    /// The name under which a node reports the files that a slot writes through a bind mount; `None` if the mount has
    /// no host-specific data.
    pub fn files(&self, slot: &SlotId) -> Option<VolumeId> {
        let Slot::Replica(index) = slot.slot else {
            return None;
        };
        if !self.is_bind() || self.read_only || self.allow_empty || self.is_of_every_host() {
            return None;
        }
        let job = RunId::of_service(&slot.service).map(|(job, _)| job);
        let service = job.as_ref().unwrap_or(&slot.service);
        let own = Some((service.name().to_owned(), index));
        let name = format!("{FILES}{}", name_of_place(&self.source));
        VolumeId::new(service.namespace(), &name, own).ok()
    }
}

impl VolumeId {
    /// Whether these are files of a bind mount, which are not below the data directory.
    pub fn is_files(&self) -> bool {
        self.replica.is_some() && self.name.starts_with(FILES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_one_host_have_a_name() {
        let slot = SlotId {
            service: "shop/db".parse().unwrap(),
            slot: Slot::Replica(1),
        };
        let mount = |source: &str, read_only| VolumeMount {
            source: source.to_owned(),
            read_only,
            ..VolumeMount::default()
        };
        let files = mount("/srv/pg", false).files(&slot).unwrap();
        assert_eq!(files.to_string(), "shop/bind-mount.srv.pg@db.1");
        assert!(files.is_files() && !files.is_anonymous());
        assert_eq!(files.to_string().parse(), Ok(files));
        for (source, read_only) in [
            ("/srv/pg", true),
            ("/var/run/docker.sock", false),
            ("pg", false),
        ] {
            assert_eq!(mount(source, read_only).files(&slot), None, "{source}");
        }
    }
}
