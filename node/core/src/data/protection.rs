//! Works out what the loss of a volume's node would cost now, and where that is more than its settings promise.

use std::collections::BTreeSet;

use dunlin_state::model::{
    Availability, BACKUP_TARGETS, Failover, HeldVolume, NodeId, ServiceKey, Slot, SlotId, Standby,
    VolumeId,
};
use dunlin_state::timetable::Timetable;

use super::{history, node_name};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::sites::is_metered;
use crate::cluster::volumes::copied::{copied_sets, setting};
use crate::cluster::volumes::copies::BLOCKED_BY_OLDER;
use crate::cluster::volumes::{age, costs, defaults, fences};
use crate::cluster::voters;
use crate::engine::Engine;
use crate::planning::standby::places;
use crate::services::backups::automatic::is_automatic;
use crate::services::backups::{asked_policy, first_target, is_left_behind};

/// Milliseconds that a refresh may take on top of two intervals.
const LATE_COPY_MS: u64 = 30_000;
/// Copies over a metered link wait for the night.
const LATE_METERED_MS: u64 = 26 * 3_600_000;
/// Milliseconds after its due time until a backup counts as late. A large volume takes a while.
const LATE_BACKUP_MS: u64 = 3 * 3_600_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Protection {
    /// The time of the newest copy that outlasts the node.
    pub safe_at: Option<u64>,
    /// What a loss of the node would cost, as a sentence.
    pub loss: String,
    /// What keeps standby copies, failover or backups from working as set.
    pub lapses: Vec<String>,
    /// A scheduled backup is late; `lapses` says so too.
    pub is_late: bool,
    /// A node is getting its first standby copy, and the others are up to date.
    pub is_copying: bool,
    /// The name of a drained node, if copies are missing for lack of other nodes.
    pub drained: Option<String>,
    /// For a volume with standby copies: the usual pause of a refresh, and the time between two, in milliseconds.
    pub pace: Option<(u64, u64)>,
}

/// `None` for a volume without data. `wall` is the time in milliseconds since the Unix epoch.
pub fn of(engine: &Engine, volume: &VolumeId, wall: u64) -> Option<Protection> {
    let (atlas, is_per_node) = (engine.cluster().atlas(), super::is_per_node(engine, volume));
    // Where each node has data of its own, the least protected counts.
    let own = atlas
        .kept_on(volume)
        .filter(|node| is_per_node && engine.health(*node) == NodeHealth::Alive)
        .filter_map(|node| Some((node, atlas.held_by(volume, node)?)));
    let worst = own.min_by_key(|(_, held)| held.backup.as_ref().map(|backup| backup.at));
    let (node, held) = worst.or(atlas.home(volume)).filter(|(_, held)| held.used)?;
    let mut found = Protection::default();
    let standby = found.check_standbys(engine, (node, volume), wall);
    let backup = found.check_backups(engine, (node, held), wall);
    let (safe, name) = (standby.max(backup), engine.cluster().atlas().name(node)?);
    let until = engine.cluster().silent_since(node).unwrap_or(wall);
    found.loss = match &safe {
        Some((at, copy)) => format!(
            "a loss of {name} costs the last {} of {volume} ({copy})",
            age(until.saturating_sub(*at))
        ),
        None => format!("a loss of {name} costs all of {volume}"),
    };
    found.safe_at = safe.map(|(at, _)| at);
    Some(found)
}

