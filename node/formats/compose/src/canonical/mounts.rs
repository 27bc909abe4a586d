//! Volumes, secrets and configs.

use std::collections::BTreeSet;

use dunlin_state::model::{FileMount, ItemKind, MountKind, VolumeMount};
use serde_json::{Map, Value, json};

use super::super::{Project, ProjectService};
use super::put;

pub(super) fn mounts(one: &ProjectService, project: &Project) -> Value {
    let options = one.spec.container.as_ref();
    let own = one.spec.volumes.len() - one.written.shared_volumes;
    let mounts = one.spec.volumes.iter().take(own).map(|volume| {
        let special = options.and_then(|options| options.mounts.get(&volume.target));
        let mut out = mount(volume);
        if let Some(bound) = project.bound_volumes.get(&volume.source) {
            out["type"] = json!("volume");
            out["source"] = json!(bound.name);
        }
        if let Some(special) = special {
            let mut bind = Map::new();
            put(&mut bind, "propagation", json!(special.propagation));
            put(&mut bind, "selinux", json!(special.selinux));
            let mut volume = Map::new();
            put(&mut volume, "nocopy", json!(special.nocopy));
            put(&mut volume, "subpath", json!(special.subpath));
            if let Some(out) = out.as_object_mut() {
                put(out, "bind", Value::Object(bind));
                put(out, "volume", Value::Object(volume));
            }
        }
        out
    });
    let tmpfs = options
        .into_iter()
        .flat_map(|options| &options.tmpfs_volumes);
    let tmpfs = tmpfs.map(|volume| {
        let mut settings = Map::new();
        let size = (volume.size > 0).then(|| volume.size.to_string());
        put(&mut settings, "size", json!(size));
        put(&mut settings, "mode", json!(volume.mode));
        let mut out = Map::new();
        put(&mut out, "type", json!("tmpfs"));
        put(&mut out, "target", json!(volume.target));
        put(&mut out, "read_only", json!(volume.read_only));
        put(&mut out, "tmpfs", Value::Object(settings));
        Value::Object(out)
    });
    mounts.chain(tmpfs).collect()
}

fn mount(mount: &VolumeMount) -> Value {
    let kind = if mount.kind().is_bind() {
        "bind"
    } else {
        "volume"
    };
    let mut out = Map::new();
    put(&mut out, "type", json!(kind));
    let source = (mount.kind() != MountKind::Anonymous).then_some(&mount.source);
    put(&mut out, "source", json!(source));
    put(&mut out, "target", json!(mount.target));
    put(&mut out, "read_only", json!(mount.read_only));
    Value::Object(out)
}

/// The named volumes, keyed by their names on the nodes.
pub(super) fn volumes(project: &Project) -> Value {
    let mut volumes = Map::new();
    for one in &project.services {
        let drivers = one.spec.container.as_ref().map(|o| &o.volume_drivers);
        let mounts = one.spec.volumes.iter();
        for mount in mounts.filter(|mount| mount.kind() == MountKind::Named) {
            let mut out = Map::new();
            put(&mut out, "name", json!(mount.source));
            if let Some(driver) = drivers.and_then(|drivers| drivers.get(&mount.source)) {
                put(&mut out, "driver", json!(driver.driver));
                put(&mut out, "driver_opts", json!(driver.options));
            }
            volumes.insert(mount.source.clone(), Value::Object(out));
        }
    }
    for bound in project.bound_volumes.values() {
        let declared = json!({ "name": bound.name, "driver_opts": bound.options });
        volumes.insert(bound.name.clone(), declared);
    }
    Value::Object(volumes)
}

/// The secrets or configs of a service, with their target paths in the container.
pub(super) fn files(mounts: &[FileMount], directory: &str, named: &BTreeSet<String>) -> Value {
    let mounts = mounts.iter().map(|mount| {
        let target = match mount.target() {
            target if target.starts_with('/') || named.contains(target) => target.to_owned(),
            name => format!("{directory}{name}"),
        };
        let mut out = Map::new();
        put(&mut out, "source", json!(mount.source));
        put(&mut out, "target", json!(target));
        put(&mut out, "uid", json!(mount.uid.map(|uid| uid.to_string())));
        put(&mut out, "gid", json!(mount.gid.map(|gid| gid.to_string())));
        put(
            &mut out,
            "mode",
            json!(mount.mode.map(|mode| format!("{mode:04o}"))),
        );
        Value::Object(out)
    });
    mounts.collect()
}

/// The secrets or configs of a project. Their content is never printed.
pub(super) fn items(project: &Project, kind: ItemKind) -> Value {
    let made: Vec<&str> = project
        .items
        .iter()
        .filter(|item| item.kind == kind)
        .map(|item| item.key.name())
        .collect();
    let services = project.services.iter();
    let mounts = services.flat_map(|one| match kind {
        ItemKind::Secret => &one.spec.secrets,
        ItemKind::Config => &one.spec.configs,
    });
    let items = mounts.map(|mount| {
        let mut out = Map::new();
        put(&mut out, "name", json!(mount.source));
        put(
            &mut out,
            "external",
            json!(!made.contains(&mount.source.as_str())),
        );
        (mount.source.clone(), Value::Object(out))
    });
    Value::Object(items.collect())
}
