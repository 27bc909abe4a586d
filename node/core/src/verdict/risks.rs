//! Open risks: nothing fails because of them yet, but a later fault would cost data or control.

use std::collections::BTreeSet;

use dunlin_state::model::{Level, NodeId, UnfinishedRecovery};

use super::{Fault, data, failover, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::rollback::{RollbackRecord, RollbackState};
use crate::cluster::volumes::awaited::AwaitedVolumes;

/// Milliseconds until a risk raises an alert. A person who is setting the cluster up needs none.
const PATIENCE_MS: u64 = 3_600_000;

pub(super) fn faults(view: &ClusterView, wall: u64) -> impl Iterator<Item = Fault> {
    recovery(view)
        .into_iter()
        .chain(awaited(view))
        .chain(rollbacks(view))
        .chain(super::operations::risks(view))
        .chain(admins(view).into_iter().filter(|_| !view.is_leaf()))
        .chain(data::risks(view, wall))
        .chain(super::exposure::no_receiver(view))
        .chain(data::failovers(view, wall))
        .chain(failover::risks(view))
        .chain(super::misplaced::risks(view))
        .chain(super::unfiltered::risks(view))
}

pub(super) fn risk(rule: &str, subject: &str, title: String, next: String) -> Fault {
    let mut fault = Fault::new(format!("{rule}/{subject}"), Level::Warning, title)
        .after(PATIENCE_MS)
        .next(next);
    fault.is_risk = true;
    fault
}

/// A risk of one namespace.
pub(super) fn risk_in(
    namespace: &str,
    (rule, subject): (&str, &str),
    title: String,
    next: String,
) -> Fault {
    Fault {
        namespace: Some(namespace.to_owned()),
        ..risk(rule, subject, title, next)
    }
}

/// The first few names.
pub(crate) fn some(names: impl IntoIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 4;
    let names = BTreeSet::from_iter(names.into_iter().map(|name| name.to_string()));
    let first = Vec::from_iter(names.iter().take(SHOWN).cloned()).join(", ");
    match names.len().saturating_sub(SHOWN) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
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

fn awaited(view: &ClusterView) -> Option<Fault> {
    let open =
        AwaitedVolumes::all(&view.desired, &view.cluster).filter(|(_, open)| !open.is_empty());
    let (keys, volumes): (Vec<_>, Vec<_>) = open.unzip();
    let (first, volumes) = (keys.first()?, some(volumes.iter().flatten()));
    Some(risk(
        rule::RECOVERY,
        "volumes",
        format!("these volumes wait for their restore: {volumes}"),
        format!(
            "run `dunlin backup restore {}` once a host for it has joined; `dunlin config rm {first}` lets its volumes begin empty",
            first.namespace()
        ),
    ))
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
    let next = if view.cluster.health(only).holds_claims() {
        format!(
            "run `dunlin node update {} --role admin`, or let `dunlin setup` make three hosts admins",
            view.name(other)
        )
    } else {
        format!(
            "start {} again, or make another host an admin's with the root key: `dunlin root import FILE`",
            view.name(only)
        )
    };
    Some(risk(
        rule::ONE_ADMIN,
        "cluster",
        format!(
            "only {} is an admin: without it, this cluster cannot be administered",
            view.name(only)
        ),
        next,
    ))
}
