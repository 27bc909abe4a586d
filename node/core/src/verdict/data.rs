//! Open risks of data that no backup has, or that replicas have left behind. A namespace has at most one of each kind
//! for a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use dunlin_state::model::{
    Cause, CopyKind, NodeId, VolumeId, VolumeKind, VolumeMount, is_system_path,
};

use super::risks::risk_in;
use super::{Fault, LATER_MS, exposure, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::{age, copies, names};
use crate::services::backups::by_default;
use crate::services::places::{Place, Protection, Stock, inventory};

/// Milliseconds for which a failover is reported.
const FAILOVER_MS: u64 = 3_600_000;

/// Places that the cluster's schedule would not save either, with the steps that protect them.
#[derive(Default)]
struct Unsaved {
    places: BTreeSet<String>,
    fixes: BTreeSet<&'static str>,
}

pub(super) fn risks(view: &ClusterView, wall: u64) -> Vec<Fault> {
    let atlas = view.cluster.atlas();
    let has_data = |volume: &VolumeId| atlas.home(volume).is_some_and(|(_, held)| held.used);
    // Whether each volume is open. Of the services that share one, any may have its schedule.
    let mut named: BTreeMap<VolumeId, bool> = BTreeMap::new();
    let mut unique = BTreeMap::new();
    let mut anonymous = BTreeSet::new();
    let mut unsaved: BTreeMap<&str, Unsaved> = BTreeMap::new();
    let services = view.desired.services.iter();
    for (key, service) in services.filter(|(_, one)| view.is_concerned(one)) {
        // An empty volume may have taken the place of one that was written to at the last moment.
        anonymous.extend(atlas.unnamed_of_service(key).filter(|volume| {
            let mut copies = atlas.said_of(volume);
            copies.any(|held| held.is_written) && service.spec.keeps_anonymous(volume)
        }));
        for stock in inventory(&view.cluster, &view.desired, (key, service)) {
            let Stock {
                place, protection, ..
            } = stock;
            if let Place::Named(volume) | Place::Anonymous(volume) = &place
                && stock.is_unique
            {
                unique.insert(volume.clone(), key);
            }
            let shown = |mount: &VolumeMount| {
                format!("{} ({} in {})", mount.source, mount.target, key.name())
            };
            let (shown, fix) = match place {
                Place::Named(volume) => {
                    *named.entry(volume).or_insert(true) &= protection == Protection::Open;
                    continue;
                }
                Place::Cache | Place::Anonymous(_) => continue,
                _ if protection != Protection::Open => continue,
                Place::PerNode(volume) if !has_data(&volume) => continue,
                Place::PerNode(volume) => (
                    volume.to_string(),
                    "give the volume of a global service a 'backup' key",
                ),
                Place::Host(mount) if is_system_path(mount.source.as_ref()) => (
                    shown(mount),
                    "mount a named volume in place of a folder of the system",
                ),
                Place::Host(mount) => (
                    shown(mount),
                    "'x-dunlin: {protect: [PATH]}' in its service adds a folder or file to the backups",
                ),
                Place::Driver(mount) | Place::Shared(mount) => {
                    (shown(mount), "save shared storage with its own tools")
                }
            };
            let known = unsaved.entry(key.namespace()).or_default();
            known.places.insert(shown);
            known.fixes.insert(fix);
        }
    }
    named.retain(|volume, _| has_data(volume));
    unique.retain(|volume, _| exposure::has_one_copy(view, volume, wall));
    let open = named.iter().filter(|(volume, is_open)| {
        !unique.contains_key(volume) && (**is_open || exposure::is_backup_late(view, volume, wall))
    });
    let mut all = no_backup(view, open.map(|(volume, _)| volume));
    all.extend(exposure::one_copy(view, &unique));
    all.extend(
        unsaved
            .into_iter()
            .map(|(namespace, found)| found.risk(namespace)),
    );
    all.extend(left_behind(view, named.keys().chain(anonymous)));
    all
}

pub(super) fn shown(view: &ClusterView, volumes: &BTreeSet<&VolumeId>) -> BTreeSet<String> {
    volumes
        .iter()
        .map(|volume| names::shown(&view.desired, view.cluster.atlas(), volume))
        .collect()
}

pub(super) fn listed(all: &BTreeSet<impl Display>) -> String {
    let first = Vec::from_iter(all.iter().take(3).map(ToString::to_string)).join(", ");
    match all.len().saturating_sub(3) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

fn no_backup<'a>(view: &ClusterView, volumes: impl Iterator<Item = &'a VolumeId>) -> Vec<Fault> {
    let mut grouped: BTreeMap<&str, BTreeSet<&VolumeId>> = BTreeMap::new();
    for volume in volumes {
        grouped
            .entry(volume.namespace())
            .or_default()
            .insert(volume);
    }
    let next = "`dunlin setup` saves all volumes every night; so does `dunlin backup schedule nightly` once there is a target";
    let each = grouped.iter().map(|(namespace, volumes)| {
        let is_late = volumes
            .iter()
            .all(|volume| by_default(&view.cluster, &view.desired, volume).is_some());
        let names = listed(&shown(view, volumes));
        let (title, next) = if is_late {
            let title = format!("the last nightly backup of {names} is missing");
            (title, "`dunlin events` says why")
        } else {
            (format!("there is no backup of {names}"), next)
        };
        risk_in(
            namespace,
            (rule::NO_BACKUP, namespace),
            title,
            next.to_owned(),
        )
    });
    each.collect()
}

impl Unsaved {
    fn risk(self, namespace: &str) -> Fault {
        let title = format!(
            "nightly backups of {namespace} leave out {}",
            listed(&self.places)
        );
        let next = format!(
            "{}. If the data needs no backup, give its service 'x-dunlin: {{disposable: [PATH]}}' with the path in the container",
            Vec::from_iter(self.fixes).join("; ")
        );
        risk_in(namespace, (rule::UNSAVED, namespace), title, next)
    }
}

/// The risks of nodes that have other data of these volumes than the active copy.
fn left_behind<'a>(view: &ClusterView, volumes: impl Iterator<Item = &'a VolumeId>) -> Vec<Fault> {
    let atlas = view.cluster.atlas();
    let mut grouped: BTreeMap<(&str, NodeId, bool), BTreeSet<&VolumeId>> = BTreeMap::new();
    for volume in volumes {
        let Some((home, held)) = atlas.home(volume) else {
            continue;
        };
        let began_empty = volume.kind() == VolumeKind::Anonymous
            && (held.lineage.as_ref()).is_none_or(|line| line.cause == Cause::Create);
        // The atlas remembers the copies of former members, which no command reaches.
        let counts = |node: &NodeId| {
            let health = view.cluster.health(*node);
            view.cluster.register(*node).is_some()
                && (health.holds_claims() || began_empty && health == NodeHealth::Gone)
        };
        let aside = copies::aside(&view.cluster, volume);
        for node in atlas
            .kept_on(volume)
            .filter(|node| *node != home)
            .chain(aside.iter().map(|known| known.node))
            .filter(counts)
        {
            grouped
                .entry((volume.namespace(), node, began_empty))
                .or_default()
                .insert(volume);
        }
    }
    let each = grouped.iter().filter_map(|((namespace, node, began_empty), volumes)| {
        // Both commands name the same volume, so that none is removed unseen. The risk then names the next one.
        let all = listed(&shown(view, volumes));
        let named = volumes.iter().map(|volume| (names::shown(&view.desired, atlas, volume), volume));
        let (first, volume) = named.min()?;
        let aside = copies::aside(&view.cluster, volume).into_iter().find(|known| known.node == *node);
        let is_broken = view.cluster.disk_fault(*node, volume).is_some_and(|disk| disk.is_broken());
        let node = view.name(*node);
        let remove = format!("`dunlin volume rm {first} --older --node {node}`");
        let (rule, title, next) = match began_empty {
            true => (
                rule::STARTED_EMPTY,
                format!("{all} began empty on another host, and the earlier data is on {node}"),
                format!(
                    "to go back to that data, stop the service and run `dunlin volume promote {first} --node {node} --force`; {remove} discards it"
                ),
            ),
            false => (
                rule::OLDER_COPY,
                format!("{node} has older copies of {all}, which may have writes that the active data lacks"),
                match aside.map(|known| known.copy.id) {
                    None if is_broken => format!("save what you need with `dunlin volume export {first} --node {node} -o FILE`, before you restart {node} or repair its disk"),
                    None => format!("save what you need with `dunlin volume export {first} --node {node} -o FILE`, then {remove}; or go back to that data with `dunlin volume promote {namespace} --node {node} --force`"),
                    Some(id) => format!("`dunlin volume ls` lists them. Save what you need with `dunlin volume export {first} --at {id} -o FILE`, then {remove}; or stop the services and go back to that data with `dunlin rollback {first} --at {id}`"),
                },
            ),
        };
        // Only a person can tell whether the lost writes matter, and soon they can no longer be merged.
        Some(risk_in(namespace, (rule, &format!("{namespace}/{node}")), title, next).after(LATER_MS))
    });
    each.collect()
}

