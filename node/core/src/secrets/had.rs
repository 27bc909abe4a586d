//! Lists the secrets that a node may have, for the record of its removal.
//!
//! A node forgets a key when it no longer needs it, but a lost node has not heard of later changes. So this goes by the
//! last that the node has reported, and includes a secret when in doubt.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Item, Leftovers, Service, VariableKeys};
use dunlin_state::model::{
    AcmeSetting, BACKUP_TARGETS, GitRecord, ItemKey, ItemKind, LogTarget, NodeId, NodeReport,
    PanelSite, ProjectFiles, ServiceKey, UnfinishedRecovery,
};
use dunlin_trust::PublicKey;

use super::entitled::{certificates, leads_outside};
use super::identities::request_of;
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::placement::{NodeView, matches_constraints};
use crate::services::backups::repository_since;

/// A ticket that ends within these seconds does so before a risk would raise its alert.
const SHORT_TICKET_S: u64 = 3_600;

/// Whether a leaf can open backup targets by itself.
pub(crate) fn has_backup_key(desired: &Desired, host: &NodeReport) -> bool {
    host.has_backup_key || super::migration::got_backup_key(desired, host)
}

pub(crate) fn by(node: NodeId, view: &ClusterView, now: u64) -> Leftovers {
    let (desired, unknown) = (&*view.desired, NodeReport::default());
    let host = match view.cluster.register(node) {
        Some(register) => &register.report,
        None => view
            .roster
            .entries()
            .get(&node)
            .map_or(&unknown, |entry| &entry.host),
    };
    let run = services_of(node, host, view);
    let used = run.iter().flat_map(|(key, service)| {
        let previous = service
            .rollout
            .previous
            .iter()
            .map(|previous| &previous.spec);
        previous
            .chain([&service.spec])
            .flat_map(|spec| desired.items_for(key, spec))
    });
    let mut used = BTreeSet::from_iter(
        used.filter_map(|(kind, key)| (kind == ItemKind::Secret).then_some(key)),
    );
    let served = certificates(desired).into_iter();
    used.extend(
        served.filter(|key| !host.is_leaf() && desired.trust.may_serve(node, key.namespace())),
    );
    let had = desired.items.secrets.iter().filter(|(key, item)| {
        is_worth_naming(key, item)
            && (used.contains(key)
                || item.boxes.contains_key(&node)
                || by_role(node, (key, item), desired)
                || as_member((node, host), (key, item), desired)
                || LogTarget::is(key, &item.labels)
                    && run
                        .iter()
                        .any(|(service, _)| LogTarget::takes(key, service.namespace())))
    });
    let lifetimes = run.iter().filter_map(|(key, service)| {
        Some(request_of(service)?.lifetime_ms(host.is_leaf() || key.is_instance()))
    });
    let has_used = |ticket| {
        desired
            .trust
            .uses
            .get(ticket)
            .is_some_and(|keys| keys.contains(&PublicKey(*node.as_bytes())))
    };
    let tickets = desired
        .trust
        .open_invites(now / 1_000 + SHORT_TICKET_S)
        .map(|(id, _)| id);
    Leftovers {
        tickets: tickets
            .filter(|id| has_used(id))
            .map(PublicKey::short)
            .collect(),
        name: match desired.name_of(node, host) {
            "" => node.short(),
            name => name.to_owned(),
        },
        at: now,
        secrets: had.map(|(key, item)| Leftovers::mark(key, item)).collect(),
        identities_until: lifetimes
            .max()
            .map_or(0, |lifetime| now.saturating_add(lifetime)),
        ..Leftovers::default()
    }
}

/// The services that the node has run. If its last report is gone, all that it could run.
fn services_of<'a>(
    node: NodeId,
    host: &NodeReport,
    view: &'a ClusterView,
) -> Vec<(&'a ServiceKey, &'a Service)> {
    let desired = &view.desired;
    let is_reported = view.cluster.register(node).is_some()
        || view
            .roster
            .entries()
            .get(&node)
            .is_some_and(|entry| entry.left);
    let conditions = NodeView::conditions(node, host, NodeHealth::Alive, desired);
    let claimed = BTreeSet::from_iter(host.claims.iter().map(|claim| &claim.slot.service));
    let run = desired
        .services
        .iter()
        .filter(|(key, service)| match is_reported {
            true => claimed.contains(key),
            false => {
                !service.is_template()
                    && (!host.is_leaf() || service.spec.suits_leaves())
                    && desired.trust.may_run(node, key.namespace())
                    && matches_constraints(&service.spec, key, &conditions)
            }
        });
    run.chain(desired.instances_on(node)).collect()
}

/// The others are replaced without a user, are covered by another secret, or open nothing by themselves.
pub fn is_worth_naming(key: &ItemKey, item: &Item) -> bool {
    // Only members reach a repository on a node.
    let is_on_node = key.namespace() == BACKUP_TARGETS
        && item
            .labels
            .get("address")
            .is_some_and(|address| address.starts_with("node:"));
    !is_on_node
        && !VariableKeys::is_key(key)
        && ProjectFiles::project(key).is_none()
        && GitRecord::of(key) != Some(GitRecord::State)
        && key.namespace() != UnfinishedRecovery::key().namespace()
}

fn by_role(node: NodeId, (key, item): (&ItemKey, &Item), desired: &Desired) -> bool {
    let lowered = desired.trust.orders.lowered(&PublicKey(*node.as_bytes()));
    desired.trust.role_of(node).may_write_in(key.namespace())
        || lowered.is_some_and(|until| since(key, item) / 1_000 <= until)
}

fn as_member(
    (node, host): (NodeId, &NodeReport),
    (key, item): (&ItemKey, &Item),
    desired: &Desired,
) -> bool {
    if host.is_leaf() {
        return key.namespace() == BACKUP_TARGETS && has_backup_key(desired, host);
    }
    let joined = desired
        .trust
        .joined_at
        .get(&PublicKey(*node.as_bytes()))
        .copied();
    let was_loose = desired
        .trust
        .settings
        .tight_since()
        .is_none_or(|tight| joined.unwrap_or(0).max(since(key, item)) < tight);
    leads_outside(key, desired)
        || was_loose
            && [BACKUP_TARGETS, PanelSite::NAMESPACE, AcmeSetting::NAMESPACE]
                .contains(&key.namespace())
}

/// Since when the secret has had its [mark](Leftovers::mark).
fn since(key: &ItemKey, item: &Item) -> u64 {
    match key.namespace() == BACKUP_TARGETS {
        true => repository_since(item),
        false => item.updated,
    }
}
