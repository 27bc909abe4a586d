//! Uploads read-only bind-mounted files with the deploy, as configs and secrets of the cluster.
//!
//! A config's name ends with a hash of its content, so a changed file makes a new revision of its service, which
//! replaces replicas one after another and can be rolled back. A file becomes a secret if it is not world-readable,
//! holds a private key, or is named like a password file. A secret's name reveals nothing about its content; running
//! replicas receive the new content.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_api::Snapshot;
use dunlin_compose::{Project, ProjectItem, ProjectService, RegularFile, is_named_like_secret};
use dunlin_state::desired::Item;
use dunlin_state::model::{
    ContainerOptions, ContentId, FileMount, ItemKey, ItemKind, MountOptions, RuntimeKind,
    ServiceKey, ServiceSpec, VolumeMount, is_file_name,
};

use crate::{Facts, OnDisk, Refusal};

/// Maximum number of characters from the file's name in its config's name.
const MAX_STEM: usize = 32;

/// Bytes that a namespace keeps of the contents before the previous ones. All configs of a cluster share 3 MiB.
const MAX_EARLIER: usize = 512 * 1024;

/// The mount's file, if it can be uploaded as a config or secret.
pub(super) fn file<'f>(
    spec: &ServiceSpec,
    mount: &VolumeMount,
    facts: &'f Facts,
) -> Option<&'f RegularFile> {
    let container =
        !spec.image.is_empty() && spec.runtime != RuntimeKind::Process && !spec.is_of_kubernetes();
    let Some(OnDisk::File(file)) = facts.at(&mount.source) else {
        return None;
    };
    (container && mount.read_only && has_room(spec, &mount.target)).then_some(file)
}

/// Whether a file outside the project is uploaded. Another program often renews such a file, as it does a certificate, so
/// a service reads it on its host if it can. With a remote daemon, the path refers to the daemon's host.
pub(super) fn may_copy_foreign(
    service: &ProjectService,
    mount: &VolumeMount,
    facts: &Facts,
    snapshot: &Snapshot,
) -> bool {
    let mut deployed = snapshot
        .service(&service.key)
        .into_iter()
        .flat_map(|known| crate::contents::mounts(&known.spec));
    let has_to = facts.is_confined
        || !super::has_one_host(service)
        || deployed.any(|(_, file)| file.target == mount.target);
    service.spec.host_volumes().next().is_none() && (facts.is_kept || facts.is_node && has_to)
}

/// Keeps a deploy from copying a file that another service writes, such as a certificate. Deployed copies stay.
pub(super) fn leave_written(facts: &mut Facts, project: &Project, snapshot: &Snapshot) {
    let writes = |mount: &VolumeMount, path: &str| {
        !mount.read_only && Path::new(path).starts_with(&mount.source)
    };
    let own = || {
        project
            .services
            .iter()
            .flat_map(|one| one.spec.own_binds().map(move |mount| (one, mount)))
    };
    for (path, found) in facts.paths.iter_mut().filter(|_| !facts.is_detached) {
        let mut deployed = snapshot
            .services
            .iter()
            .flat_map(|known| known.spec.own_binds());
        let has_writer = deployed.any(|mount| writes(mount, path));
        let is_copied = own().any(|(one, mount)| {
            let mut files = snapshot
                .service(&one.key)
                .into_iter()
                .flat_map(|known| crate::contents::mounts(&known.spec));
            mount.source == *path && files.any(|(_, file)| file.target == mount.target)
        });
        let tracked = facts
            .checkouts
            .get(path)
            .and_then(|own| own.tracked.as_ref());
        // People edit a tracked file, and only this machine may have one that no service has written yet.
        let is_data = tracked.is_none_or(BTreeMap::is_empty) && (facts.is_node || has_writer);
        if matches!(found, OnDisk::File(_))
            && !(is_copied && has_writer)
            && own().any(|(_, mount)| writes(mount, path) && (is_data || mount.source == *path))
        {
            *found = OnDisk::LargeFile;
        }
    }
}

