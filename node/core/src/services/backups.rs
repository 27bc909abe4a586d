//! Decides when volumes are backed up.
//!
//! There is no central scheduler. The node with the authoritative copy of a volume derives the due backups from the
//! schedule and from the newest backup, which it reports with the volume. A missed time is caught up once, as soon as
//! the node is back. The repository records the scheduled time of each backup, so that a node that takes over the data
//! does not repeat one.

use dunlin_state::desired::{Desired, Extent, Item, Service};
use dunlin_state::model::{BACKUP_TARGETS, BackupMark, ItemKey, MAX_AHEAD_MS, Mode};
use dunlin_state::model::{BackupPolicy, HeldVolume, ServiceKey, ServiceSpec, VolumeId};
use dunlin_state::timetable::Timetable;
use thiserror::Error;

use super::places::needed_volumes;
use crate::cluster::Cluster;
use crate::cluster::volumes::defaults;

pub mod automatic;

/// The age at which new data gets its first backup by the cluster's policy, so that its first day is safe too.
pub(crate) const FIRST_BACKUP_MS: u64 = 600_000;

/// The label of a target's secret that says when it was added, in milliseconds since the Unix epoch.
pub const ADDED_LABEL: &str = "added";

/// The same for the time when the target got another repository.
pub const REPLACED_LABEL: &str = "replaced";

/// Present from then until a user has shown the new passphrase, as the renewal of a recovery file does.
pub const UNCONFIRMED_LABEL: &str = "unconfirmed";

pub fn targets(desired: &Desired) -> impl Iterator<Item = (&ItemKey, &Item)> {
    let secrets = desired.items.secrets.iter();
    secrets
        .filter(|(key, _)| key.namespace() == BACKUP_TARGETS)
        .map(|(key, item)| (key, &**item))
}

fn time_in(target: &Item, label: &str) -> Option<u64> {
    target.labels.get(label)?.parse().ok()
}

/// Since when a target has had its repository; zero if its labels do not say.
pub(crate) fn repository_since(target: &Item) -> u64 {
    time_in(target, REPLACED_LABEL)
        .or(time_in(target, ADDED_LABEL))
        .unwrap_or(0)
}

/// Whether a backup is in a repository that its target has left since.
pub(crate) fn is_left_behind(desired: &Desired, backup: &BackupMark) -> bool {
    targets(desired).any(|(key, target)| {
        key.name() == backup.target && time_in(target, REPLACED_LABEL) > Some(backup.at)
    })
}

/// The target of schedules that name none. It is the oldest that a user has added, so that adding a target changes no schedule. `None` if there
/// is none, or if several do not say when they were added.
pub fn first_target(desired: &Desired) -> Option<&str> {
    let of_users = targets(desired).filter(|(_, item)| automatic::host_of(item).is_none());
    let mut targets: Vec<_> = of_users
        .map(|(key, item)| (time_in(item, ADDED_LABEL), key.name()))
        .collect();
    targets.sort_unstable();
    match targets[..] {
        [] | [(None, _), (None, _), ..] => None,
        [(_, first), ..] => Some(first),
    }
}

/// A backup that has to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueBackup {
    pub volume: VolumeId,
    pub policy: BackupPolicy,
    /// The scheduled time, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// A volume's backup policy: the one that a user has asked for, or else the default.
pub(crate) fn policy_of(
    cluster: &Cluster,
    desired: &Desired,
    volume: &VolumeId,
) -> Option<BackupPolicy> {
    let asked = asked_policy(cluster, desired, volume).cloned();
    asked.or_else(|| by_default(cluster, desired, volume))
}

/// The policy of the first service that uses the volume and sets one, or else that of the cluster.
pub(crate) fn asked_policy<'a>(
    cluster: &Cluster,
    desired: &'a Desired,
    volume: &VolumeId,
) -> Option<&'a BackupPolicy> {
    among(&with_policies(desired), volume).or_else(|| of_cluster(cluster, desired, volume))
}

/// The cluster's policy. Scratch space and the volumes of global services are left out.
fn of_cluster<'a>(
    cluster: &Cluster,
    desired: &'a Desired,
    volume: &VolumeId,
) -> Option<&'a BackupPolicy> {
    let (policy, _) = desired.trust.settings.backups()?;
    let mut users = desired
        .services
        .iter()
        .filter(|(key, service)| volume.is_used_by(key, &service.spec.volumes));
    let (_, user) = users.find(|(key, service)| {
        needed_volumes(cluster, key, service).any(|needed| needed == *volume)
    })?;
    let mut folders = user.spec.host_volumes();
    let is_unseen = folders.any(|whole| whole.is_unseen && whole.name == volume.name());
    (!is_unseen || defaults::covering(cluster, desired, volume).is_some()).then_some(policy)
}

