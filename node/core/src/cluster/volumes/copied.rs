//! Finds the volumes for which services want standby copies, and those that are copied together.

use std::collections::BTreeSet;

use dunlin_state::desired::Desired;
use dunlin_state::model::{ServiceKey, Standby, VolumeId};

use super::{copies, defaults, is_dispensable, project_sets};
use crate::cluster::Cluster;

/// A volume's standby setting, and the service that it is for: the one of a key, or else the default.
pub(crate) fn setting(
    cluster: &Cluster,
    desired: &Desired,
    volume: &VolumeId,
) -> Option<(ServiceKey, Standby)> {
    asked_setting(cluster, desired, volume).or_else(|| {
        let user = defaults::covering(cluster, desired, volume)?;
        // Members of a quorum copy their data themselves.
        let is_alone = user.service.spec.policy.quorum.is_none();
        (is_alone && !defaults::would_stray(cluster, desired, user, volume))
            .then(|| (user.key.clone(), Standby::by_default()))
    })
}

/// The setting that a key gives a volume, and the first service that sets it. Of several settings, the one with the
/// shortest time wins.
pub(crate) fn asked_setting(
    cluster: &Cluster,
    desired: &Desired,
    volume: &VolumeId,
) -> Option<(ServiceKey, Standby)> {
    let services = desired.services.iter();
    let said = services.filter_map(|(key, service)| {
        let standby = super::setting(volume, key, &service.spec)?;
        let is_used = volume.is_used_by(key, &service.spec.volumes);
        is_used.then(|| (key.clone(), standby))
    });
    said.min_by_key(|(key, standby)| (standby.every_ms, key.clone()))
        .filter(|_| !is_dispensable(cluster, desired, volume))
}

pub(crate) fn is_copied(cluster: &Cluster, desired: &Desired, volume: &VolumeId) -> bool {
    setting(cluster, desired, volume).is_some_and(|(_, standby)| standby.copies > 0)
        && copies::active(cluster, volume).is_some()
}

/// The sets that these volumes form with the other copied volumes of their projects, on any node.
pub(crate) fn copied_sets(
    cluster: &Cluster,
    desired: &Desired,
    volumes: &BTreeSet<VolumeId>,
) -> Vec<BTreeSet<VolumeId>> {
    let namespaces = BTreeSet::from_iter(volumes.iter().map(VolumeId::namespace));
    let known = cluster
        .atlas()
        .copies()
        .take_while(|_| !volumes.is_empty())
        .filter(|(_, held)| held.used)
        .map(|(_, held)| &held.volume);
    let near = known.filter(|volume| {
        namespaces.contains(volume.namespace())
            && !volumes.contains(volume)
            && is_copied(cluster, desired, volume)
    });
    let mut all = project_sets(desired, &near.chain(volumes).cloned().collect(), |policy| {
        policy.standby.values().all(|standby| !standby.alone)
    });
    all.retain(|set| !set.is_disjoint(volumes));
    all
}
