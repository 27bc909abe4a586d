//! Decides which data an operation on a whole project covers, and names what it leaves out.

use std::collections::BTreeSet;

use dunlin_api::{Coverage, CoverageQuery, KnownService, Snapshot, Volume};
use dunlin_state::model::{
    Constraint, DataOperation, MountKind, Slot, SlotId, VolumeId, VolumeKind, template_namespace,
};

/// `saved` are the volumes that have backups. Only restores and verifications need them.
pub fn coverage(
    query: &CoverageQuery,
    snapshot: &Snapshot,
    saved: &BTreeSet<VolumeId>,
) -> Coverage {
    let operation = query.operation;
    let with_sites = matches!(
        operation,
        DataOperation::Backup | DataOperation::Prune | DataOperation::PruneAll
    );
    let is_meant = |namespace: &str| {
        query
            .namespace
            .iter()
            .all(|own| own == namespace || with_sites && own == template_namespace(namespace))
    };
    let services = snapshot
        .services
        .iter()
        .filter(|known| is_meant(known.service.namespace()));
    let volumes = snapshot
        .volumes
        .iter()
        .filter(|one| is_meant(one.volume.namespace()));
    let (covered, others): (Vec<_>, Vec<_>) = volumes.partition(|one| is_covered(one, operation));
    let (held, mut found) = (covered.iter().map(|one| &one.volume), Coverage::default());
    match operation {
        DataOperation::Backup => {
            found.volumes = in_use_or_all(held, &covered);
            leave_out_absent_sites(&mut found, &covered, query);
            services.for_each(|known| note_unsaved(&mut found, known));
        }
        DataOperation::Restore | DataOperation::Verify => {
            let own = saved.iter().filter(|volume| {
                // Scratch space is saved only by its own name.
                let is_scratch = others.iter().any(|one| one.volume == **volume);
                is_meant(volume.namespace())
                    && (volume.kind().is_covered_by(operation)
                        || volume.kind() == VolumeKind::Anonymous && !is_scratch)
            });
            found.volumes = in_use_or_all(own, &covered);
        }
        DataOperation::Move => {
            found.volumes = in_use_or_all(held, &covered);
            found.volumes.extend(services.flat_map(plain_binds));
        }
        DataOperation::Promote => found.volumes = in_use_or_all(held, &covered),
        DataOperation::Prune | DataOperation::PruneAll => {
            for Volume { volume, .. } in covered.iter().filter(|one| one.used_by.is_empty()) {
                // An anonymous volume outlives its use in a service only if another mount takes its place.
                let is_owner = |known: &KnownService| {
                    known.service.namespace() == template_namespace(volume.namespace())
                        && volume
                            .replica()
                            .is_some_and(|(owner, _)| owner == known.service.name())
                };
                if operation == DataOperation::Prune && snapshot.services.iter().any(is_owner) {
                    found.notes.push(format!("{volume} stays: another mount has taken its place, and may lack its data; `dunlin volume rm {volume}` deletes it"));
                } else {
                    found.volumes.push(volume.clone());
                }
            }
        }
    }
    found
}

/// An anonymous volume with data goes with its project, like a named one.
fn is_covered(one: &Volume, operation: DataOperation) -> bool {
    let is_prune = matches!(operation, DataOperation::Prune | DataOperation::PruneAll);
    one.volume.kind().is_covered_by(operation) || one.is_written && !is_prune
}

/// A project that is down uses none of its volumes.
fn in_use_or_all<'a>(
    volumes: impl Iterator<Item = &'a VolumeId>,
    known: &[&Volume],
) -> Vec<VolumeId> {
    let in_use = BTreeSet::from_iter(
        known
            .iter()
            .filter(|one| !one.used_by.is_empty())
            .map(|one| &one.volume),
    );
    let (used, unused): (Vec<_>, Vec<_>) =
        volumes.cloned().partition(|volume| in_use.contains(volume));
    if used.is_empty() { unused } else { used }
}

