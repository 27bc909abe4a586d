//! Finds bind mounts whose path has got another file or folder since the container mounted it, as after `sed -i`.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use dunlin_state::model::ServiceSpec;
use dunlin_workloads::WorkloadId;
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use super::execute::INSPECT_LIMIT;
use crate::RuntimesHandle;

#[derive(Debug, Clone)]
pub struct StaleMount {
    pub source: String,
    /// Whether the container may have written data that the path lacks.
    pub has_writes: bool,
}

impl RuntimesHandle {
    /// Empty if the daemon cannot look into the container.
    pub async fn stale_mounts(&self, id: &WorkloadId, spec: Arc<ServiceSpec>) -> Vec<StaleMount> {
        let found = async {
            let (inner, engine) = self
                .with_engine()
                .filter(|(_, engine)| !engine.remote && spec.pod.is_none())?;
            let found =
                tokio::time::timeout(INSPECT_LIMIT, engine.inspect(&inner.container_of(id)))
                    .await
                    .ok()?
                    .ok()?;
            let (pid, container) = (found.state?.pid?, found.id?);
            tokio::task::spawn_blocking(move || compare(pid, &container, &spec))
                .await
                .ok()?
        };
        found.await.unwrap_or_default()
    }
}

/// The root directory of a container, with its mounts; blocking.
pub(super) fn root_of(pid: i64, container: &str) -> Option<File> {
    // The daemon may number processes differently than the engine.
    fs::read_to_string(format!("/proc/{pid}/cgroup"))
        .ok()
        .filter(|groups| groups.contains(container))?;
    File::open(format!("/proc/{pid}/root")).ok()
}

fn compare(pid: i64, container: &str, spec: &ServiceSpec) -> Option<Vec<StaleMount>> {
    let root = root_of(pid, container)?;
    let stale = spec.own_binds().filter_map(|mount| {
        let inside = openat2(
            &root,
            &mount.target,
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::IN_ROOT,
        )
        .ok()?;
        let (inside, outside) = (
            File::from(inside).metadata().ok()?,
            fs::metadata(&mount.source).ok()?,
        );
        // Another device means that the container or the daemon has a mount of its own there.
        (inside.dev() == outside.dev() && inside.ino() != outside.ino()).then(|| StaleMount {
            source: mount.source.clone(),
            has_writes: !mount.read_only
                && (inside.is_dir()
                    || (inside.mtime(), inside.mtime_nsec())
                        > (outside.ctime(), outside.ctime_nsec())),
        })
    });
    Some(stale.collect())
}
