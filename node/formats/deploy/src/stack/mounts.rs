//! The mounts of a stack.

use std::path::Path;

use dunlin_compose::stack::ENGINE_SOCKETS;
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{
    ConstraintOp, DockerRecord, MountKind, ServiceKey, ServiceSpec, VolumeDriver, VolumeMount,
    VolumeScope,
};

use crate::Facts;

pub(super) fn as_swarm(
    ProjectService { spec, written, .. }: &mut ProjectService,
    project: &Project,
    facts: &Facts,
    present: &ServiceSpec,
) {
    let mut options = spec.container.take().unwrap_or_default();
    let scope = written.for_swarm.service_labels.get("dunlin.volume-scope");
    for mount in spec
        .volumes
        .iter_mut()
        .filter(|mount| mount.kind() != MountKind::Anonymous)
    {
        let known = present
            .volumes
            .iter()
            .find(|known| Path::new(&known.target) == Path::new(&mount.target));
        if let Some(bound) = project.bound_volumes.get(&mount.source) {
            (mount.source, mount.allow_empty) = (bound.name.clone(), true);
            let driver = VolumeDriver {
                driver: String::new(),
                options: bound.options.clone(),
            };
            options.volume_drivers.insert(bound.name.clone(), driver);
        } else if mount.kind().is_bind() {
            // The files of an archive or a commit are on no host, so they travel as in any project.
            let is_sent = !facts.is_node
                && project
                    .origin
                    .directory
                    .as_ref()
                    .is_some_and(|own| Path::new(&mount.source).starts_with(own));
            if ENGINE_SOCKETS.contains(&mount.source.as_str()) {
                DockerRecord::NODE_SOCKET.clone_into(&mut mount.source);
            }
            if known
                .filter(|known| known.source == mount.source)
                .map_or(!is_sent, |known| known.allow_empty)
            {
                mount.allow_empty = true;
                options
                    .mounts
                    .entry(mount.target.clone())
                    .or_default()
                    .must_exist = true;
            }
        } else if scope.is_some_and(|scope| scope == "replica") {
            mount.scope = VolumeScope::Replica;
        }
        let Some(known) = known.filter(|known| is_named_alike(mount, known)) else {
            continue;
        };
        spec.policy.rename_volume(&mount.source, &known.source);
        mount.source.clone_from(&known.source);
        if let Some(driver) = present
            .driver_of(known)
            .filter(|driver| driver.driver == DockerRecord::ENGINE_VOLUME)
        {
            mount.allow_empty = true;
            options
                .volume_drivers
                .insert(known.source.clone(), driver.clone());
            let holders = present
                .placement
                .constraints
                .iter()
                .filter(|one| one.key() == "node.id" && one.op() == ConstraintOp::In);
            spec.placement.constraints.extend(holders.cloned());
        }
    }
    options.put_into(spec);
}

/// Whether Docker's front has made `known` from the same name in the file.
fn is_named_alike(mount: &VolumeMount, known: &VolumeMount) -> bool {
    let name = ServiceKey::place_of("", &known.source)
        .1
        .trim_start_matches(DockerRecord::OF_ENGINE);
    // It writes a word for `{{.Task.Slot}}`, which the reader of files leaves out.
    let bare = |name: &str| name.replace("slot", "").replace(['-', '_', '.'], "");
    !mount.kind().is_bind()
        && mount.scope == known.scope
        && (name == mount.source
            || (mount.scope == VolumeScope::Replica
                && name.contains("slot")
                && bare(name) == bare(&mount.source)))
}
