//! Detects data that the replicas of a service would share although each expects exclusive access.
//!
//! Two databases on one directory corrupt it. A specification does not say whether its program is a database, so the
//! rule looks at writable mounts: a volume that all replicas on a node share, or a directory of the host. Mounts meant
//! for several replicas are exempt: per-replica volumes, `shared: true`, network drives, sockets, system files, and
//! single configuration files.

use std::path::Path;

use super::{ServiceSpec, VolumeMount, VolumeScope};

/// Host paths that many programs use at the same time.
const OF_HOST: [&str; 9] = [
    "/dev",
    "/etc",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/share",
    "/var/run",
];

/// Extensions of files that programs read but do not store data in.
const OF_SETTINGS: [&str; 16] = [
    "cfg", "cnf", "conf", "config", "crt", "env", "html", "ini", "json", "key", "pem", "sh",
    "sock", "toml", "yaml", "yml",
];

impl ServiceSpec {
    /// The first mount that several replicas would write to while each expects exclusive access.
    pub fn shared_data(&self) -> Option<&VolumeMount> {
        self.exclusive_mounts().next()
    }

    /// The mounts to which a replica expects exclusive access.
    pub fn exclusive_mounts(&self) -> impl Iterator<Item = &VolumeMount> {
        let container = self.container.as_deref();
        let is_driven = move |mount: &VolumeMount| {
            container.is_some_and(|options| options.volume_drivers.contains_key(&mount.source))
        };
        let mounts = self.volumes.iter();
        mounts.filter(move |mount| is_for_one(mount) && !is_driven(mount))
    }
}

fn is_for_one(mount: &VolumeMount) -> bool {
    if mount.read_only {
        return false;
    }
    if !mount.kind().is_bind() {
        return mount.scope == VolumeScope::Node;
    }
    // On a bind mount, `allow_empty` means that its files are the same on every node.
    !mount.allow_empty && may_hold_data(mount)
}

/// Whether a bind mount is neither a file with settings nor a path that many programs use at the same time.
pub(crate) fn may_hold_data(mount: &VolumeMount) -> bool {
    let path = Path::new(&mount.source);
    let extension = path.extension().and_then(|end| end.to_str());
    let of_settings = extension.is_some_and(|end| OF_SETTINGS.contains(&end));
    !of_settings && !OF_HOST.iter().any(|place| path.starts_with(place))
}

/// Whether two services would write to one place while each expects exclusive access. Host sockets and the like are
/// meant to be shared.
pub fn both_write(one: &VolumeMount, other: &VolumeMount) -> bool {
    let is_shared = |mount: &VolumeMount| {
        mount.read_only || mount.scope == VolumeScope::Replica || mount.source.ends_with(".sock")
    };
    let same_use = !one.kind().is_bind() || one.target == other.target;
    one.source == other.source && same_use && !is_shared(one) && !is_shared(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ContainerOptions, VolumeDriver};

    #[test]
    fn what_one_replica_writes_is_not_for_two() {
        let mount = |source: &str| VolumeMount {
            source: source.to_owned(),
            target: "/data".to_owned(),
            ..VolumeMount::default()
        };
        let shares = |mount: VolumeMount| {
            let spec = ServiceSpec {
                volumes: vec![mount],
                ..ServiceSpec::default()
            };
            spec.shared_data().is_some()
        };
        for source in ["shop_db", "/srv/db", "/srv/app.db"] {
            assert!(shares(mount(source)), "{source}");
            let read = VolumeMount {
                read_only: true,
                ..mount(source)
            };
            assert!(!shares(read), "{source} is only read");
        }
        for source in [
            "/var/run/docker.sock",
            "/srv/my.sock",
            "/etc/localtime",
            "/dev/net/tun",
            "/srv/web/nginx.conf",
        ] {
            assert!(!shares(mount(source)), "{source}");
        }
        let own = VolumeMount {
            scope: VolumeScope::Replica,
            ..mount("shop_db")
        };
        assert!(!shares(own));
        assert!(!shares(VolumeMount::anonymous("/data")));
        let everywhere = VolumeMount {
            allow_empty: true,
            ..mount("/mnt/nfs")
        };
        assert!(!shares(everywhere));
    }

    #[test]
    fn network_drives_are_for_many() {
        let mount = VolumeMount {
            source: "files".to_owned(),
            ..VolumeMount::default()
        };
        let drivers = [("files".to_owned(), VolumeDriver::default())];
        let spec = ServiceSpec {
            volumes: vec![mount],
            container: Some(Box::new(ContainerOptions {
                volume_drivers: drivers.into(),
                ..ContainerOptions::default()
            })),
            ..ServiceSpec::default()
        };
        assert_eq!(spec.shared_data(), None);
    }
}
