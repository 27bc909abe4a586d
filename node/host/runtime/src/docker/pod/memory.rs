//! Volumes in memory that one container mounts. The engine's own end with the container, so the node mounts them.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{fs, io};

use dunlin_state::model::{ServiceSpec, VolumeMount};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// No scratch volume's name begins with a dot.
pub(super) const PREFIX: &str = ".tmpfs-";

pub(super) fn is_wanted(spec: &ServiceSpec) -> bool {
    spec.is_of_kubernetes()
        && spec
            .container
            .as_ref()
            .is_some_and(|options| !options.tmpfs_volumes.is_empty())
}

/// Replaces the container's volumes in memory with mounts in `folder`. They are left to the engine at `socket` if the
/// daemon may not mount, or the engine does not see its mounts.
pub(super) fn take_over(spec: &mut ServiceSpec, folder: &Path, socket: &str) {
    let name = spec.container_name().to_owned();
    let options = spec.container.get_or_insert_default();
    for (index, volume) in std::mem::take(&mut options.tmpfs_volumes)
        .into_iter()
        .enumerate()
    {
        let path = folder.join(format!("{PREFIX}{name}-{index}"));
        // The pages of an earlier container do not count towards the limit of the next.
        let size = [volume.size, spec.limit.memory]
            .into_iter()
            .filter(|size| *size > 0)
            .min();
        match provide(&path, size, socket) {
            Ok(()) => spec.volumes.push(VolumeMount {
                source: path.to_string_lossy().into_owned(),
                target: volume.target,
                read_only: volume.read_only,
                ..VolumeMount::default()
            }),
            Err(error) => {
                tracing::warn!(%error, path = volume.target, "a volume in memory will not survive a restart");
                options.tmpfs_volumes.push(volume);
            }
        }
    }
}

fn provide(path: &Path, size: Option<u64>, socket: &str) -> io::Result<()> {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
    fs::create_dir_all(path)?;
    if device(path)? == device(&path.join(".."))? {
        let size = size.map(|size| format!(",size={size}")).unwrap_or_default();
        let data = CString::new(format!("mode=1777{size}"))?;
        mount(
            "tmpfs",
            path,
            "tmpfs",
            MountFlags::NOSUID | MountFlags::NODEV,
            data.as_c_str(),
        )?;
    }
    check_seen(path, socket)
}

/// Fails unless the engine at `socket` finds the same file at this path.
pub(super) fn check_seen(path: &Path, socket: &str) -> io::Result<()> {
    let file = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    let engine = UnixStream::connect(socket.trim_start_matches("unix://"))?;
    engine.set_nonblocking(true)?;
    let process = tokio::net::UnixStream::from_std(engine)?
        .peer_cred()?
        .pid()
        .unwrap_or(0);
    let seen = format!("/proc/{process}/root{}", path.display());
    match file(seen.as_ref())? == file(path)? {
        true => Ok(()),
        false => Err(io::Error::other("the engine has other mounts")),
    }
}

/// Deletes a slot's folder with the volumes that are mounted in it.
pub(super) fn remove(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            let _not_mounted = unmount(entry.path(), UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        }
    }
    fs::remove_dir_all(folder)
}
