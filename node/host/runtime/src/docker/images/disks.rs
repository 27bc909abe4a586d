//! Finds and measures the disks of the engine. With containerd's store, images are not below Docker's `data-root`.

use std::path::PathBuf;

use rustix::fs::statvfs;
use tokio::net::UnixStream;

use super::super::{DockerRuntime, Engine};

/// containerd's database, below its root.
const DATABASE: &str = "/io.containerd.metadata.v1.bolt/meta.db";
const SYSTEM_SOCKET: &str = "/run/containerd/containerd.sock";
const SYSTEM_ROOT: &str = "/var/lib/containerd";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageDisk {
    pub folder: PathBuf,
    /// Bytes used and free, if the daemon can see the folder. As for `df`, space reserved for root is neither.
    pub space: Option<(u64, u64)>,
}

impl ImageDisk {
    /// Rounded up.
    pub fn percent_used(&self) -> Option<u64> {
        let (used, free) = self.space?;
        Some(
            used.saturating_mul(100)
                .div_ceil(used.saturating_add(free).max(1)),
        )
    }
}

impl DockerRuntime {
    pub(crate) async fn image_disks(&self) -> Vec<ImageDisk> {
        match self.inner.client() {
            Some(engine) => disks(&engine).await,
            None => Vec::new(),
        }
    }
}

/// Whether more than this percentage of one of the engine's disks is used.
pub(super) async fn is_full(engine: &Engine, percent: u8) -> bool {
    disks(engine)
        .await
        .iter()
        .any(|disk| disk.percent_used() > Some(percent.into()))
}

async fn disks(engine: &Engine) -> Vec<ImageDisk> {
    if engine.remote {
        return Vec::new();
    }
    let info = engine.client.info().await.unwrap_or_default();
    let mut folders = Vec::from_iter(info.docker_root_dir.map(PathBuf::from));
    let status = info.driver_status.unwrap_or_default().concat();
    if status
        .iter()
        .any(|text| text.starts_with("io.containerd.snapshotter"))
    {
        let socket = info.containerd.and_then(|containerd| containerd.address);
        let socket = socket.as_deref().unwrap_or(SYSTEM_SOCKET);
        let usual = || (socket == SYSTEM_SOCKET).then(|| PathBuf::from(SYSTEM_ROOT));
        folders.extend(containerd_root(socket).await.or_else(usual));
    }
    let measure = |folder: PathBuf| {
        let space = statvfs(&folder).ok().map(|disk| {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            (
                bytes(disk.f_blocks.saturating_sub(disk.f_bfree)),
                bytes(disk.f_bavail),
            )
        });
        ImageDisk { folder, space }
    };
    let measured = tokio::task::spawn_blocking(move || folders.into_iter().map(measure).collect());
    measured.await.unwrap_or_default()
}

/// Docker's API does not name the root, and a flag or any of several files may set it. The process maps its database.
async fn containerd_root(socket: &str) -> Option<PathBuf> {
    let pid = UnixStream::connect(socket)
        .await
        .ok()?
        .peer_cred()
        .ok()?
        .pid()?;
    root_in(
        &tokio::fs::read_to_string(format!("/proc/{pid}/maps"))
            .await
            .ok()?,
    )
}

fn root_in(maps: &str) -> Option<PathBuf> {
    let line = maps.lines().find_map(|line| line.strip_suffix(DATABASE))?;
    Some(line[line.find('/')?..].into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_of_containerd_is_where_its_database_is() {
        let program = "1-2 r-xp 0 fe:00 7   /usr/bin/containerd\n";
        let maps = format!("{program}2-3 r--s 0 00:2a 9   /mnt/small disk{DATABASE}\n");
        assert_eq!(root_in(&maps), Some("/mnt/small disk".into()));
        assert_eq!(root_in(program), None);
    }
}