impl Protection {
    fn check_standbys(
        &mut self,
        engine: &Engine,
        (node, volume): (NodeId, &VolumeId),
        wall: u64,
    ) -> Option<(u64, String)> {
        let (cluster, desired) = (engine.cluster(), engine.desired());
        let mut copies = history::standbys(engine, volume);
        copies.retain(|standby| standby.is_reachable && standby.node != node);
        if let Some((service, standby)) =
            setting(cluster, desired, volume).filter(|(_, standby)| standby.copies > 0)
        {
            let metered = |node| {
                cluster
                    .register(node)
                    .is_some_and(|register| is_metered(desired, register))
            };
            let set = copied_sets(cluster, desired, &BTreeSet::from([volume.clone()]));
            let pause = costs::pause_of(cluster, set.iter().flatten());
            let every = standby.interval(pause);
            self.pace = Some((pause, every));
            let fresh = copies.iter().filter(|other| {
                let late = if metered(node) || metered(other.node) {
                    LATE_METERED_MS
                } else {
                    LATE_COPY_MS
                };
                wall.saturating_sub(other.copy.at) <= every.saturating_mul(2).saturating_add(late)
            });
            // One file serves all sites, and each keeps as many copies as it has further hosts.
            let instance = desired
                .services
                .get(&service)
                .filter(|_| service.is_instance());
            let others = instance.map_or(usize::MAX, |one| {
                desired.fleet.tied(&one.spec).len().saturating_sub(1)
            });
            let (fresh, wanted) = (fresh.count(), others.min(standby.copies as usize));
            if fresh < wanted {
                let places = places(
                    cluster,
                    desired,
                    node,
                    &BTreeSet::from([volume.clone()]),
                    &service,
                )
                .len();
                self.is_copying = copies.len() == fresh && places > fresh;
                let why = match places >= wanted {
                    true => "`dunlin events` names failed transfers".to_owned(),
                    false => self.lack_of_places(engine, (node, volume), &service),
                };
                self.lapses.push(format!(
                    "{fresh} of {wanted} standby copies are up to date: {why}"
                ));
            }
            if standby.is_default {
                // Nobody has asked for the copy, so its lack is only the risk `one-copy`.
                self.lapses.clear();
                self.drained = None;
                self.pace = self.pace.filter(|_| !copies.is_empty());
            } else if wanted > 0 {
                self.check_failover(engine, volume, &service, standby);
            }
        } else {
            self.is_copying = defaults::awaits_size(cluster, desired, volume);
        }
        let newest = copies
            .into_iter()
            .map(|standby| standby.copy)
            .max_by_key(|copy| copy.at)?;
        Some((newest.at, format!("standby copy on {}", newest.place)))
    }

    fn lack_of_places(
        &mut self,
        engine: &Engine,
        (home, volume): (NodeId, &VolumeId),
        service: &ServiceKey,
    ) -> String {
        let is_other = |node: &NodeId| *node != home && engine.health(*node) == NodeHealth::Alive;
        if let Some(older) = engine.cluster().atlas().kept_on(volume).find(is_other) {
            let name = node_name(engine, older);
            return format!(
                "{name} gets none {BLOCKED_BY_OLDER}; `dunlin status` says how to save and remove that"
            );
        }
        let drained =
            engine.desired().nodes.iter().find(|(node, intent)| {
                is_other(node) && intent.availability == Availability::Drained
            });
        self.drained = drained.map(|(node, _)| node_name(engine, *node));
        match &self.drained {
            Some(name) => format!("{name} gets none until `dunlin uncordon {name}`"),
            None => format!("too few other nodes can run {service}"),
        }
    }