/// The policy of a protected volume for which no user has set one; `None` while it has no target.
pub(crate) fn by_default(
    cluster: &Cluster,
    desired: &Desired,
    volume: &VolumeId,
) -> Option<BackupPolicy> {
    let target = automatic::target_for(cluster, desired, volume)?;
    (!desired.trust.settings.refuses_backups()).then(|| BackupPolicy {
        to: Some(target.to_owned()),
        ..BackupPolicy::nightly()
    })
}

/// Whether the cluster's schedule or the default one saves a needed volume, or will once its first backup is due.
pub(crate) fn is_scheduled(cluster: &Cluster, desired: &Desired, volume: &VolumeId) -> bool {
    let settings = &desired.trust.settings;
    let is_folder = volume.kind().is_host_volume();
    if settings.backups().is_some() {
        return !is_folder || of_cluster(cluster, desired, volume).is_some();
    }
    !settings.refuses_backups()
        && (automatic::target_for(cluster, desired, volume).is_some()
            || automatic::new_host_for(cluster, desired, volume).is_some())
}

/// The services that have backup policies, which are usually few.
fn with_policies(desired: &Desired) -> Vec<(&ServiceKey, &Service)> {
    let services = desired.services.iter();
    services
        .filter(|(_, service)| !service.spec.policy.backups.is_empty())
        .collect()
}

fn among<'a>(
    services: &[(&'a ServiceKey, &'a Service)],
    volume: &VolumeId,
) -> Option<&'a BackupPolicy> {
    services
        .iter()
        .find_map(|(key, service)| declared(key, &service.spec, volume))
}

/// A service's policy for a volume. It counts only if the service mounts the volume: rights are checked on mounts.
pub fn declared<'a>(
    service: &ServiceKey,
    spec: &'a ServiceSpec,
    volume: &VolumeId,
) -> Option<&'a BackupPolicy> {
    let mut policies = spec.policy.backups.iter();
    let (source, policy) = policies.find(|(source, _)| {
        ServiceKey::place_of(service.namespace(), source) == (volume.namespace(), volume.name())
    })?;
    // A node may have a folder of that name from the time before the driver.
    let mut mounts = spec.volumes.iter();
    let is_driven = mounts.any(|mount| mount.source == *source && spec.driver_of(mount).is_some());
    (!is_driven && volume.is_used_by(service, &spec.volumes)).then_some(policy)
}

/// A replica may have more rights than the author of its service's backup commands.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{0} still runs an earlier revision, in which its backup commands cannot run; try again after its update"
)]
pub struct OutdatedReplica(ServiceKey);

/// The policy whose `before` and `after` commands run in a replica of this service, if it has any. Commands never run
/// in the replica of another service, which may have more rights than their author.
///
/// # Errors
/// If an operator of single namespaces may have written the commands, but could not have deployed what is `running`.
pub fn commands_in<'a>(
    desired: &'a Desired,
    service: &ServiceKey,
    running: Option<&'a ServiceSpec>,
    volume: &VolumeId,
) -> Result<Option<&'a BackupPolicy>, OutdatedReplica> {
    // The run of a job has no entry of its own.
    let wanted = desired.services.get(service).map(|known| &*known.spec);
    let Some(spec) = wanted.or(running) else {
        return Ok(None);
    };
    let policy = declared(service, spec, volume)
        .filter(|policy| !(policy.before.is_empty() && policy.after.is_empty()));
    let extent = |spec| desired.extent(service, spec);
    if policy.is_some() && extent(spec) < running.map_or(Extent::Host, extent) {
        return Err(OutdatedReplica(service.clone()));
    }
    Ok(policy)
}

