//! Names the limits of a file's protection that no design can remove, when a deploy first meets them.

use dunlin_api::Snapshot;
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{MountKind, ServiceSpec, VolumeMount};

pub(crate) fn note(project: &Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let newly = |holds: fn(&ServiceSpec) -> bool| {
        let is_new = |service: &&ProjectService| {
            holds(&service.spec)
                && !snapshot
                    .service(&service.key)
                    .is_some_and(|known| holds(&known.spec))
        };
        let names = project
            .services
            .iter()
            .filter(is_new)
            .map(|one| one.key.name());
        Some(Vec::from_iter(names).join(", ")).filter(|names| !names.is_empty())
    };
    notes.extend(newly(ServiceSpec::has_automatic_failover).map(|names| {
        format!(
            "{names}: a failover loses the writes since the last standby copy, and a host that was suspended may write \
             to its older copy for a few seconds when it wakes"
        )
    }));
    notes.extend(newly(is_member_without_data).map(|names| {
        format!(
            "warning: {names}: a member of a quorum without a volume starts empty after a restart, and the others may \
             copy that; give each a named volume"
        )
    }));
    notes.extend(newly(is_left_out_of_update_backups).map(|names| {
        format!(
            "warning: {names}: backups before updates leave out the volumes of drivers and unprotected folders, so \
             `project rollback --data` does not restore them"
        )
    }));
}

fn is_member_without_data(spec: &ServiceSpec) -> bool {
    spec.policy.quorum.is_some()
        && spec
            .volumes
            .iter()
            .all(|mount| mount.read_only || mount.kind() == MountKind::Anonymous)
}

fn is_left_out_of_update_backups(spec: &ServiceSpec) -> bool {
    let is_left_out = |mount: &VolumeMount| {
        let is_elsewhere = spec.is_left_to_driver(mount)
            || !mount.kind().has_volume() && mount.kind() != MountKind::EveryHost;
        is_elsewhere && !mount.read_only && !spec.policy.is_disposable(mount)
    };
    spec.policy.backup_before_update && spec.volumes.iter().any(is_left_out)
}