/// The bind mounts that are no volumes, and that keep the service on its node.
pub fn plain_binds(known: &KnownService) -> Vec<VolumeId> {
    let slot = SlotId {
        service: known.service.clone(),
        slot: Slot::Replica(0),
    };
    known
        .spec
        .volumes
        .iter()
        .filter(|_| is_tied(known))
        .filter_map(|mount| mount.files(&slot))
        .collect()
}

fn is_tied(known: &KnownService) -> bool {
    known
        .spec
        .placement
        .constraints
        .iter()
        .any(Constraint::names_nodes)
}

fn leave_out_absent_sites(found: &mut Coverage, known: &[&Volume], query: &CoverageQuery) {
    let is_away = |volume: &mut VolumeId| {
        query.namespace.iter().any(|own| own != volume.namespace())
            && known
                .iter()
                .any(|one| one.volume == *volume && one.copies.iter().all(|copy| !copy.reachable))
    };
    for volume in found.volumes.extract_if(.., is_away) {
        found
            .notes
            .push(format!("{volume} is not saved: its site does not answer"));
        found.is_partial = true;
    }
}

fn note_unsaved(found: &mut Coverage, known: &KnownService) {
    let KnownService { service, spec, .. } = known;
    for mount in spec
        .volumes
        .iter()
        .filter(|mount| !spec.policy.is_disposable(mount))
    {
        let source = &mount.source;
        match mount.kind() {
            MountKind::HostPath if !mount.read_only && is_tied(known) => {
                let step = if dunlin_state::model::is_system_path(source.as_ref()) { "mount a named volume instead, or list its path in the container under 'x-dunlin.disposable'" } else { "list its path in the container under 'x-dunlin.protect', and deploy the file" };
                found.notes.push(format!("warning: {service} keeps data in the folder {source}, which is not saved; {step}"));
                found.is_partial = true;
            }
            MountKind::Named if spec.is_left_to_driver(mount) => found.notes.push(format!("warning: {service} mounts {source} through a driver, so it is not saved; back it up in its storage")),
            MountKind::Named | MountKind::Anonymous | MountKind::HostVolume | MountKind::HostPath | MountKind::Shared | MountKind::EveryHost => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{known_service, read, volume};
    use DataOperation::{Backup, Move, Promote, Prune, PruneAll, Restore, Verify};
    use VolumeKind::{Anonymous, File, Folder, Named, PlainBind};

    #[test]
    fn every_operation_covers_its_kinds() {
        let text = "services: {db: {image: a, volumes: ['/etc/letsencrypt:/certs', '/dev:/dev'], deploy: {placement: {constraints: [node.hostname == n1]}}}}";
        let db = known_service(
            "p/db",
            read(text, "/p", Some("p"), Some("p"))
                .services
                .remove(0)
                .spec,
        );
        let names = [
            "p/a",
            "p/anonymous.data@db.0",
            "p/host-file.srv.db",
            "p/host-folder.srv.data",
            "other/a",
        ];
        let down = Snapshot {
            volumes: names
                .map(|name| Volume {
                    used_by: Vec::new(),
                    ..volume(name, "n1")
                })
                .into(),
            ..Snapshot::default()
        };
        let mut up = Snapshot {
            services: vec![db.clone()],
            ..down.clone()
        };
        up.volumes
            .iter_mut()
            .for_each(|one| one.used_by.push(db.service.clone()));
        let saved = names.map(|name| name.parse().unwrap()).into();
        let data: &[_] = &[Named, File, Folder];
        for (operation, while_up, while_down) in [
            (Backup, data, data),
            (Restore, data, data),
            (Verify, data, data),
            (Promote, data, data),
            (Move, &[Named, File, Folder, PlainBind], data),
            (Prune, &[], &[Anonymous]),
            (PruneAll, &[], &[Named, Anonymous, File, Folder]),
        ] {
            let query = CoverageQuery {
                operation,
                namespace: Some("p".to_owned()),
            };
            let found = [&up, &down].map(|snapshot| coverage(&query, snapshot, &saved));
            assert_eq!(found[0].is_partial, operation == Backup);
            assert_eq!(
                found.map(|one| Vec::from_iter(one.volumes.iter().map(VolumeId::kind))),
                [while_up, while_down],
                "{operation:?}"
            );
        }
    }
}