/// The due backups of the volumes that are authoritative here. Earlier copies on other nodes show which backups were
/// already made.
pub(crate) fn due<'a>(
    held: impl Iterator<Item = &'a HeldVolume>,
    copies: impl Fn(&VolumeId) -> Vec<&'a HeldVolume>,
    cluster: &Cluster,
    desired: &Desired,
    now: u64,
) -> Vec<DueBackup> {
    let services = with_policies(desired);
    // A time from a clock that was ahead would hold up the schedule. A host that boots in 1970 cannot judge that.
    let is_past = |at: &u64| *at <= now.saturating_add(MAX_AHEAD_MS) || desired.trust.predates(now);
    let due = held.filter(|held| held.used).filter_map(|held| {
        let own = among(&services, &held.volume);
        let asked = own.or_else(|| of_cluster(cluster, desired, &held.volume));
        let policy = asked.cloned();
        let policy = policy.or_else(|| by_default(cluster, desired, &held.volume))?;
        let at = Timetable::of(&policy.schedule).ok()?.last_until(now)?;
        let mut all = copies(&held.volume);
        all.push(held);
        let done = all
            .iter()
            .filter_map(|copy| copy.backup.as_ref()?.due)
            .filter(is_past);
        // New data has not missed any backup.
        let begun = all.iter().map(|copy| copy.since).min().filter(is_past);
        let begun =
            begun.filter(|begun| own.is_some() || now < begun.saturating_add(FIRST_BACKUP_MS));
        let newest = all
            .iter()
            .filter_map(|copy| copy.backup.as_ref())
            .max_by_key(|backup| backup.at);
        let is_lost = newest.is_some_and(|backup| {
            is_left_behind(desired, backup)
                || asked.is_none() && automatic::is_outdated(desired, backup, &policy)
        });
        (is_lost || at > done.max().or(begun).unwrap_or(0)).then(|| DueBackup {
            volume: held.volume.clone(),
            policy,
            at,
        })
    });
    due.collect()
}

