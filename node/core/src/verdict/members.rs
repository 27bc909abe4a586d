//! Open risks of members and services that can reach more than their work needs.

use dunlin_state::desired::is_own_namespace;
use dunlin_state::model::{NodeId, NodeReport};
use dunlin_trust::Role;

use super::risks::{risk, some};
use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::secrets::had::has_backup_key;
use crate::services::backups::{UNCONFIRMED_LABEL, targets};

pub(super) fn risks(view: &ClusterView) -> Vec<Fault> {
    // A leaf knows too little of the others.
    if view.is_leaf() {
        return Vec::new();
    }
    let others = view
        .roster
        .members()
        .map(|(node, entry)| (node, &entry.host));
    let members = Vec::from_iter(others.chain([(view.me(), &view.host)]));
    let renamed = members.iter().filter_map(|member| renamed(view, *member));
    let of_all = [
        loose(view, &members),
        leaf_keys(view, &members),
        old_recovery_file(view),
        misplaced(view),
    ];
    of_all.into_iter().flatten().chain(renamed).collect()
}

fn loose(view: &ClusterView, members: &[(NodeId, &NodeReport)]) -> Option<Fault> {
    let trust = &view.desired.trust;
    let is_loose = !trust.settings.is_tight() && trust.admins().next().is_some();
    (is_loose
        && members
            .iter()
            .any(|(node, _)| *trust.role_of(*node) == Role::Node))
    .then(|| {
        risk(
            rule::LOOSE,
            "cluster",
            "a thief with one host can add more hosts, and read all variables and backups"
                .to_owned(),
            "`dunlin tighten` shows what it limits and costs, and asks first".to_owned(),
        )
    })
}

fn leaf_keys(view: &ClusterView, members: &[(NodeId, &NodeReport)]) -> Option<Fault> {
    let (target, _) = targets(&view.desired).next()?;
    let leaves = members
        .iter()
        .filter(|(_, host)| host.is_leaf() && has_backup_key(&view.desired, host));
    let names = some(leaves.map(|(_, host)| &host.name));
    (!names.is_empty()).then(|| {
        risk(
            rule::LEAF_KEY,
            "cluster",
            format!("these leaves have the key of all backups: {names}"),
            format!("upgrade them, then move each target to a new repository: `dunlin backup target rekey {} --to ADDRESS`", target.name()),
        )
    })
}

/// The recovery file is for the target of the cluster's schedule.
fn old_recovery_file(view: &ClusterView) -> Option<Fault> {
    let name = view.desired.trust.settings.backups()?.0.to.as_ref()?;
    let (_, target) = targets(&view.desired).find(|(key, _)| key.name() == name)?;
    target.labels.contains_key(UNCONFIRMED_LABEL).then(|| {
        risk(
            rule::OLD_RECOVERY_FILE,
            name,
            format!("{name} has a new repository, and no recovery file opens it"),
            "with its passphrase in DUNLIN_PASSPHRASE, run `dunlin setup --recovery-file FILE`; repeating the `rekey` shows that passphrase".to_owned(),
        )
    })
}

fn renamed(view: &ClusterView, (node, host): (NodeId, &NodeReport)) -> Option<Fault> {
    let (bound, id) = (view.desired.name_of(node, host), node.short());
    (bound != host.name).then(|| {
        risk(
            rule::RENAMED,
            bound,
            format!("{bound} now calls itself {}; it keeps the instances, secrets and backups of {bound}", host.name),
            format!("start it with `--name {bound}`, or run `dunlin node update {id} --accept-name`"),
        )
    })
}

/// A deploy refuses such a service, but a stored one runs on.
fn misplaced(view: &ClusterView) -> Option<Fault> {
    let key = view
        .desired
        .services
        .keys()
        .find(|key| is_own_namespace(key.namespace()))?;
    Some(risk(
        rule::OWN_NAMESPACE,
        &key.to_string(),
        format!("{key} runs in a namespace of Dunlin itself, and can read the secrets there"),
        format!("`dunlin rm {key}`, and deploy it elsewhere"),
    ))
}
