//! Applies a pod's [`PodPolicy`](dunlin_state::model::PodPolicy) to one of its containers.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;

use dunlin_state::model::{PathKind, RunId, ServiceSpec};
use dunlin_workloads::Workload;

/// Sets the host name of an indexed job, and the variables with the node's size.
pub(super) fn complete(spec: &mut ServiceSpec, whole: &Workload) {
    let policy = &whole.spec.policy.pod;
    if policy.indexed
        && spec.hostname.is_some()
        && let Some((job, _)) = RunId::of_service(&whole.id.slot.service)
    {
        spec.hostname = Some(format!("{}-{{{{.Task.Rank}}}}", job.name()));
    }
    let container = spec.container_name().to_owned();
    for size in policy
        .node_sizes
        .iter()
        .filter(|size| size.container == container)
    {
        let amount = if size.of_memory {
            let host = rustix::system::sysinfo();
            u128::from(host.totalram) * u128::from(host.mem_unit)
        } else {
            std::thread::available_parallelism().map_or(1, |count| count.get() as u128)
        };
        let value = (amount * 1_000).div_ceil(size.divisor.max(1).into());
        spec.environment
            .insert(size.variable.clone(), value.to_string());
    }
}

/// Creates the missing sources of the container's bind mounts, if the pod asks for that.
pub(super) fn create_paths(spec: &ServiceSpec, whole: &ServiceSpec) -> io::Result<()> {
    for mount in spec.volumes.iter().filter(|mount| mount.kind().is_bind()) {
        let path = Path::new(&mount.source);
        let made = match whole.policy.pod.creates.get(&mount.source) {
            Some(_) if path.exists() => Ok(()),
            Some(PathKind::Folder) => fs::create_dir_all(path),
            Some(PathKind::File) => OpenOptions::new()
                .append(true)
                .create(true)
                .open(path)
                .map(drop),
            None => Ok(()),
        };
        made.map_err(|error| io::Error::other(format!("{}: {error}", mount.source)))?;
    }
    Ok(())
}