/// Whether a global service uses the volume, so that each node has data of its own in it.
pub fn is_of_global(desired: &Desired, volume: &VolumeId) -> bool {
    desired.services.iter().any(|(key, service)| {
        service.spec.mode == Mode::Global && volume.is_used_by(key, &service.spec.volumes)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use dunlin_state::model::{RuntimeKind, Schedule, VolumeMount, VolumeScope};

    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    /// 2025-01-01 00:00 UTC.
    const START: u64 = 1_735_689_600_000;

    fn cluster() -> Cluster {
        Cluster::new(dunlin_state::model::NodeId::from_bytes([1; 32]))
    }

    fn desired() -> Desired {
        let policy = BackupPolicy {
            schedule: Schedule {
                cron: "0 3 * * *".to_owned(),
                ..Schedule::default()
            },
            ..BackupPolicy::default()
        };
        let mut spec = ServiceSpec::default();
        spec.policy.backups.insert("shop_data".to_owned(), policy);
        spec.volumes.push(VolumeMount {
            source: "shop_data".to_owned(),
            scope: VolumeScope::Replica,
            ..VolumeMount::default()
        });
        let service = Service {
            spec: Arc::new(spec),
            revision: String::new(),
            replicas: 1,
            running: true,
            rollout: Arc::default(),
            jobs: Arc::default(),
        };
        let services = BTreeMap::from([("shop/db".parse().unwrap(), service)]);
        Desired {
            services,
            ..Desired::default()
        }
    }

    fn held(volume: &str) -> HeldVolume {
        HeldVolume {
            volume: volume.parse().unwrap(),
            generation: 1,
            used: true,
            since: START,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        }
    }

    #[test]
    fn a_volume_follows_the_service_that_names_it() {
        let desired = desired();
        for (volume, follows) in [
            ("shop/shop_data", true),
            ("shop/shop_data@db.1", true),
            ("shop/shop_data@web.0", false),
            ("shop/data", false),
            ("blog/shop_data", false),
        ] {
            let volume = volume.parse().unwrap();
            assert_eq!(
                policy_of(&cluster(), &desired, &volume).is_some(),
                follows,
                "{volume}"
            );
        }
        let unused = HeldVolume {
            used: false,
            ..held("shop/shop_data")
        };
        let due = due(
            [&unused].into_iter(),
            |_| Vec::new(),
            &cluster(),
            &desired,
            START + DAY,
        );
        assert!(due.is_empty());
    }

    #[test]
    fn times_from_a_clock_that_was_ahead_do_not_hold_up_the_schedule() {
        let (desired, later) = (desired(), START + 730 * DAY);
        let saved = |at| HeldVolume {
            backup: Some(BackupMark {
                at,
                due: Some(at),
                target: "nas".to_owned(),
                node: None,
                verified: None,
                checkpoint: None,
            }),
            ..held("shop/shop_data")
        };
        let made = HeldVolume {
            since: later,
            ..held("shop/shop_data")
        };
        let is_due = |held: &HeldVolume| {
            !due(
                [held].into_iter(),
                |_| Vec::new(),
                &cluster(),
                &desired,
                START + DAY,
            )
            .is_empty()
        };
        assert_eq!(
            [saved(later), made, saved(START + 3 * HOUR)]
                .each_ref()
                .map(is_due),
            [true, true, false]
        );
    }

    /// Adds a copy of `shop/db` that runs in a container and has a backup command for `source`.
    fn add_commands(desired: &mut Desired, name: &str, source: &str) -> ServiceKey {
        let mut service = desired.services.values().next().unwrap().clone();
        let spec = Arc::make_mut(&mut service.spec);
        spec.runtime = RuntimeKind::Docker;
        let policy = BackupPolicy {
            before: vec!["id".to_owned()],
            ..BackupPolicy::default()
        };
        spec.policy.backups = BTreeMap::from([(source.to_owned(), policy)]);
        let key: ServiceKey = name.parse().unwrap();
        desired.services.insert(key.clone(), service);
        key
    }

    #[test]
    fn a_policy_for_a_volume_that_is_not_mounted_is_ignored() {
        let mut desired = desired();
        add_commands(&mut desired, "blog/web", "default/data");
        assert_eq!(
            policy_of(&cluster(), &desired, &"default/data".parse().unwrap()),
            None
        );
    }

    #[test]
    fn commands_run_only_in_replicas_that_their_author_could_deploy() {
        let mut desired = desired();
        let app = add_commands(&mut desired, "shop/app", "shop_data");
        let db: ServiceKey = "shop/db".parse().unwrap();
        let (container, process) = (&*desired.services[&app].spec, &*desired.services[&db].spec);
        let volume = "shop/shop_data".parse().unwrap();
        let runs = |service, running| {
            commands_in(&desired, service, running, &volume).map(|policy| policy.is_some())
        };
        assert_eq!(runs(&app, Some(container)), Ok(true));
        assert_eq!(runs(&db, Some(process)), Ok(false));
        for earlier in [Some(process), None] {
            assert_eq!(runs(&app, earlier), Err(OutdatedReplica(app.clone())));
        }
    }

    /// A year of three nodes that die at random. Now and then a user moves the data to another node, mostly when its
    /// node is dead.
    #[test]
    fn each_night_has_one_backup_that_is_made_up_for_within_an_hour() {
        let desired = desired();
        let mut seed = 7_u64;
        let mut random = move |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        let mut copies = BTreeMap::from([(0, held("shop/shop_data"))]);
        let mut dead_until = [0; 3];
        let (mut home, mut there_since) = (0, START);
        let mut made = BTreeSet::new();
        let (mut late, mut moves) = (0, 0);
        let first = START + 3 * HOUR;
        for now in (START..START + 365 * DAY).step_by(5 * MINUTE as usize) {
            for (node, until) in dead_until.iter_mut().enumerate() {
                if *until <= now && random(700) == 0 {
                    *until = now + random(2 * DAY);
                    there_since = if node == home { *until } else { there_since };
                }
            }
            let other = (home + 1) % 3;
            let asks = if dead_until[home] > now { 100 } else { 3_000 };
            if dead_until[other] <= now && random(asks) == 0 {
                let backups = copies.values().filter_map(|copy| copy.backup.clone());
                let moved = HeldVolume {
                    since: now,
                    backup: backups.max_by_key(|backup| backup.at),
                    ..held("shop/shop_data")
                };
                if random(2) == 0 {
                    // The old copy was removed.
                    copies.clear();
                }
                copies.insert(other, moved);
                (home, there_since, moves) = (other, now, moves + 1);
            }
            if dead_until[home] > now {
                continue;
            }
            let said = |_: &VolumeId| -> Vec<_> { copies.values().collect() };
            for due in due(
                [&copies[&home]].into_iter(),
                said,
                &cluster(),
                &desired,
                now,
            ) {
                assert!(made.insert(due.at), "made twice");
                late += u32::from(now - due.at > HOUR);
                let mark = BackupMark {
                    at: now,
                    due: Some(due.at),
                    target: "offsite".to_owned(),
                    node: None,
                    verified: None,
                    checkpoint: None,
                };
                copies.get_mut(&home).unwrap().backup = Some(mark);
            }
            let last = first + (now.max(first) - first) / DAY * DAY;
            let is_made_up = now < first || made.contains(&last);
            assert!(
                is_made_up || now - last.max(there_since) <= HOUR,
                "not made up"
            );
        }
        assert!(
            made.len() > 200 && late > 20 && moves > 20,
            "{} {late} {moves}",
            made.len()
        );
    }
}
