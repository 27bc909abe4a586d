//! Lists the places that keep what replicas write, and says whether each is protected.

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    BACKUP_TARGETS, ItemKey, Mode, MountKind, NodeId, ServiceKey, ServiceSpec, Slot, SlotId,
    VolumeId, VolumeMount,
};

use crate::cluster::Cluster;
use crate::cluster::volumes::defaults::{self, Unfit};
use crate::cluster::volumes::{self, Atlas};
use crate::placement::{NodeView, matches_constraints, resolve_runtime};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place<'a> {
    /// A volume without which the replica does not start: a named one, a folder or file of a host, or an anonymous one
    /// with data.
    Named(VolumeId),
    /// A named volume with `allow_empty`.
    Cache,
    /// A named volume of a global service. Each node has its own data in it.
    PerNode(VolumeId),
    /// An anonymous volume with data that is not copied or saved, since its service is from before the defaults.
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

/// The anonymous volumes of a service's replicas that hold data.
pub(crate) fn anonymous_data<'a>(
    cluster: &'a Cluster,
    key: &'a ServiceKey,
    service: &'a Service,
) -> impl Iterator<Item = &'a VolumeId> {
    let atlas = cluster.atlas();
    atlas.unnamed_of_service(key).filter(move |volume| {
        keeps_data(service)
            && volume
                .replica()
                .is_some_and(|(_, slot)| slot < service.replicas.max(1))
            && atlas.home(volume).is_some_and(|(_, held)| held.is_written)
            && service.spec.keeps_anonymous(volume)
    })
}

/// The volumes that the replicas of a service [need](volumes::needed).
pub(crate) fn needed_volumes<'a>(
    cluster: &'a Cluster,
    key: &'a ServiceKey,
    service: &'a Service,
) -> impl Iterator<Item = VolumeId> + 'a {
    let named = mounted(key, service).filter_map(|(place, _)| match place {
        Place::Named(volume) => Some(volume),
        _ => None,
    });
    let anonymous = anonymous_data(cluster, key, service);
    named.chain(
        anonymous
            .filter(|_| service.spec.policy.protects.is_some())
            .cloned(),
    )
}

/// A place of a service, and how it is protected.
#[derive(Debug)]
pub(crate) struct Stock<'a> {
    pub(crate) place: Place<'a>,
    pub(crate) protection: Protection,
    /// Whether its loss would cost what a service has written, and no peer of a quorum has that too.
    pub(crate) is_unique: bool,
}

/// All places of a service, with the anonymous volumes that nodes have reported.
pub(crate) fn inventory<'a>(
    cluster: &'a Cluster,
    desired: &'a Desired,
    (key, service): (&'a ServiceKey, &'a Service),
) -> impl Iterator<Item = Stock<'a>> {
    let policy = &service.spec.policy;
    let stock = move |place: Place<'a>, mount: Option<&VolumeMount>| {
        let is_scheduled = mount.is_some_and(|mount| policy.backups.contains_key(&mount.source));
        let is_disposable = mount.is_some_and(|mount| policy.is_disposable(mount));
        let is_saved = match &place {
            Place::Named(volume) if super::backups::is_scheduled(cluster, desired, volume) => true,
            Place::Named(volume) | Place::PerNode(volume) | Place::Anonymous(volume) => {
                is_scheduled || has_backup(desired, cluster.atlas(), volume)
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
        let is_read = mount.is_some_and(|mount| mount.read_only);
        Stock {
            place,
            protection,
            is_unique: !is_disposable && !is_read && policy.quorum.is_none(),
        }
    };
    let of_mounts = mounted(key, service).map(move |(place, mount)| stock(place, Some(mount)));
    let anonymous = anonymous_data(cluster, key, service).map(move |volume| {
        if volumes::is_dispensable(cluster, desired, volume) {
            stock(Place::Anonymous(volume.clone()), None)
        } else {
            stock(Place::Named(volume.clone()), None)
        }
    });
    of_mounts.chain(anonymous)
}

/// Checks that `node` may take `bytes` more of a service's data on `holder`, although no key has asked for that.
pub(crate) fn check_default_host(
    cluster: &Cluster,
    desired: &Desired,
    key: &ServiceKey,
    [holder, node]: [NodeId; 2],
    bytes: u64,
) -> Result<(), Unfit> {
    defaults::check_host(cluster, desired, [holder, node], bytes)?;
    let report = &cluster.register(node).ok_or(Unfit::Away)?.report;
    let view = NodeView::conditions(node, report, cluster.health(node), desired);
    let can_run = desired.services.get(key).is_some_and(|service| {
        matches_constraints(&service.spec, key, &view)
            && resolve_runtime(&service.spec, &report.runtimes).is_ok()
    });
    can_run.then_some(()).ok_or(Unfit::CannotRun)
}

fn has_backup(desired: &Desired, atlas: &Atlas, volume: &VolumeId) -> bool {
    let mark = atlas
        .home(volume)
        .and_then(|(_, held)| held.backup.as_ref());
    let target = mark.and_then(|mark| ItemKey::new(BACKUP_TARGETS, &mark.target).ok());
    target.is_some_and(|key| desired.items.secrets.contains_key(&key))
}
