//! Chooses the nodes that keep standby copies of this node's data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::route::ZONE_LABEL;
use dunlin_state::model::{Availability, HeldVolume, NodeId, ServiceKey, Standby, VolumeId};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::sites::is_metered;
use crate::cluster::volumes::{copies, sets};
use crate::hashing::{mix, node_hash, text_hash};
use crate::placement::{NodeView, matches_constraints};

/// Volumes of this node that are copied together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    pub volumes: BTreeSet<VolumeId>,
    pub standby: Standby,
    /// The nodes that can keep the copies, in order of preference.
    pub nodes: Vec<NodeId>,
}

/// The volumes among a node's own that services want copied.
pub(crate) fn wanted<'a>(
    cluster: &Cluster,
    desired: &Desired,
    me: NodeId,
    own: impl Iterator<Item = &'a HeldVolume>,
) -> Vec<Copied> {
    let counts = |held: &&HeldVolume| {
        let home = cluster.atlas().home(&held.volume);
        held.used && held.given.is_none() && home.is_some_and(|(home, _)| home == me)
    };
    let settings = own
        .filter(counts)
        .filter_map(|held| Some((held.volume.clone(), setting(desired, &held.volume)?)));
    let settings = settings.filter(|(volume, (_, standby))| {
        standby.copies > 0 && copies::active(cluster, volume).is_some()
    });
    let settings: BTreeMap<_, _> = settings.collect();
    let wanted = sets(desired, &settings.keys().cloned().collect())
        .into_iter()
        .filter_map(|volumes| {
            let said = || volumes.iter().filter_map(|volume| settings.get(volume));
            let (service, mut standby) =
                said().min_by_key(|(_, standby)| standby.every_ms)?.clone();
            standby.copies = said().map(|(_, standby)| standby.copies).max()?;
            let nodes = places(cluster, desired, me, &volumes, &service);
            Some(Copied {
                volumes,
                standby,
                nodes,
            })
        });
    wanted.collect()
}

/// A volume's standby setting, and the first service that sets it. Of several settings, the one with the shortest time
/// wins.
pub(crate) fn setting(desired: &Desired, volume: &VolumeId) -> Option<(ServiceKey, Standby)> {
    let services = desired.services.iter();
    let said = services.filter_map(|(key, service)| {
        let mut standbys = service.spec.policy.standby.iter();
        let of_volume = |source: &str| {
            ServiceKey::place_of(key.namespace(), source) == (volume.namespace(), volume.name())
        };
        let (_, standby) = standbys.find(|(source, _)| of_volume(source))?;
        let is_used = volume.is_used_by(key, &service.spec.volumes);
        is_used.then(|| (key.clone(), *standby))
    });
    said.min_by_key(|(key, standby)| (standby.every_ms, key.clone()))
}

/// The nodes that can keep a copy, best first: nodes that already have one, then nodes in another zone unless the link
/// is metered, then by a hash.
pub(crate) fn places(
    cluster: &Cluster,
    desired: &Desired,
    me: NodeId,
    volumes: &BTreeSet<VolumeId>,
    service: &ServiceKey,
) -> Vec<NodeId> {
    let Some(known) = desired.services.get(service) else {
        return Vec::new();
    };
    let zone = |node: NodeId| {
        let report = &cluster.register(node)?.report;
        desired.labels_of(node, &report.labels).remove(ZONE_LABEL)
    };
    let own_zone = zone(me);
    let metered = |node| {
        cluster
            .register(node)
            .is_some_and(|of| is_metered(desired, of))
    };
    // Skip nodes with other data of the volume, which must not be overwritten.
    let taken: BTreeSet<NodeId> = volumes
        .iter()
        .flat_map(|volume| cluster.atlas().kept_on(volume))
        .collect();
    // Hash the service, so that all its volumes are copied to the same node and it can fail over there.
    let hash = text_hash(&service.to_string());
    let mut places: Vec<_> = cluster
        .nodes()
        .filter(|(node, known)| {
            *node != me && known.health == NodeHealth::Alive && !taken.contains(node)
        })
        .filter_map(|(node, there)| {
            let report = &there.register.as_ref()?.report;
            let view = NodeView::conditions(node, report, there.health, desired);
            let takes = report.disk_ok && view.availability == Availability::Active;
            (takes && matches_constraints(&known.spec, service, &view)).then(|| {
                let mut given = report.volumes.iter().filter(|held| held.given.is_some());
                let has_one = report
                    .copies
                    .iter()
                    .any(|copy| volumes.contains(&copy.volume))
                    || given.any(|held| volumes.contains(&held.volume));
                let is_apart = zone(node) != own_zone;
                (
                    Reverse(has_one),
                    is_apart && (metered(me) || metered(node)),
                    Reverse(is_apart),
                    mix(hash, node_hash(node)),
                    node,
                )
            })
        })
        .collect();
    places.sort_unstable();
    places.into_iter().map(|(.., node)| node).collect()
}
