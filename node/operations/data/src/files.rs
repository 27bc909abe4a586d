//! Copies directories of volumes out of replicas as point-in-time snapshots, like an export.
//!
//! The replica's runtime reads all other files, and programs may write to those during the copy.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Component, Path, PathBuf};

use dunlin_api::{ErrorBody, ExecFrame, FileAct};
use dunlin_core::io::WorkloadId;
use dunlin_state::model::{ServiceSpec, VolumeId};
use rustix::fs::{Mode, OFlags, openat};
use tokio::io::AsyncWrite;
use tokio_util::sync::CancellationToken;

use crate::volume::{failed, send};
use crate::{Data, copies};

/// A directory within a volume.
struct Place {
    volume: VolumeId,
    directory: OwnedFd,
    /// The directory's name in the archive; empty if only its content is requested.
    name: PathBuf,
}

/// Sends a directory of a volume and returns the last frame; `None` if the request is for something else.
pub async fn read(
    server: &Data,
    id: &WorkloadId,
    act: Option<&FileAct>,
    to: &mut (impl AsyncWrite + Unpin),
    stop: &CancellationToken,
) -> Option<ExecFrame> {
    let Some(FileAct::Read(path)) = act else {
        return None;
    };
    let place = find(server, id, path).await?;
    let sent = tokio::select! {
        sent = copy(server, &place, to) => sent,
        () = stop.cancelled() => Err(failed("the daemon stops")),
    };
    Some(match sent {
        Ok(()) => ExecFrame::Exit(0),
        Err(body) => ExecFrame::Failed(body),
    })
}

async fn copy(
    server: &Data,
    place: &Place,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    // Use the open descriptor, because the name may point elsewhere by now.
    let path = PathBuf::from(format!("/proc/self/fd/{}/.", place.directory.as_raw_fd()));
    if copies::writers(&server.engine, std::slice::from_ref(&place.volume))
        .await?
        .is_empty()
    {
        return send(&place.name, path, to).await;
    }
    let copy = copies::take_one(server, &place.volume, &path, to).await?;
    send(&place.name, copy.directory().to_owned(), to).await
}

async fn find(server: &Data, id: &WorkloadId, path: &str) -> Option<Place> {
    let path = Path::new(path);
    let is_content = path.as_os_str().as_encoded_bytes().ends_with(b"/.");
    let is_plain = |part| matches!(part, Component::RootDir | Component::Normal(_));
    if !path.is_absolute() || !path.components().all(is_plain) {
        return None;
    }
    let slot = id.slot.clone();
    let spec = server.engine.ask(move |engine| engine.running_spec(&slot));
    // A pod may have other mounts above a volume, or only parts of it.
    let spec = spec.await.ok()?.filter(|spec| spec.pod.is_none())?;
    let as_process = server.runtimes.is_process(id).await;
    let (volume, below) = within(&spec, id, path, |volume| {
        as_process.then(|| server.volumes.path(volume))
    })?;
    // The container may have other files than the path, and its runtime then reads them.
    crate::paths::checks::current(server, std::slice::from_ref(&volume))
        .await
        .ok()?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = rustix::fs::open(server.volumes.path(&volume), flags, Mode::empty()).ok()?;
    // Do not follow symlinks: they are only meaningful inside the replica.
    let mut parts = below.components();
    let directory = parts.try_fold(root, |above, part| {
        openat(&above, part.as_os_str(), flags, Mode::empty())
    });
    let name = path.file_name().filter(|_| !is_content);
    Some(Place {
        volume,
        directory: directory.ok()?,
        name: name.map(PathBuf::from).unwrap_or_default(),
    })
}

/// The volume that contains a path, and the path within it. Host processes see their volumes at host paths.
fn within(
    spec: &ServiceSpec,
    id: &WorkloadId,
    path: &Path,
    place: impl Fn(&VolumeId) -> Option<PathBuf>,
) -> Option<(VolumeId, PathBuf)> {
    let mounts = spec.volumes.iter().map(|mount| {
        let volume = mount
            .volume(&id.slot)
            .filter(|_| spec.driver_of(mount).is_none());
        // A bind mount may have only a part of its volume.
        let part = mount
            .part_of
            .as_ref()
            .and_then(|whole| Path::new(&mount.source).strip_prefix(&whole.path).ok())
            .unwrap_or(Path::new(""));
        let own = volume
            .as_ref()
            .and_then(&place)
            .map(|whole| whole.join(part));
        let volume = volume.zip(Some(part));
        (own.unwrap_or_else(|| PathBuf::from(&mount.target)), volume)
    });
    let mounts: Vec<(PathBuf, Option<(VolumeId, &Path)>)> = mounts.collect();
    // A mount below the path would be part of the copy, which then spans more than one volume.
    if mounts
        .iter()
        .any(|(at, _)| at != path && at.starts_with(path))
    {
        return None;
    }
    let around = mounts.into_iter().filter(|(at, _)| path.starts_with(at));
    let (at, volume) = around.max_by_key(|(at, _)| at.components().count())?;
    let (volume, part) = volume?;
    Some((volume, part.join(path.strip_prefix(&at).ok()?)))
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{Slot, SlotId};

    use super::*;

    #[test]
    fn a_path_is_in_the_volume_that_is_mounted_nearest() {
        let spec: ServiceSpec = serde_json::from_value(serde_json::json!({"volumes": [
            {"source": "data", "target": "/data"},
            {"source": "logs", "target": "/data/logs"},
            {"source": "/srv/files", "target": "/files"},
            {"source": "nas", "target": "/nas"},
        ], "container": {"volume_drivers": {"nas": {"driver": "rclone"}}}}))
        .unwrap();
        let id = WorkloadId {
            slot: SlotId {
                service: "shop/db".parse().unwrap(),
                slot: Slot::Replica(0),
            },
            epoch: 1,
            attempt: 0,
        };
        let find = |path: &str| {
            let found = within(&spec, &id, Path::new(path), |_| None)?;
            Some(format!("{} {}", found.0, found.1.display()))
        };
        assert_eq!(find("/data/base/1").as_deref(), Some("shop/data base/1"));
        assert_eq!(find("/data/logs/").as_deref(), Some("shop/logs "));
        assert_eq!(find("/data"), None, "it is in two volumes");
        assert_eq!(find("/files/a"), None, "a folder of the host");
        assert_eq!(find("/nas/a"), None, "a driver has the files");
        assert_eq!(find("/etc"), None);
        let own = |volume: &VolumeId| Some(Path::new("/d").join(volume.name()));
        assert_eq!(within(&spec, &id, Path::new("/data/x"), own), None);
        assert!(within(&spec, &id, Path::new("/d/data/x"), own).is_some());
    }
}
