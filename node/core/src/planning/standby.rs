//! Chooses the nodes that keep standby copies of this node's data.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_state::desired::Desired;
use dunlin_state::model::route::ZONE_LABEL;
use dunlin_state::model::{Availability, HeldVolume, NodeId, ServiceKey, Standby, VolumeId};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::sites::is_metered;
use crate::hashing::{mix, node_hash, text_hash};
use crate::placement::{NodeView, matches_constraints};

/// A volume of this node that should have standby copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    pub volume: VolumeId,
    pub standby: Standby,
    /// The nodes for the copies, in order of preference.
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
    let wanted = own.filter(counts).filter_map(|held| {
        let volume = &held.volume;
        let (service, standby) = setting(desired, volume)?;
        let nodes = places(cluster, desired, me, volume, &service);
        let most = usize::try_from(standby.copies).unwrap_or(usize::MAX);
        Some(Copied {
            volume: volume.clone(),
            standby,
            nodes: nodes.into_iter().take(most).collect(),
        })
    });
    wanted.collect()
}

/// A volume's standby setting, and the first service that sets it. Of several settings, the one with the shortest time
/// wins.
fn setting(desired: &Desired, volume: &VolumeId) -> Option<(ServiceKey, Standby)> {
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
fn places(
    cluster: &Cluster,
    desired: &Desired,
    me: NodeId,
    volume: &VolumeId,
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
    let taken: BTreeSet<NodeId> = cluster.atlas().kept_on(volume).collect();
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
                let has_one = report.copies.iter().any(|copy| copy.volume == *volume)
                    || given.any(|held| held.volume == *volume);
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