/// Says what a recent failover or promotion has cost, unless a person has removed the older copies since.
pub(super) fn failovers(view: &ClusterView, wall: u64) -> Vec<Fault> {
    let atlas = view.cluster.atlas();
    let recent = atlas.copies().filter_map(|(node, held)| {
        let (volume, line) = (&held.volume, held.lineage.as_ref()?);
        let fork = line.ancestors.first()?;
        let copied = fork.at?;
        let is_kept = || {
            let mut all = copies::held(&view.cluster, volume, wall);
            all.extend(copies::aside(&view.cluster, volume));
            let mut older = all
                .iter()
                .filter(|known| known.copy.kind == CopyKind::Superseded);
            older.any(|known| known.copy.lineage.line == fork.line)
        };
        let is_removed = || {
            let mut removed = atlas.removed();
            removed.any(|(_, kept)| kept.volume == *volume && kept.lineage.line == fork.line)
        };
        let counts = matches!(line.cause, Cause::Failover | Cause::Promote)
            && wall < line.since.saturating_add(FAILOVER_MS)
            && atlas.home(volume)?.0 == node
            && (is_kept() || !is_removed());
        counts.then(|| (volume, node, line.since.saturating_sub(copied), is_kept()))
    });
    let mut grouped: BTreeMap<&str, (BTreeSet<_>, BTreeSet<_>, u64, bool)> = BTreeMap::new();
    for (volume, node, lost, is_kept) in recent {
        let (volumes, nodes, most, has_older) = grouped.entry(volume.namespace()).or_default();
        *has_older |= is_kept;
        volumes.insert(volume);
        nodes.insert(view.name(node));
        *most = lost.max(*most);
    }
    let each = grouped.into_iter().map(|(namespace, (volumes, nodes, lost, has_older))| {
        let title = format!(
            "{namespace} has failed over to {}: {} may lack the last writes, at most those of {}",
            listed(&nodes),
            listed(&shown(view, &volumes)),
            age(lost.saturating_add(999))
        );
        let next = match has_older {
            true => format!("the former host keeps its data as older copies. Once it answers, save what you need with `dunlin volume export`; `dunlin volume rm {namespace} --older` then removes them"),
            false => "check the application, since no copy has those writes; this risk ends an hour after the failover".to_owned(),
        };
        risk_in(namespace, (rule::FAILED_OVER, namespace), title, next).after(0)
    });
    each.collect()
}
