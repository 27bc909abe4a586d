//! Faults of data that is older than its standby copy or backup, or of which only a standby copy is left.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Advice, Checkpoint, Level, NodeId, ServiceKey, VolumeId, advice};
use dunlin_state::windows::in_words;

use super::{Fault, SOON_MS, rule};
use crate::cluster::ClusterView;
use crate::cluster::volumes::{continuity, copies};

pub(super) fn faults(view: &ClusterView) -> Vec<Fault> {
    let (cluster, atlas) = (&view.cluster, view.cluster.atlas());
    let copied = cluster.registers().flat_map(|of| &of.report.copies);
    // For each namespace: the volumes, with the node of their data if there is one.
    let mut found: BTreeMap<&str, BTreeMap<&VolumeId, Option<NodeId>>> = BTreeMap::new();
    let reverted = atlas.copies().filter(|(_, held)| held.is_reverted());
    let suspects = copied.map(|copy| &copy.volume);
    let suspects: BTreeSet<_> = suspects
        .chain(reverted.map(|(_, held)| &held.volume))
        .collect();
    for volume in suspects {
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
    let namespace = volume.namespace();
    let named = match volumes.len() {
        1 => volume.to_string(),
        _ => namespace.to_owned(),
    };
    let newer = NewerData::of(view, volume, &named, &users)?;
    let (title, next) = match holder.map(|node| view.name(node)) {
        Some(holder) => (
            format!(
                "{holder} has gone back to older data of {named}, as after a revert to a snapshot"
            ),
            newer.switch.then(format!(
                "`dunlin volume promote {named} --node {holder} --force` keeps the older data"
            )),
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
    fault.finding.reason = newer.place;
    fault.finding.services = users;
    fault.namespace = Some(namespace.to_owned());
    Some(fault.after(SOON_MS).next(next))
}

/// The standby copy or backup with the latest writes.
struct NewerData {
    place: String,
    switch: Advice,
}

impl NewerData {
    fn of(
        view: &ClusterView,
        volume: &VolumeId,
        named: &str,
        users: &[ServiceKey],
    ) -> Option<Self> {
        let all = copies::standbys(&view.cluster, volume).into_iter();
        let copy = all.map(|standby| standby.copy).max_by_key(|copy| copy.at);
        let home = view.cluster.atlas().home(volume);
        let backup = home.and_then(|(node, held)| held.checkpoint_on(node));
        let is_newest = |backup: &&Checkpoint| copy.as_ref().is_none_or(|copy| copy.at < backup.at);
        let Some(Checkpoint { id, at, .. }) = backup.filter(is_newest) else {
            let copy = copy?;
            return Some(Self {
                place: format!(
                    "{} keeps a standby copy of {}",
                    copy.place,
                    in_words(copy.at)
                ),
                switch: advice!("{} switches to the newer copy", PromoteVolume(named)),
            });
        };
        let users: Vec<String> = users.iter().map(ToString::to_string).collect();
        let users = users.join(" ");
        Some(Self {
            place: format!("the backup of {} has later writes", in_words(*at)),
            switch: format!(
                "`dunlin stop {users}`, `dunlin backup restore {named} --at {id}` and `dunlin start {users}` bring those back"
            )
            .into(),
        })
    }
}
