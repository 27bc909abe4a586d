//! Bind mounts stay as earlier releases have deployed them, because a changed mount would restart its service.

use std::path::Path;

use dunlin_api::{KnownService, Snapshot};
use dunlin_state::model::{MAX_ITEM_BYTES, ServiceKey, VolumeMount};

use crate::binds::naming;
use crate::binds::project_home::{is_guarded, relative};
use crate::{Facts, OnDisk};

/// Keeps a deploy from uploading a file that was too large for the release that has mounted it.
pub(crate) fn keep_large_files_mounted(facts: &mut Facts, snapshot: &Snapshot) {
    for (path, found) in &mut facts.paths {
        let mut mounts = snapshot
            .services
            .iter()
            .flat_map(|known| &known.spec.volumes);
        if matches!(found, OnDisk::File(file) if file.bytes.len() > MAX_ITEM_BYTES)
            && mounts.any(|mount| mount.source == *path && mount.read_only)
        {
            *found = OnDisk::LargeFile;
        }
    }
}

/// Whether a service mounts the path without a pin. An earlier release took `../conf:ro` for a path of every node.
pub(crate) fn is_on_every_node(path: &str, snapshot: &Snapshot) -> bool {
    snapshot.services.iter().any(|known| {
        naming(&known.spec).is_none() && known.spec.host_files().any(|mount| mount.source == path)
    })
}

/// Where the service has this mount, if an earlier release has resolved it against some checkout. `directory` is the
/// checkout of this deploy, and `history` has the project's deployed and removed services.
pub(crate) fn source_in_checkout<'a>(
    service: &ServiceKey,
    mount: &VolumeMount,
    directory: &Path,
    history: &[&'a KnownService],
) -> Option<&'a str> {
    let own = history.iter().find(|known| known.service == *service);
    let (_, rest) = relative(&mount.source, directory);
    // A service that is new or renamed shares the mount of another.
    let candidates = own
        .into_iter()
        .chain(history.iter().filter(|_| own.is_none()));
    let mut earlier = candidates.flat_map(|known| {
        known
            .spec
            .own_binds()
            .filter(|old| !is_guarded(&known.spec, &old.source))
    });
    let old = earlier
        .find(|old| old.target == mount.target && Path::new(&old.source).ends_with(&rest))?;
    // Within this directory, the file itself has changed.
    (old.source == mount.source || !Path::new(&old.source).starts_with(directory))
        .then_some(&old.source)
}
