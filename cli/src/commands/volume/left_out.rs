//! The data of a project that is in no named volume, and that backups therefore leave out.

use dunlin_api::{KnownService, SnapshotQuery, Volume};
use dunlin_state::model::VolumeKind;

use crate::context::{Context, names};
use crate::failure::Failure;

/// Mounts below these paths give access to the host, and hold no data of an application.
const OF_HOST: [&str; 6] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"];

/// Names the data of a project that is not saved. Returns whether folders are among it, which
/// usually hold what matters; anonymous volumes usually hold caches.
pub(in crate::commands) async fn report(
    text: &str,
    context: &mut Context,
) -> Result<bool, Failure> {
    if text.contains('/') || context.namespace.is_some() {
        return Ok(false);
    }
    let namespace = names::namespace(text);
    let snapshot = context.client.snapshot(&SnapshotQuery::default()).await?;
    let services = snapshot.services.iter();
    let mut has_folders = false;
    for known in services.filter(|known| known.service.namespace() == namespace) {
        for folder in folders(known) {
            has_folders = true;
            context.out.note(format!(
                "warning: {} keeps data in the folder {folder}, which is not saved; list its path in the container under \
                 'x-dunlin.protect', and deploy the file",
                known.service
            ))?;
        }
        let mounts = known.spec.volumes.iter();
        for mount in mounts.filter(|mount| {
            known.spec.is_left_to_driver(mount) && !known.spec.policy.is_disposable(mount)
        }) {
            context.out.note(format!(
                "warning: {} mounts {} through a driver, so it is not saved; back it up in its storage",
                known.service, mount.source
            ))?;
        }
    }
    anonymous(snapshot.volumes.iter(), &namespace, "saved", context)?;
    Ok(has_folders)
}

/// Names the anonymous volumes of a project that are not `done` ("saved", "moved").
pub(super) fn anonymous<'a>(
    volumes: impl Iterator<Item = &'a Volume>,
    namespace: &str,
    done: &str,
    context: &mut Context,
) -> Result<(), Failure> {
    let used = volumes
        .filter(|known| !known.used_by.is_empty())
        .map(|known| &known.volume);
    for volume in used
        .filter(|volume| volume.kind() == VolumeKind::Anonymous && volume.namespace() == namespace)
    {
        context.out.note(format!(
            "note: the anonymous volume {volume} is not {done} by the project's name; name it in the Compose file"
        ))?;
    }
    Ok(())
}

/// The folders of its host that a service writes to. A deploy ties such a service to that host.
fn folders(known: &KnownService) -> impl Iterator<Item = &str> {
    let mut constraints = known.spec.placement.constraints.iter();
    let is_tied = constraints.any(|constraint| constraint.names_nodes());
    let mounts = known.spec.volumes.iter();
    let written = mounts.filter(move |mount| {
        is_tied
            && !mount.kind().has_volume()
            && !mount.read_only
            && !known.spec.policy.is_disposable(mount)
    });
    let is_data = |source: &&str| {
        !OF_HOST
            .iter()
            .any(|path| std::path::Path::new(source).starts_with(path))
    };
    written.map(|mount| mount.source.as_str()).filter(is_data)
}