/// Whether `target` is valid for a config and does not collide with the service's other configs and secrets.
fn has_room(spec: &ServiceSpec, target: &str) -> bool {
    let name = file_name(target);
    let mut parts = target.split('/').skip(1);
    let mut mounts = spec.configs.iter().chain(&spec.secrets);
    target.starts_with('/')
        && parts.all(|part| !matches!(part, "" | "." | ".."))
        && is_file_name(name)
        && mounts.all(|mount| mount.file_name() != name)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Replaces the bind mount with the secret or config.
pub(super) fn replace(
    service: &ServiceKey,
    spec: &mut ServiceSpec,
    mount: &VolumeMount,
    file: &RegularFile,
) -> Result<ProjectItem, Refusal> {
    let bytes = &file.bytes;
    let is_closed = file.is_private();
    let (kind, owner, mode) = match (is_closed, is_named_like_secret(&mount.source)) {
        (true, _) => {
            let owner = (file.uid, file.gid);
            (ItemKind::Secret, Some(owner), Some(file.mode & 0o555))
        }
        // Every user of the container may read it, as before.
        (false, true) => (ItemKind::Secret, None, Some((file.mode & 0o111) | 0o444)),
        // The deploying user and umask must not change the revision.
        (false, false) => (
            ItemKind::Config,
            None,
            (file.mode & 0o111 != 0).then_some(0o555),
        ),
    };
    let stem: String = file_name(&mount.target).chars().take(MAX_STEM).collect();
    let ending: String = match kind {
        ItemKind::Config => {
            // Each service gets its own config, so that no other service's revisions depend on it.
            let whole = [service.name().as_bytes(), b"\0", bytes].concat();
            ContentId::of(&whole).to_string().chars().take(12).collect()
        }
        ItemKind::Secret => service.name().chars().take(24).collect(),
    };
    let name = format!("{stem}.{ending}");
    let key = ItemKey::new(service.namespace(), &name);
    let key = key.map_err(|bad| Refusal::of_request(bad.to_string()))?;
    let file = FileMount {
        source: name,
        target: mount.target.clone(),
        uid: owner.map(|(uid, _)| uid),
        gid: owner.map(|(_, gid)| gid),
        mode,
    };
    match kind {
        ItemKind::Config => spec.configs.push(file),
        ItemKind::Secret => spec.secrets.push(file),
    }
    spec.volumes.retain(|other| other.target != mount.target);
    forget_propagation(spec, &mount.target);
    Ok(ProjectItem {
        kind,
        key,
        value: bytes.clone(),
        labels: BTreeMap::from([(Item::FILE_OF.to_owned(), service.name().to_owned())]),
    })
}

/// Clears the mount's propagation mode: nothing is ever mounted below a file, and the engine refuses propagation for a
/// file in memory.
fn forget_propagation(spec: &mut ServiceSpec, target: &str) {
    let Some(container) = &mut spec.container else {
        return;
    };
    if let Some(options) = container.mounts.get_mut(target) {
        options.propagation.clear();
    }
    container
        .mounts
        .retain(|_, options| *options != MountOptions::default());
    if **container == ContainerOptions::default() {
        spec.container = None;
    }
}

/// Configs with earlier contents of these files that no revision names any more, or that exceed [`MAX_EARLIER`].
pub(crate) fn outdated(items: &[ProjectItem], snapshot: &Snapshot) -> Vec<ItemKey> {
    let configs = items.iter().filter(|item| item.kind == ItemKind::Config);
    let configs = configs.filter(|item| item.labels.contains_key(Item::FILE_OF));
    let new: BTreeSet<&ItemKey> = configs.map(|item| &item.key).collect();
    let is_known = |key: &&ItemKey| snapshot.configs.iter().any(|item| item.name == **key);
    let Some(first) = new.first().filter(|_| !new.iter().all(is_known)) else {
        // Nothing has changed, so nothing is left over.
        return Vec::new();
    };
    let namespace = first.namespace();
    let known = snapshot.configs.iter();
    let unused = known.filter(|item| {
        item.name.namespace() == namespace && item.used_by.is_empty() && !new.contains(&item.name)
    });
    let is_needed = |owner: &str, name: &str| {
        let service = ServiceKey::new(namespace, owner).ok();
        let service = service.and_then(|service| snapshot.service(&service));
        service.is_some_and(|known| known.earlier_configs.iter().any(|config| config == name))
    };
    // A snapshot has no sizes, but earlier contents of a file are about as large as its new one.
    let stem = |name: &str| name.rsplit_once('.').map(|(stem, _)| stem.to_owned());
    let size = |name: &str| {
        items
            .iter()
            .find(|new| stem(new.key.name()) == stem(name))
            .map_or(0, |new| new.value.len())
    };
    let (mut unused, mut kept) = (Vec::from_iter(unused), 0);
    unused.sort_by_key(|item| std::cmp::Reverse(item.updated));
    let outdated = unused.into_iter().filter(|item| {
        let owner = item.labels.get(Item::FILE_OF);
        owner.is_some_and(|owner| {
            let is_needed = is_needed(owner, item.name.name());
            kept += if is_needed { size(item.name.name()) } else { 0 };
            !is_needed || kept > MAX_EARLIER
        })
    });
    outdated.map(|item| item.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    // docs/operate/security.md: Secrets stay secret
    #[test]
    fn files_that_are_named_like_secrets_are_secrets() {
        for (name, expected) in [
            (".env", ItemKind::Secret),
            ("prod.env", ItemKind::Secret),
            ("DB_Password.txt", ItemKind::Secret),
            ("htpasswd", ItemKind::Secret),
            ("server.key", ItemKind::Secret),
            ("nginx.conf", ItemKind::Config),
            ("environment.yaml", ItemKind::Config),
        ] {
            let mount = VolumeMount {
                source: format!("/srv/secrets/{name}"),
                target: "/run/settings".to_owned(),
                read_only: true,
                ..VolumeMount::default()
            };
            let file = RegularFile {
                bytes: b"x".to_vec(),
                mode: 0o644,
                uid: 7,
                gid: 7,
            };
            let (service, mut spec) = ("shop/web".parse().unwrap(), ServiceSpec::default());
            let Ok(item) = replace(&service, &mut spec, &mount, &file) else {
                panic!("{name} is refused");
            };
            assert_eq!(item.kind, expected, "{name}");
            // Every user that could read the file in the container still can.
            let mut mounts = spec.secrets.iter().chain(&spec.configs);
            let mounted = mounts.next().unwrap();
            assert!(mounted.mode.is_none_or(|mode| mode & 0o444 == 0o444));
            assert_eq!(mounted.uid, None);
        }
    }
}
