//! Has the engine label Dunlin's own mounts. Without a label, SELinux denies a container its secrets and volumes.

use bollard::models::{ContainerCreateBody, Mount, MountType};

/// Marks these mounts of the container as shared (`z`), since replicas follow each other on the same files.
///
/// Only the engine's older syntax has labels. A mount that it cannot express stays as it is.
pub(super) fn label(body: &mut ContainerCreateBody, is_own: impl Fn(&Mount) -> bool) {
    let host = body.host_config.get_or_insert_default();
    let (mut mounts, mut binds) = (Vec::new(), Vec::new());
    for mount in host.mounts.take().unwrap_or_default() {
        match as_bind(&mount).filter(|_| is_own(&mount)) {
            Some(bind) => binds.push(bind),
            None => mounts.push(mount),
        }
    }
    host.mounts = Some(mounts);
    host.binds.get_or_insert_default().extend(binds);
}

fn as_bind(mount: &Mount) -> Option<String> {
    let (source, target) = (mount.source.as_ref()?, mount.target.as_ref()?);
    let options = mount.volume_options.clone().unwrap_or_default();
    let is_plain = matches!(mount.typ, Some(MountType::BIND | MountType::VOLUME))
        && options.subpath.is_none()
        && !source.contains(':')
        && !target.contains(':');
    let access = if mount.read_only == Some(true) {
        "ro"
    } else {
        "rw"
    };
    let copy = if options.no_copy == Some(true) {
        ",nocopy"
    } else {
        ""
    };
    is_plain.then(|| format!("{source}:{target}:{access},z{copy}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn own_mounts_get_a_label_and_the_users_folders_keep_theirs() {
        let mut body = serde_json::from_value(json!({"HostConfig": {"Mounts": [
            {"Type": "bind", "Source": "/run/own/pin", "Target": "/run/secrets/pin", "ReadOnly": true},
            {"Type": "volume", "Source": "own-data", "Target": "/data", "VolumeOptions": {"NoCopy": true}},
            {"Type": "volume", "Source": "own-data", "Target": "/part", "VolumeOptions": {"Subpath": "a"}},
            {"Type": "bind", "Source": "/home", "Target": "/home"},
        ]}}))
        .unwrap();
        label(&mut body, |mount| {
            mount.source.as_ref().unwrap().contains("own")
        });
        let host = body.host_config.unwrap();
        assert_eq!(
            host.binds.unwrap(),
            [
                "/run/own/pin:/run/secrets/pin:ro,z",
                "own-data:/data:rw,z,nocopy"
            ]
        );
        let left = host
            .mounts
            .unwrap()
            .into_iter()
            .flat_map(|mount| mount.target);
        assert_eq!(Vec::from_iter(left), ["/part", "/home"]);
    }
}
