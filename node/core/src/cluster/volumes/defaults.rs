//! Finds the volumes that get a standby copy and backups without a key, and the hosts that may take those.
//!
//! Nobody has asked for these copies, so they keep within limits: of size, of trust, and of cost for the hosts.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    Availability, Mode, NodeId, ProjectKey, ServiceKey, ServiceSpec, Slot, VolumeId,
};
use dunlin_trust::Role;

use super::{may_bind, slot_id, written};
use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::roster::is_roaming;
use crate::cluster::sites::is_metered;

/// A service that needs a volume, and is protected by default.
#[derive(Debug, Clone, Copy)]
pub(crate) struct User<'a> {
    pub(crate) key: &'a ServiceKey,
    pub(crate) service: &'a Service,
}

/// Why a host takes no default copies of another's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unfit {
    Away,
    Drained,
    NoAdmin,
    Roams,
    Metered,
    Relayed,
    FailingDisk,
    NoDisk,
    NoRoom,
    /// It does not meet the constraints of the service, or lacks its runtime.
    CannotRun,
}

impl Unfit {
    /// It follows the host's name.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Away => "does not answer",
            Self::Drained => "is drained or cordoned",
            Self::NoAdmin => "is no admin's host",
            Self::Roams => "is a roaming node",
            Self::Metered => "is behind a metered link",
            Self::Relayed => "is reached only through a relay",
            Self::FailingDisk => "has a failing disk",
            Self::NoDisk => "has its data on an SD card, or is not upgraded",
            Self::NoRoom => "would have less than a fifth of its disk free",
            Self::CannotRun => "cannot run the service",
        }
    }
}

impl<'a> User<'a> {
    fn is_protected(self) -> bool {
        let service = self.service;
        service.spec.is_protected()
            && service.spec.mode == Mode::Replicated
            && !service.is_template()
            && service.jobs.run.is_none()
    }

    /// The volumes of a slot that the file has not called disposable.
    fn data_of(self, cluster: &Cluster, index: u32) -> Vec<VolumeId> {
        let spec = &self.service.spec;
        let slot = slot_id(self.key, Slot::Replica(index));
        let mounts = spec.volumes.iter();
        let kept = mounts.filter(|mount| !spec.policy.is_disposable(mount));
        let named = kept.filter_map(|mount| mount.pinning(&slot));
        named
            .chain(written(cluster, spec, &slot).cloned())
            .collect()
    }

    fn data(self, cluster: &'a Cluster) -> impl Iterator<Item = VolumeId> + 'a {
        let has_any = self.is_protected() && may_bind(cluster, self.key, &self.service.spec);
        let slots = if has_any {
            self.service.replicas.max(1)
        } else {
            0
        };
        (0..slots).flat_map(move |index| self.data_of(cluster, index))
    }

    /// The services of its project, itself included.
    fn members(self, desired: &'a Desired) -> impl Iterator<Item = User<'a>> {
        let project = self.project();
        users(desired).filter(move |other| {
            other.key.namespace() == self.key.namespace()
                && (other.key == self.key || project.is_some() && other.project() == project)
        })
    }

    fn project(self) -> Option<ProjectKey> {
        ProjectKey::of(self.key, self.service.spec.policy.project.as_deref())
    }
}

fn users(desired: &Desired) -> impl Iterator<Item = User<'_>> {
    let services = desired.services.iter();
    services.map(|(key, service)| User { key, service })
}

/// All volumes that the defaults are meant for, whatever their size.
pub(crate) fn all(cluster: &Cluster, desired: &Desired) -> BTreeSet<VolumeId> {
    users(desired).flat_map(|user| user.data(cluster)).collect()
}

/// The service for which the defaults are meant to protect a volume, whatever its size. A job is the last choice.
pub(crate) fn user<'a>(
    cluster: &Cluster,
    desired: &'a Desired,
    volume: &VolumeId,
) -> Option<User<'a>> {
    let index = volume.replica().map_or(0, |(_, index)| index);
    let may_reach = |user: &User<'_>| {
        let mut mounts = user.service.spec.volumes.iter();
        user.key.namespace() == volume.namespace() || mounts.any(|one| one.name().contains('/'))
    };
    let near = users(desired).filter(|user| may_reach(user) && user.is_protected());
    near.filter(|user| index < user.service.replicas.max(1))
        .filter(|user| user.data_of(cluster, index).contains(volume))
        .min_by_key(|user| user.service.is_job())
}

