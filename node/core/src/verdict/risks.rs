//! Open risks: nothing fails because of them yet, but a later fault would cost data or control.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{BACKUP_TARGETS, ItemKey, Level, NodeId, UnfinishedRecovery, VolumeId};

use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::rollback::{RollbackRecord, RollbackState};
use crate::services::backups::{declared, needed_volumes};

/// Milliseconds until a risk raises an alert. A person who is setting the cluster up needs none.
const PATIENCE_MS: u64 = 3_600_000;

pub(super) fn faults(view: &ClusterView) -> impl Iterator<Item = Fault> {
    recovery(view)
        .into_iter()
        .chain(rollbacks(view))
        .chain(admins(view).into_iter().filter(|_| !view.is_leaf()))
        .chain(data(view))
}

fn risk(rule: &str, subject: &str, title: String, next: String) -> Fault {
    let mut fault = Fault::new(format!("{rule}/{subject}"), Level::Warning, title)
        .after(PATIENCE_MS)
        .next(next);
    fault.is_risk = true;
    fault
}

fn recovery(view: &ClusterView) -> Option<Fault> {
    let key = UnfinishedRecovery::key();
    let record = UnfinishedRecovery::read(&view.desired.items.configs.get(&key)?.stored)?;
    if !record.stopped.is_empty()
        && record.stopped.iter().all(|key| {
            view.desired
                .services
                .get(key)
                .is_none_or(|service| service.running)
        })
    {
        return None;
    }
    let mut fault = risk(
        rule::RECOVERY,
        "cluster",
        "the recovery of this cluster is not finished".to_owned(),
        format!("run `dunlin backup recover` again; `dunlin config rm {key}` accepts what lacks"),
    );
    fault.finding.reason = record.lacking.join("; ");
    Some(fault)
}

fn rollbacks(view: &ClusterView) -> impl Iterator<Item = Fault> {
    RollbackRecord::all(&view.desired).filter_map(|record| {
        let (state, project) = (record.state(&view.desired, &view.cluster), &record.project);
        let title = format!("{project} is stopped, because its rollback was interrupted");
        matches!(state, RollbackState::Repeatable | RollbackState::NotStarted).then(|| Fault {
            namespace: Some(project.namespace.clone()),
            ..risk(
                rule::ROLLBACK,
                &project.to_string(),
                title,
                record.next(state),
            )
            .after(0)
        })
    })
}

fn admins(view: &ClusterView) -> Option<Fault> {
    let mut admins = view
        .desired
        .trust
        .admins()
        .map(|key| NodeId::from_bytes(key.0));
    let only = admins.next().filter(|_| admins.next().is_none())?;
    let (other, _) = view.cluster.peers().find(|(node, known)| {
        *node != only && !view.is_leaf() && known.health != NodeHealth::Left
    })?;
    Some(risk(
        rule::ONE_ADMIN,
        "cluster",
        format!(
            "only {} is an admin: without it, this cluster cannot be administered",
            view.name(only)
        ),
        format!(
            "`dunlin setup` makes three hosts admins, and `dunlin node update {} --role admin` one",
            view.name(other)
        ),
    ))
}

fn names(volumes: &BTreeSet<VolumeId>) -> String {
    let first = Vec::from_iter(volumes.iter().take(3).map(ToString::to_string)).join(", ");
    match volumes.len().saturating_sub(3) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// At most one risk of each kind for a namespace.
fn data(view: &ClusterView) -> Vec<Fault> {
    let (desired, atlas) = (&view.desired, view.cluster.atlas());
    let mut used: BTreeMap<VolumeId, bool> = BTreeMap::new();
    let mut failing_over: BTreeMap<(&str, &str), BTreeSet<NodeId>> = BTreeMap::new();
    for (key, service) in &desired.services {
        let policy = &service.spec.policy;
        for volume in needed_volumes(key, service) {
            if let Some(project) = policy
                .project
                .as_deref()
                .filter(|name| !name.is_empty() && service.replicas == 1 && policy.quorum.is_none())
                && policy.standby.values().any(|standby| {
                    standby.failover == dunlin_state::model::Failover::Auto && !standby.alone
                })
            {
                failing_over
                    .entry((key.namespace(), project))
                    .or_default()
                    .extend(atlas.home(&volume).map(|(home, _)| home));
            }
            let is_scheduled = desired.trust.settings.backups().is_some()
                || declared(key, &service.spec, &volume).is_some();
            *used.entry(volume).or_default() |= is_scheduled;
        }
    }
    let (mut unsaved, mut older) = (
        BTreeMap::<_, BTreeSet<_>>::new(),
        BTreeMap::<_, BTreeSet<_>>::new(),
    );
    for (volume, is_scheduled) in &used {
        let Some((home, held)) = atlas.home(volume).filter(|(_, held)| held.used) else {
            continue;
        };
        let target = held
            .backup
            .as_ref()
            .and_then(|mark| ItemKey::new(BACKUP_TARGETS, &mark.target).ok());
        if !is_scheduled && !target.is_some_and(|key| desired.items.secrets.contains_key(&key)) {
            unsaved
                .entry(volume.namespace())
                .or_default()
                .insert(volume.clone());
        }
        // The atlas remembers the copies of former members, which no command reaches.
        let answers = |node: NodeId| {
            view.cluster.register(node).is_some() && view.cluster.health(node).holds_claims()
        };
        for node in atlas
            .kept_on(volume)
            .filter(|node| *node != home && answers(*node))
        {
            older
                .entry((volume.namespace(), view.name(node)))
                .or_default()
                .insert(volume.clone());
        }
    }
    let of = |namespace: &str, fault| Fault {
        namespace: Some(namespace.to_owned()),
        ..fault
    };
    let unsaved = unsaved.iter().map(|(namespace, volumes)| of(namespace, risk(rule::NO_BACKUP, namespace, format!("there is no backup of {}", names(volumes)), "`dunlin setup` saves all volumes every night; so does `dunlin backup schedule nightly` once there is a target".to_owned())));
    let older = older
        .iter()
        .map(|((namespace, node), volumes)| of(namespace, older_copy(namespace, node, volumes)));
    let split = failing_over
        .iter()
        .filter(|(_, nodes)| nodes.len() > 1)
        .map(|((namespace, project), _)| of(namespace, split(namespace, project)));
    older.chain(unsaved).chain(split).collect()
}

fn older_copy(namespace: &str, node: &str, volumes: &BTreeSet<VolumeId>) -> Fault {
    let all = Vec::from_iter(volumes.iter().take(3).map(ToString::to_string));
    risk(
        rule::OLDER_COPY,
        &format!("{namespace}/{node}"),
        format!(
            "{node} has older copies of {}, which may have writes that the active data lacks",
            names(volumes)
        ),
        format!(
            "save what you need with `dunlin volume export {} --node {node}`, then `dunlin volume rm {} --node {node}`",
            all[0],
            all.join(" ")
        ),
    )
}

fn split(namespace: &str, project: &str) -> Fault {
    risk(
        rule::SPLIT_DATA,
        &format!("{namespace}/{project}"),
        format!(
            "the data of {project} is on several hosts, and an automatic failover would take only a part of it back in time"
        ),
        format!(
            "`dunlin volume move {namespace} --node NODE` unites it; 'standby: {{alone: true}}' marks a volume that need not fit the others"
        ),
    )
}