    fn check_failover(
        &mut self,
        engine: &Engine,
        volume: &VolumeId,
        key: &ServiceKey,
        standby: Standby,
    ) {
        let Some(service) = engine
            .desired()
            .services
            .get(key)
            .filter(|_| standby.failover != Failover::Never)
        else {
            return;
        };
        let (policy, is_auto) = (&service.spec.policy, standby.failover == Failover::Auto);
        let slot = SlotId {
            service: key.clone(),
            slot: Slot::Replica(0),
        };
        for mount in service
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.pinning(&slot).is_some())
        {
            let lacks = match policy.standby.get(mount.name()) {
                None => "standby copy",
                Some(other) if is_auto && other.failover != Failover::Auto => "'failover: auto'",
                Some(_) => continue,
            };
            self.lapses.push(format!(
                "{key} cannot fail over: its volume {} has no {lacks}",
                mount.source
            ));
        }
        if !is_auto {
            return;
        }
        if let Some(user) = fences::unfenced_user(engine.desired(), volume) {
            self.lapses.push(format!(
                "failover is not automatic, because {user} uses the volume and has no voters"
            ));
        }
        for voter in &policy.voters {
            let disk = engine.cluster().state_disk_fault(*voter);
            if disk.is_some_and(|disk| disk.is_broken())
                && engine.health(*voter) == NodeHealth::Alive
            {
                let name = node_name(engine, *voter);
                self.lapses
                    .push(format!("the disk of the voter {name} takes no writes"));
            }
        }
        for voter in policy.voters.iter().filter(|voter| {
            **voter != engine.me().node && engine.health(**voter) != NodeHealth::Alive
        }) {
            if policy.chooses_voters && voters::is_gone(*voter, engine.cluster(), engine.desired())
            {
                let lapse =
                    "a voter is no member any more, and no node has taken its place: add a host";
                self.lapses.push(lapse.to_owned());
                continue;
            }
            // Only its whole id names a node that the cluster has forgotten.
            let name = engine
                .register(*voter)
                .map_or_else(|| voter.to_string(), |known| known.report.name.clone());
            let fix = match policy.chooses_voters {
                true => format!(
                    "if it is gone for good, `dunlin node rm {name}` lets a further node take its place"
                ),
                false => "stop the service and name another".to_owned(),
            };
            self.lapses
                .push(format!("the voter {name} does not answer: {fix}"));
        }
    }

    fn check_backups(
        &mut self,
        engine: &Engine,
        (node, held): (NodeId, &HeldVolume),
        wall: u64,
    ) -> Option<(u64, String)> {
        let policy = asked_policy(engine.cluster(), engine.desired(), &held.volume);
        if policy.is_none() && held.backup.is_none() {
            return None;
        }

        let secrets = engine.desired().items.secrets.keys();
        let targets: Vec<_> = secrets
            .filter(|key| key.namespace() == BACKUP_TARGETS)
            .map(|key| key.name())
            .collect();
        if let Some(policy) = policy {
            let of_users = targets
                .iter()
                .filter(|name| !is_automatic(engine.desired(), name));
            let fault = match (policy.to.as_deref(), of_users.count()) {
                (Some(to), _) if !targets.contains(&to) => {
                    Some(format!("there is no target '{to}'"))
                }
                (None, 0) => {
                    Some("there is no target; `dunlin backup target add` adds one".to_owned())
                }
                (None, _) if first_target(engine.desired()).is_none() => {
                    Some("there are several targets; name one with 'to'".to_owned())
                }
                _ => None,
            };
            self.lapses
                .extend(fault.map(|fault| format!("scheduled backups fail: {fault}")));
            let done = held.backup.as_ref().and_then(|backup| backup.due);
            let default = engine
                .desired()
                .trust
                .settings
                .backups()
                .filter(|(default, _)| *default == policy);
            let since = done
                .unwrap_or(held.since)
                .max(default.map_or(0, |(_, since)| since));
            let due = Timetable::of(&policy.schedule)
                .ok()
                .and_then(|times| times.next_after(since));
            if let Some(late) = due
                .map(|due| wall.saturating_sub(due))
                .filter(|late| *late >= LATE_BACKUP_MS)
            {
                self.is_late = true;
                self.lapses.push(format!(
                    "its backup is {} late: `dunlin events` says why",
                    age(late)
                ));
            }
        }
        let backup = held.backup.as_ref().filter(|backup| {
            targets.contains(&backup.target.as_str()) && !is_left_behind(engine.desired(), backup)
        })?;
        let place = match backup.node {
            Some(other) if other == node => "the same host as the data".to_owned(),
            // A leaf does not watch the nodes outside its site.
            Some(other)
                if (!engine.is_leaf() || engine.is_peer(other))
                    && engine.health(other) != NodeHealth::Alive =>
            {
                format!("{}, which does not answer", node_name(engine, other))
            }
            Some(_) | None => return Some((backup.at, format!("backup in {}", backup.target))),
        };
        if policy.is_some() || !is_automatic(engine.desired(), &backup.target) {
            self.lapses
                .push(format!("its backup in {} is on {place}", backup.target));
        }
        None
    }
}
