//! Host-specific files that a service uses through bind mounts.
//!
//! Nodes report them like volumes, so the cluster knows their location even while the host is down or after it is
//! renamed.

use std::path::{Component, Path};

use super::MountKind;
use super::kind::PLAIN_BIND;
use super::{HostVolume, VolumeId, VolumeMount, name_of_place};
use crate::{Constraint, ConstraintOp, NodeId, RunId, ServiceSpec, Slot, SlotId};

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

/// Other system folders. Files written there could change the host or make it run programs.
const OF_SYSTEM: [&str; 17] = [
    "/bin",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix",
    "/sbin",
    "/snap",
    "/usr",
    "/var/lib/apt",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/dpkg",
    "/var/lib/rpm",
    "/var/lib/systemd",
    "/var/lock",
    "/var/spool",
];

/// Folders that hold the data of many programs. Only their subfolders belong to a service.
const COMMON: [&str; 7] = [
    "/home", "/media", "/mnt", "/opt", "/srv", "/tmp", "/var/tmp",
];

/// Whether a path belongs to the host and not to a service, so that no move may read or create it. Home directories and
/// their hidden entries do, because they hold keys and programs that start automatically.
pub fn is_system_path(path: &Path) -> bool {
    let mut parts = path.components();
    let is_plain = parts.next() == Some(Component::RootDir)
        && parts.all(|part| matches!(part, Component::Normal(name) if name != ".ssh"));
    let mut system = OF_EVERY_HOST.iter().chain(&OF_SYSTEM);
    let in_home = match path.strip_prefix("/home") {
        Ok(below) => Some(below.iter().nth(1)),
        Err(_) => path
            .strip_prefix("/root")
            .ok()
            .map(|below| below.iter().next()),
    };
    let is_hidden = |name: &std::ffi::OsStr| name.as_encoded_bytes().starts_with(b".");
    !is_plain
        || system.any(|known| overlap(path, known))
        || COMMON.iter().any(|known| path == Path::new(known))
        || in_home.is_some_and(|entry| entry.is_none_or(is_hidden))
}

pub(super) fn is_of_every_host(path: &str) -> bool {
    OF_EVERY_HOST
        .iter()
        .any(|known| Path::new(path).starts_with(known))
}

/// Whether two paths are the same, or one is below the other.
pub fn overlap(one: impl AsRef<Path>, other: impl AsRef<Path>) -> bool {
    let (one, other) = (one.as_ref(), other.as_ref());
    one.starts_with(other) || other.starts_with(one)
}

impl ServiceSpec {
    /// The node that a deploy has chosen for the service because its bind mounts are there. A move may choose another.
    pub fn files_node(&self) -> Option<NodeId> {
        if self.policy.keeps_node || self.host_files().next().is_none() {
            return None;
        }
        let mut naming = self
            .placement
            .constraints
            .iter()
            .filter(|c| c.names_nodes());
        let (only, None) = (naming.next()?, naming.next()) else {
            return None;
        };
        let is_id = only.key().eq_ignore_ascii_case("node.id") && only.op() == ConstraintOp::Equal;
        is_id.then(|| only.value().parse().ok()).flatten()
    }

    /// The specification with another node in place of [`Self::files_node`], or with none.
    #[must_use]
    pub fn with_files_node(&self, node: Option<NodeId>) -> Self {
        let mut spec = self.clone();
        let constraints = &mut spec.placement.constraints;
        let at = constraints.iter().position(Constraint::names_nodes);
        let pin =
            node.map(|node| Constraint::new("node.id", ConstraintOp::Equal, node.to_string()));
        if let Some(at) = at {
            constraints.splice(at..=at, pin);
        }
        spec
    }

    /// Whether a new version can change data that outlives it: in a mount, or by a hook that migrates a database.
    pub fn may_migrate_data(&self) -> bool {
        self.writes_data() || self.hooks.iter().any(|hooks| hooks.pre_deploy.is_some())
    }

    /// Whether it may write to a mount whose data outlives its replicas.
    pub fn writes_data(&self) -> bool {
        let mut written = self.volumes.iter().filter(|mount| !mount.read_only);
        written.any(|mount| mount.kind() != MountKind::EveryHost)
    }

    /// The bind mounts of files that only one host may have, and that are no volumes.
    pub fn host_files(&self) -> impl Iterator<Item = &VolumeMount> {
        self.own_binds().filter(|mount| !mount.kind().has_volume())
    }

    /// The folders and files that it mounts as volumes, once for each mount.
    pub fn host_volumes(&self) -> impl Iterator<Item = &HostVolume> {
        self.volumes
            .iter()
            .filter_map(|mount| mount.part_of.as_deref())
    }

    /// The bind mounts of files that only one host may have.
    pub fn own_binds(&self) -> impl Iterator<Item = &VolumeMount> {
        self.volumes.iter().filter(|mount| match mount.kind() {
            MountKind::HostVolume | MountKind::HostPath => true,
            MountKind::Named | MountKind::Anonymous | MountKind::Shared | MountKind::EveryHost => {
                false
            }
        })
    }

    /// Whether the service mounts this path, a part of it, or a folder around it. Programs that only read the whole
    /// system, such as monitors, do not count.
    pub fn mounts_part_of(&self, path: &str) -> bool {
        self.own_binds().any(|mount| {
            let is_monitor = mount.read_only && is_system_path(Path::new(&mount.source));
            !is_monitor && overlap(&mount.source, path)
        })
    }
}

impl VolumeMount {
    /// The name under which a node reports the files that a slot writes through a bind mount; `None` if the mount has
    /// no host-specific data.
    pub fn files(&self, slot: &SlotId) -> Option<VolumeId> {
        let Slot::Replica(index) = slot.slot else {
            return None;
        };
        if self.kind() != MountKind::HostPath || self.read_only {
            return None;
        }
        let job = RunId::of_service(&slot.service).map(|(job, _)| job);
        let service = job.as_ref().unwrap_or(&slot.service);
        let own = Some((service.name().to_owned(), index));
        let name = format!("{PLAIN_BIND}{}", name_of_place(&self.source));
        VolumeId::new(service.namespace(), &name, own).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_system_are_told_from_data() {
        let system = "/ /etc/cron.d /usr/local/bin /var /var/lib /var/spool/cron /srv /home /home/ann /root \
                      /root/.bashrc /home/ann/.config/systemd /srv/git/.ssh /srv/../etc /dev/sda data";
        for path in system.split_whitespace() {
            assert!(is_system_path(Path::new(path)), "{path}");
        }
        let data = "/data /srv/pg /var/lib/gitea /home/ann/shop/.data /root/shop /etcetera";
        for path in data.split_whitespace() {
            assert!(!is_system_path(Path::new(path)), "{path}");
        }
    }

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
        assert!(files.kind() == crate::VolumeKind::PlainBind);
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
