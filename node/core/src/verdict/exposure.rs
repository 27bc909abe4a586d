//! Open risks that no default can end: data without a second copy, and alerts that reach nobody.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, Receiver, ServiceKey, VolumeId, template_namespace};

use super::data::{listed, shown};
use super::risks::{risk, risk_in};
use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::defaults::{self, Unfit};
use crate::cluster::volumes::{copied, copies, costs};
use crate::services::backups::{asked_policy, by_default, is_left_behind, targets};
use crate::services::places::check_default_host;

/// Milliseconds after which a default copy counts as abandoned, beyond two of its intervals.
const STALE_COPY_MS: u64 = 3_600_000;
/// A day, and the time that a large backup may take.
const STALE_BACKUP_MS: u64 = 27 * 3_600_000;
/// The hosts whose reasons are given.
const MAX_HOSTS: usize = 3;

const TARGET: &str = "`dunlin setup --backups ADDRESS` saves the data outside the cluster";

/// Whether the loss of a live node would take all of a volume with it.
pub(super) fn has_one_copy(view: &ClusterView, volume: &VolumeId, wall: u64) -> bool {
    let cluster = &view.cluster;
    let Some((home, held)) = cluster.atlas().home(volume) else {
        return false;
    };
    let is_fresh = |at: u64| {
        let setting = copied::setting(cluster, &view.desired, volume);
        let pause = costs::pause_of(cluster, [volume]);
        // The lapse of a copy that a key asks for is an incident.
        setting.is_some_and(|(_, standby)| {
            !standby.is_default || wall < at + STALE_COPY_MS + 2 * standby.interval(pause)
        })
    };
    let has_standby = copies::standbys(cluster, volume)
        .iter()
        .any(|other| other.node != home && other.is_reachable && is_fresh(other.copy.at));
    let has_backup = held.backup.as_ref().is_some_and(|backup| {
        // A leaf does not watch the nodes outside its site.
        let is_elsewhere = |node| node != home && (view.is_leaf() || view.is_alive(node));
        backup.node.is_none_or(is_elsewhere)
            && targets(&view.desired).any(|(key, _)| key.name() == backup.target)
            && !is_left_behind(&view.desired, backup)
    });
    held.used && view.is_alive(home) && !has_standby && !has_backup
}

/// Whether a default backup has failed. The lapse of a schedule that a user has set is an incident.
pub(super) fn is_backup_late(view: &ClusterView, volume: &VolumeId, wall: u64) -> bool {
    let home = view.cluster.atlas().home(volume);
    let is_old = home.is_some_and(|(_, held)| {
        let last = held.backup.as_ref().map_or(held.since, |backup| backup.at);
        last.saturating_add(STALE_BACKUP_MS) < wall
    });
    is_old
        && asked_policy(&view.cluster, &view.desired, volume).is_none()
        && by_default(&view.cluster, &view.desired, volume).is_some()
}

/// One risk for each project; the sites of a fleet share one. Each volume comes with a service that writes to it.
pub(super) fn one_copy(
    view: &ClusterView,
    volumes: &BTreeMap<VolumeId, &ServiceKey>,
) -> Vec<Fault> {
    let mut grouped: BTreeMap<&str, BTreeSet<&VolumeId>> = BTreeMap::new();
    for volume in volumes.keys() {
        let namespace = template_namespace(volume.namespace());
        grouped.entry(namespace).or_default().insert(volume);
    }
    let each = grouped.into_iter().filter_map(|(namespace, own)| {
        let first = *own.first()?;
        let Reason { why, next } = reason(view, first, volumes[first]);
        let title = format!("there is no second copy of {}", listed(&shown(view, &own)));
        let mut fault = risk_in(namespace, (rule::ONE_COPY, namespace), title, next);
        fault.finding.reason = why;
        Some(fault)
    });
    each.collect()
}

struct Reason {
    why: String,
    next: String,
}

impl Reason {
    fn new(why: &str, next: &str) -> Self {
        Self {
            why: why.to_owned(),
            next: next.to_owned(),
        }
    }
}

