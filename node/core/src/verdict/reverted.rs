//! Faults of data that is older than its standby copy, or of which only such a copy is left.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Level, NodeId, ServiceKey, VolumeId, advice};
use dunlin_state::windows::in_words;

use super::{Fault, SOON_MS, rule};
use crate::cluster::ClusterView;
use crate::cluster::volumes::{continuity, copies};

pub(super) fn faults(view: &ClusterView) -> Vec<Fault> {
    let (cluster, atlas) = (&view.cluster, view.cluster.atlas());
    let copied = cluster.registers().flat_map(|of| &of.report.copies);
    // For each namespace: the volumes, with the node of their data if there is one.
    let mut found: BTreeMap<&str, BTreeMap<&VolumeId, Option<NodeId>>> = BTreeMap::new();
    for volume in BTreeSet::from_iter(copied.map(|copy| &copy.volume)) {
        let holder = match atlas.home(volume) {
            Some((node, held)) if held.is_reverted() => Some(node),
            _ if continuity::orphan(cluster, volume).is_some() => None,
            _ => continue,
        };
        let volumes = found.entry(volume.namespace()).or_default();
        volumes.insert(volume, holder);
    }
    let each = found.values();
    each.filter_map(|volumes| fault(view, volumes)).collect()
}

fn fault(view: &ClusterView, volumes: &BTreeMap<&VolumeId, Option<NodeId>>) -> Option<Fault> {
    let users = view.desired.services.iter().filter(|(key, service)| {
        let uses = |volume: &&VolumeId| volume.is_used_by(key, &service.spec.volumes);
        service.jobs.run.is_none() && volumes.keys().any(uses)
    });
    let users: Vec<ServiceKey> = users.map(|(key, _)| key.clone()).collect();
    users.first()?;
    let (volume, holder) = volumes.first_key_value()?;
    let all = copies::standbys(&view.cluster, volume).into_iter();
    let newest = all.map(|standby| standby.copy).max_by_key(|copy| copy.at)?;
    let namespace = volume.namespace();
    let named = match volumes.len() {
        1 => volume.to_string(),
        _ => namespace.to_owned(),
    };
    let (title, next) = match holder.map(|node| view.name(node)) {
        Some(holder) => (
            format!(
                "{holder} has gone back to older data of {named}, as after a revert to a snapshot"
            ),
            advice!(
                "{} switches to the newer copy; \
                 `dunlin volume promote {named} --node {holder} --force` keeps the older data",
                PromoteVolume(named)
            ),
        ),
        None => (
            format!("no node has the data of {named} any more"),
            advice!(
                "{} switches to the copy; `dunlin volume create --force {volume}` begins empty",
                PromoteVolume(named)
            ),
        ),
    };
    let name = format!("{}/{namespace}", rule::DATA_REVERTED);
    let mut fault = Fault::new(name, Level::Degraded, title);
    fault.finding.reason = format!(
        "{} keeps a standby copy of {}",
        newest.place,
        in_words(newest.at)
    );
    fault.finding.services = users;
    fault.namespace = Some(namespace.to_owned());
    Some(fault.after(SOON_MS).next(next))
}
