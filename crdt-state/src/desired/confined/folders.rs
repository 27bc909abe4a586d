//! Decides which folders of hosts need no access to hosts.
//!
//! A container can plant links in a folder that it writes to. So it gets only whole folders, and no path that another
//! service resolves may lead through one. The node checks the rest on its disk.

use std::path::Path;

use super::{Escape, Extent, check_within};
use crate::desired::snapshot::Desired;
use crate::model::{
    ContainerOptions, ManagedDirectory, ServiceKey, ServiceSpec, VolumeMount, overlap,
};

pub(super) fn is_enclosed(spec: &ServiceSpec, mount: &VolumeMount) -> bool {
    mount.part_of.as_ref().is_some_and(|whole| whole.is_enclosed && whole.path == mount.source && whole.fits(mount))
        && ManagedDirectory::around(&mount.source).is_some()
        && matches!(spec.propagation_at(&mount.target), "" | "private" | "rprivate")
        // The containers of a pod mount parts of its volumes.
        && spec.pod.is_none()
        // Its mark is part of the format.
        && spec.placement.constraints.contains(&ContainerOptions::constraint(8))
}

pub(super) fn check(
    current: &Desired,
    service: &ServiceKey,
    spec: &ServiceSpec,
    extent: Extent,
) -> Result<(), Escape> {
    for path in spec.host_volumes().map(|whole| &whole.path) {
        let directory =
            ManagedDirectory::around(path).filter(|own| own.belongs_to(service.namespace()));
        let directory = directory
            .ok_or_else(|| Escape::HostPath(path.clone()))?
            .path();
        for other in current.services.keys() {
            let is_harmed = |theirs: &&ServiceSpec| {
                let mut near = theirs
                    .volumes
                    .iter()
                    .map(|mount| &mount.source)
                    .filter(|source| {
                        Path::new(source).starts_with(&directory) && overlap(source, path)
                    });
                near.any(|source| {
                    source != path
                        || other.namespace() != service.namespace()
                        || has_further_access(theirs, extent)
                })
            };
            if current.specs_in_use(other).iter().any(is_harmed) {
                return Err(Escape::SharedFolder(path.clone()));
            }
        }
    }
    Ok(())
}

/// Whether a service reaches beyond the extent by more than its managed folders.
pub fn has_further_access(spec: &ServiceSpec, extent: Extent) -> bool {
    let mut rest = spec.clone();
    rest.volumes.retain(|mount| {
        ManagedDirectory::around(&mount.source).is_none()
            || spec.pod.is_some()
            || !spec.propagation_at(&mount.target).is_empty()
    });
    check_within(&rest, extent).is_err()
}
