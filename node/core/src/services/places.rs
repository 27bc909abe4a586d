//! Lists the places that keep what replicas write, and says whether each is protected.

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    BACKUP_TARGETS, ItemKey, Mode, MountKind, NodeId, ServiceKey, ServiceSpec, Slot, SlotId,
    VolumeId, VolumeMount,
};

use crate::cluster::volumes::Atlas;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place<'a> {
    /// A volume without which the replica does not start: a named one, or a folder or file of a host.
    Named(VolumeId),
    /// A named volume with `allow_empty`.
    Cache,
    /// A named volume of a global service. Each node has its own data in it.
    PerNode(VolumeId),
    /// A volume without a name, from the specification or the image.
    Anonymous(VolumeId),
    /// A volume that only its driver can read.
    Driver(&'a VolumeMount),
    /// A folder or file of one host that is no volume.
    Host(&'a VolumeMount),
    /// A folder or file that all hosts share.
    Shared(&'a VolumeMount),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    /// It has a backup, or a schedule for one.
    Saved,
    /// The user has said that its data need not be saved.
    Disposable,
    Open,
}

/// The place of a mount; `None` if no data is written there, or only nodes know its volume.
fn of_mount<'a>(spec: &ServiceSpec, mount: &'a VolumeMount, slot: &SlotId) -> Option<Place<'a>> {
    Some(match (mount.kind(), mount.pinning(slot)) {
        (MountKind::Anonymous | MountKind::EveryHost, _) => return None,
        // Another service, or an import, may fill a volume that this one only reads.
        (MountKind::Named | MountKind::HostVolume, Some(volume)) => Place::Named(volume),
        _ if mount.read_only => return None,
        (MountKind::Shared, _) => Place::Shared(mount),
        (MountKind::HostPath, _) | (MountKind::HostVolume, None) => Place::Host(mount),
        (MountKind::Named, None) if spec.driver_of(mount).is_some() => Place::Driver(mount),
        (MountKind::Named, None) if mount.allow_empty => Place::Cache,
        (MountKind::Named, None) => Place::PerNode(mount.volume(slot)?),
    })
}

/// The places that a service's specification names, once for each slot. A template has none, since its instances have
/// the data, and neither has the run of a job or the preview of a branch.
pub(crate) fn mounted<'a>(
    key: &'a ServiceKey,
    service: &'a Service,
) -> impl Iterator<Item = (Place<'a>, &'a VolumeMount)> {
    let spec = &*service.spec;
    let count = match spec.mode {
        _ if !keeps_data(service) || spec.volumes.is_empty() => 0,
        Mode::Replicated => service.replicas.max(1),
        Mode::Global => 1,
    };
    (0..count).flat_map(move |index| {
        let slot = SlotId {
            service: key.clone(),
            slot: match spec.mode {
                Mode::Replicated => Slot::Replica(index),
                // The names of the volumes are the same on all nodes.
                Mode::Global => Slot::Node(NodeId::from_bytes([0; 32])),
            },
        };
        let mounts = spec.volumes.iter();
        mounts.filter_map(move |mount| Some((of_mount(spec, mount, &slot)?, mount)))
    })
}

fn keeps_data(service: &Service) -> bool {
    !service.is_template() && !service.spec.policy.is_preview && service.jobs.run.is_none()
}

/// The named volumes without which the replicas of a service do not start.
pub(crate) fn needed_volumes<'a>(
    key: &'a ServiceKey,
    service: &'a Service,
) -> impl Iterator<Item = VolumeId> + 'a {
    mounted(key, service).filter_map(|(place, _)| match place {
        Place::Named(volume) => Some(volume),
        _ => None,
    })
}

/// All places of a service, with the anonymous volumes that nodes have reported.
pub(crate) fn inventory<'a>(
    desired: &'a Desired,
    atlas: &'a Atlas,
    (key, service): (&'a ServiceKey, &'a Service),
) -> impl Iterator<Item = (Place<'a>, Protection)> {
    let (spec, paths) = (&*service.spec, &service.spec.policy.disposable);
    let of_mounts = mounted(key, service).map(move |(place, mount)| {
        let is_scheduled = spec.policy.backups.contains_key(&mount.source);
        (place, is_scheduled, spec.policy.is_disposable(mount))
    });
    // A job's anonymous volumes end with its containers, and Kubernetes promises no more for those of an image.
    let lasts = keeps_data(service) && spec.job.is_none() && !spec.is_of_kubernetes();
    let is_in_use = move |volume: &&VolumeId| {
        lasts
            && !volume.is_displaced_by(&spec.volumes)
            && volume
                .replica()
                .is_some_and(|(_, slot)| slot < service.replicas.max(1))
    };
    let anonymous = atlas
        .unnamed_of_service(key)
        .filter(is_in_use)
        .map(move |volume| {
            let is_disposable = paths.iter().any(|path| volume.is_anonymous_within(path));
            (Place::Anonymous(volume.clone()), false, is_disposable)
        });
    of_mounts
        .chain(anonymous)
        .map(move |(place, is_scheduled, is_disposable)| {
            let is_saved = match &place {
                Place::Named(_) if desired.trust.settings.backups().is_some() => true,
                Place::Named(volume) | Place::PerNode(volume) | Place::Anonymous(volume) => {
                    is_scheduled || has_backup(desired, atlas, volume)
                }
                Place::Cache => is_scheduled,
                Place::Driver(_) | Place::Host(_) | Place::Shared(_) => false,
            };
            let protection = match place {
                _ if is_saved => Protection::Saved,
                Place::Cache => Protection::Disposable,
                _ if is_disposable => Protection::Disposable,
                _ => Protection::Open,
            };
            (place, protection)
        })
}

fn has_backup(desired: &Desired, atlas: &Atlas, volume: &VolumeId) -> bool {
    let mark = atlas
        .home(volume)
        .and_then(|(_, held)| held.backup.as_ref());
    let target = mark.and_then(|mark| ItemKey::new(BACKUP_TARGETS, &mark.target).ok());
    target.is_some_and(|key| desired.items.secrets.contains_key(&key))
}
