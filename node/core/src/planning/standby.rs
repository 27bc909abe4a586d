//! Chooses the nodes that keep standby copies of this node's data.

use crate::cluster::volumes::Hosts;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_state::desired::Desired;
use dunlin_state::model::route::ZONE_LABEL;
use dunlin_state::model::{Availability, HeldVolume, NodeId, ServiceKey, Standby, VolumeId};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::sites::is_metered;
use crate::cluster::volumes::copied::{asked_setting, copied_sets, is_copied, setting};
use crate::cluster::volumes::{copies, costs, defaults, path_of_volume, sets};
use crate::hashing::{mix, node_hash, text_hash};
use crate::placement::together::nodes_of;
use crate::placement::{NodeView, matches_constraints};
use crate::services::places::check_default_host;

/// Volumes of this node that are copied together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    pub volumes: BTreeSet<VolumeId>,
    /// Its `every_ms` is the interval in force, which long pauses may have stretched.
    pub standby: Standby,
    /// The nodes that can keep the copies, in order of preference.
    pub nodes: Vec<NodeId>,
    /// All volumes that share the pause, also those of other nodes. The first node begins each refresh.
    pub hosts: Hosts,
}

/// The volumes among a node's own that services want copied.
pub(crate) fn wanted<'a>(
    cluster: &Cluster,
    desired: &Desired,
    me: NodeId,
    own: impl Iterator<Item = &'a HeldVolume>,
) -> Vec<Copied> {
    let atlas = cluster.atlas();
    let own = own.filter(|held| {
        held.used
            && held.given.is_none()
            && atlas.home(&held.volume).is_some_and(|(home, _)| home == me)
    });
    let own = BTreeSet::from_iter(
        own.map(|held| held.volume.clone())
            .filter(|volume| is_copied(cluster, desired, volume)),
    );
    let plan = |hosts: Hosts| copied(cluster, desired, me, hosts);
    let mut wanted = Vec::new();
    for set in copied_sets(cluster, desired, &own) {
        let mut hosts = atlas.hosts(&set);
        let here = &set & &own;
        hosts.insert(me, here.clone());
        let is_broken = hosts
            .keys()
            .any(|node| cluster.health(*node) != NodeHealth::Alive);
        // Where no node can keep all of a project, its parts are still worth a copy.
        let choices = [hosts, Hosts::from([(me, here.clone())])];
        let mut parts = match choices
            .into_iter()
            .filter_map(plan)
            .find(|whole| !whole.nodes.is_empty())
        {
            Some(whole) => vec![whole],
            None => sets(desired, &here)
                .into_iter()
                .filter_map(|part| plan(Hosts::from([(me, part)])))
                .collect(),
        };
        // A refresh would overwrite the only copy that fits the data of the lost node.
        let has_all = |node| {
            set.iter()
                .all(|volume| copies::standby_on(cluster, node, volume).is_some())
                && copies::is_one_moment(cluster, node, &set)
        };
        for part in parts.iter_mut().filter(|_| is_broken) {
            part.nodes.retain(|node| !has_all(*node));
        }
        wanted.append(&mut parts);
    }
    wanted
}

/// Plans the copies of one pause. `None` if one of several hosts cannot take part in it.
fn copied(cluster: &Cluster, desired: &Desired, me: NodeId, hosts: Hosts) -> Option<Copied> {
    let is_able = |node: &NodeId| {
        hosts.len() == 1
            || cluster.health(*node) == NodeHealth::Alive
                && cluster
                    .register(*node)
                    .is_some_and(|known| !is_metered(desired, known))
    };
    let leader = *hosts.keys().next().filter(|_| hosts.keys().all(is_able))?;
    let all = BTreeSet::from_iter(hosts.values().flatten().cloned());
    let settings = all
        .iter()
        .filter_map(|volume| setting(cluster, desired, volume));
    let mut settings: Vec<(ServiceKey, Standby)> = settings.collect();
    // A volume without a key goes along with those that have one.
    if settings.iter().any(|(_, standby)| !standby.is_default) {
        settings.retain(|(_, standby)| !standby.is_default);
    }
    let (first, mut standby) = settings
        .iter()
        .min_by_key(|(_, standby)| standby.every_ms)?
        .clone();
    standby.max_age_ms = Some(standby.max_age());
    standby.copies = settings.iter().map(|(_, standby)| standby.copies).max()?;
    let pause = costs::pause_of(cluster, &all);
    standby.every_ms = settings
        .iter()
        .map(|(_, standby)| standby.interval(pause))
        .min()?;
    let mut nodes = places(cluster, desired, leader, &all, &first);
    nodes.retain(is_able);
    for service in BTreeSet::from_iter(
        settings
            .iter()
            .map(|(service, _)| service)
            .filter(|service| **service != first),
    ) {
        let fitting = BTreeSet::from_iter(places(cluster, desired, leader, &all, service));
        nodes.retain(|node| fitting.contains(node));
    }
    Some(Copied {
        volumes: hosts.get(&me)?.clone(),
        standby,
        nodes,
        hosts,
    })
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
    places_with(cluster, desired, (me, None), volumes, service)
}

/// The nodes that can take no copy of these volumes.
fn taken(
    cluster: &Cluster,
    desired: &Desired,
    volumes: &BTreeSet<VolumeId>,
    vacated: Option<NodeId>,
) -> BTreeSet<NodeId> {
    // Skip nodes with other data of the volume, which must not be overwritten.
    let mut taken: BTreeSet<NodeId> = volumes
        .iter()
        .flat_map(|volume| cluster.atlas().kept_on(volume))
        .filter(|node| Some(*node) != vacated)
        .collect();
    // A takeover would replace the files of other services that mount the same path there.
    let paths = Vec::from_iter(
        volumes
            .iter()
            .filter_map(|one| path_of_volume(desired, one)),
    );
    let strangers = desired.services.iter().filter(|(key, other)| {
        let shares = |volume: &VolumeId| volume.is_used_by(key, &other.spec.volumes);
        paths.iter().any(|path| other.spec.mounts_part_of(path)) && !volumes.iter().any(shares)
    });
    taken.extend(strangers.flat_map(|(key, other)| nodes_of(cluster, key, &other.spec)));
    taken
}

/// Like [`places`], as if the node `vacated` had set its older copies aside.
pub(crate) fn places_with(
    cluster: &Cluster,
    desired: &Desired,
    (me, vacated): (NodeId, Option<NodeId>),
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
    let taken = taken(cluster, desired, volumes, vacated);
    let is_default = volumes
        .iter()
        .all(|volume| asked_setting(cluster, desired, volume).is_none());
    let sizes = volumes
        .iter()
        .filter_map(|one| defaults::size(cluster, one));
    let bytes = sizes.fold(0, u64::saturating_add);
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
            let has_disk =
                report.disk_ok && volumes.iter().all(|one| report.disk_fault(one).is_none());
            let takes = has_disk && view.availability == Availability::Active;
            let mut given = report.volumes.iter().filter(|held| held.given.is_some());
            let mut copies = report.copies.iter();
            let has_one = copies.any(|copy| volumes.contains(&copy.volume))
                || given.any(|held| volumes.contains(&held.volume));
            let fits = if is_default {
                let more = if has_one { 0 } else { bytes };
                check_default_host(cluster, desired, service, [me, node], more).is_ok()
            } else {
                matches_constraints(&known.spec, service, &view)
            };
            (takes && fits).then(|| {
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