fn reason(view: &ClusterView, volume: &VolumeId, key: &ServiceKey) -> Reason {
    let cluster = &view.cluster;
    let desired = &view.desired;
    let home = cluster
        .atlas()
        .home(volume)
        .map_or(view.me(), |(home, _)| home);
    let others = cluster
        .peers()
        .filter(|(node, known)| *node != home && known.health != NodeHealth::Left);
    let others: Vec<NodeId> = others.map(|(node, _)| node).collect();
    let protects = desired
        .services
        .get(key)
        .and_then(|one| one.spec.policy.protects);
    let has_schedule = asked_policy(cluster, desired, volume).is_some()
        || by_default(cluster, desired, volume).is_some();
    let save_now = format!(
        "`dunlin backup run {}` saves it now",
        key.template().namespace()
    );
    let user = defaults::user(cluster, desired, volume);
    let held = cluster.atlas().held_by(volume, home);
    let backup = held.and_then(|held| held.backup.as_ref());
    let is_saved_at_home = backup.is_some_and(|backup| backup.node == Some(home));
    if has_schedule && !is_saved_at_home && (others.is_empty() || user.is_none()) {
        Reason::new("no backup of it is on another host yet", &save_now)
    } else if others.is_empty() {
        Reason::new(
            "the cluster has one host",
            &format!("`dunlin add HOST` adds one for the copies, or {TARGET}"),
        )
    } else if copied::asked_setting(cluster, desired, volume).is_some() {
        Reason::new(
            "",
            &format!("`dunlin volume inspect {volume}` says what its standby copies lack"),
        )
    } else if protects.is_none() {
        Reason::new(
            "its project is older than the default copies",
            "`dunlin volume protect` gives all such projects a standby copy and nightly backups",
        )
    } else if protects == Some(false) {
        Reason::new(
            "its file says 'protect: false'",
            &format!("remove that key, or {TARGET}"),
        )
    } else if user.is_some_and(|user| defaults::is_too_large(cluster, desired, user, volume)) {
        Reason::new(
            "the default copies take at most 10 GiB of a project",
            &format!("write 'x-dunlin: {{standby: {{}}}}' at the top of the file, or {TARGET}"),
        )
    } else if user.is_some_and(|user| defaults::would_stray(cluster, desired, user, volume)) {
        Reason::new(
            "only other volumes of its project have a 'standby' key",
            &format!("move that key to the top of the file, or {TARGET}"),
        )
    } else if key.is_instance() && !view.is_leaf() {
        Reason::new("a site needs a second device for that", TARGET)
    } else {
        lack_of_hosts(view, volume, key, home, &others)
    }
}

fn lack_of_hosts(
    view: &ClusterView,
    volume: &VolumeId,
    key: &ServiceKey,
    home: NodeId,
    others: &[NodeId],
) -> Reason {
    let bytes = defaults::size(&view.cluster, volume).unwrap_or(0);
    let mut refusals = Vec::new();
    for node in others {
        match check_default_host(&view.cluster, &view.desired, key, [home, *node], bytes) {
            Ok(()) => {
                return Reason::new(
                    "its standby copy is not complete yet",
                    "`dunlin volume ls` lists it when it is, and `dunlin events` names failed transfers",
                );
            }
            Err(unfit) => refusals.push((view.name(*node), unfit)),
        }
    }
    let nearest = refusals
        .iter()
        .find_map(|(name, unfit)| remedy(name, *unfit));
    let step = nearest.unwrap_or_else(|| "`dunlin add HOST` adds one for the copies".to_owned());
    let first = refusals.iter().take(MAX_HOSTS);
    let why: Vec<String> = first
        .map(|(name, unfit)| format!("{name} {}", unfit.text()))
        .collect();
    Reason::new(&why.join(", "), &format!("{step}, or {TARGET}"))
}

/// What lets this host take the copies, if anything does.
fn remedy(name: &str, unfit: Unfit) -> Option<String> {
    Some(match unfit {
        Unfit::Away => format!("start {name} again"),
        Unfit::Drained => format!("`dunlin uncordon {name}` lets that host take copies"),
        Unfit::NoAdmin => format!("`dunlin node promote {name}` lets that host take copies"),
        Unfit::FailingDisk => format!("repair or replace the disk of {name}"),
        Unfit::NoRoom => format!("free space on {name}"),
        Unfit::Roams | Unfit::Metered | Unfit::Relayed | Unfit::NoDisk => {
            "'x-dunlin: {standby: {}}' at the top of the file lifts these limits".to_owned()
        }
        Unfit::CannotRun => return None,
    })
}

/// A leaf has no receivers of its own, and its hubs report for it.
pub(super) fn no_receiver(view: &ClusterView) -> Option<Fault> {
    let mut secrets = view.desired.items.secrets.iter();
    let has_receiver = secrets.any(|(key, item)| Receiver::is(key, &item.labels));
    let is_lacking = !has_receiver && !view.is_leaf() && !view.desired.services.is_empty();
    is_lacking.then(|| Fault {
        after: None,
        ..risk(
            rule::NO_RECEIVER,
            "cluster",
            "alerts reach nobody".to_owned(),
            "`dunlin alert add NAME URL` sends them to a chat, a phone or a mailbox".to_owned(),
        )
    })
}