/// The bytes of a volume; `None` until its node has measured them.
pub(crate) fn size(cluster: &Cluster, volume: &VolumeId) -> Option<u64> {
    let (home, _) = cluster.atlas().home(volume)?;
    cluster.register(home)?.report.sizes.get(volume).copied()
}

/// Whether the defaults decide on a volume as soon as its node has measured it.
pub(crate) fn awaits_size(cluster: &Cluster, desired: &Desired, volume: &VolumeId) -> bool {
    size(cluster, volume).is_none()
        && cluster.alive().any(|node| node != cluster.me())
        && user(cluster, desired, volume).is_some()
}

/// Whether a volume no longer fits into its project's share. The smallest volumes come first, so that a media library
/// does not take the protection from a database.
pub(crate) fn is_too_large(
    cluster: &Cluster,
    desired: &Desired,
    user: User<'_>,
    volume: &VolumeId,
) -> bool {
    let Some(own) = size(cluster, volume) else {
        return false;
    };
    let members = user.members(desired);
    let volumes: BTreeSet<VolumeId> = members.flat_map(|other| other.data(cluster)).collect();
    let earlier = volumes.iter().filter_map(|other| {
        let bytes = size(cluster, other)?;
        ((bytes, other) < (own, volume)).then_some(bytes)
    });
    earlier.fold(own, u64::saturating_add) > ServiceSpec::MAX_PROTECTED
}

/// Whether a volume's default copy could reach an unfit host. It goes along with the volumes of its project that have a
/// `standby` key, and their copies may go to any host.
pub(crate) fn would_stray(
    cluster: &Cluster,
    desired: &Desired,
    user: User<'_>,
    volume: &VolumeId,
) -> bool {
    let Some((home, _)) = cluster.atlas().home(volume) else {
        return false;
    };
    let has_key = |other: User<'_>| !other.service.spec.policy.standby.is_empty();
    let is_unfit = |node| {
        let unfit = check_host(cluster, desired, [home, node], 0).err();
        node != home && unfit.is_some_and(|why| !matches!(why, Unfit::Away | Unfit::Drained))
    };
    user.members(desired).any(has_key) && cluster.alive().any(is_unfit)
}

/// The service for which the defaults do protect a volume.
pub(crate) fn covering<'a>(
    cluster: &Cluster,
    desired: &'a Desired,
    volume: &VolumeId,
) -> Option<User<'a>> {
    size(cluster, volume)?;
    user(cluster, desired, volume).filter(|user| !is_too_large(cluster, desired, *user, volume))
}

/// Whether default copies may go to a full node with this role. A cluster without recorded roles has only admins.
pub(crate) fn is_admin(desired: &Desired, node: NodeId) -> bool {
    desired.trust.roles.is_empty() || *desired.trust.role_of(node) == Role::Admin
}

/// Checks that `node` may take `bytes` more of the data on `holder`.
pub(crate) fn check_host(
    cluster: &Cluster,
    desired: &Desired,
    [holder, node]: [NodeId; 2],
    bytes: u64,
) -> Result<(), Unfit> {
    let from = cluster.register(holder).ok_or(Unfit::Away)?;
    let to = cluster.register(node).ok_or(Unfit::Away)?;
    let is_near = desired.site_of(holder, &from.report) == desired.site_of(node, &to.report);
    let is_neighbour = from.report.is_leaf() && to.report.is_leaf() && is_near;
    let availability = desired.nodes.get(&node).map(|intent| intent.availability);
    let is_far_metered = !is_near && (is_metered(desired, from) || is_metered(desired, to));
    let unfit = if cluster.health(node) != NodeHealth::Alive {
        Unfit::Away
    } else if !is_neighbour && is_roaming(desired, node, &to.report) {
        Unfit::Roams
    } else if !is_neighbour && !is_admin(desired, node) {
        Unfit::NoAdmin
    } else if availability.is_some_and(|it| it != Availability::Active) {
        Unfit::Drained
    } else if is_far_metered {
        Unfit::Metered
    } else if cluster.is_relayed(holder, node) {
        Unfit::Relayed
    } else if !to.report.disk_ok {
        Unfit::FailingDisk
    } else {
        let room = to.report.room.ok_or(Unfit::NoDisk)?;
        return (room > bytes).then_some(()).ok_or(Unfit::NoRoom);
    };
    Err(unfit)
}
