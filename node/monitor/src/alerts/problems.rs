//! Detects problems that only this host can see, such as filling disks and expiring certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use dunlin_base::clock::wall_millis;
use dunlin_core::data::protection;
use dunlin_core::engine::Engine;
use dunlin_runtime::VolumeRoot;
use dunlin_state::model::{LogTarget, Problem, Receiver, VolumeId, alert_text};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::rules::Rules;
use crate::Monitor;

/// Interval between checks. A disk that fills faster than this could not be saved anyway.
const EVERY: Duration = Duration::from_secs(30);

/// Interval between log searches, if any rule matches log lines.
const LINES: Duration = Duration::from_secs(2);

/// How long log shipping must fail before an alert fires. The target may only be restarting.
const UNSHIPPED: Duration = Duration::from_secs(300);

/// Disk usage, in percent, at which the alert fires, and below which it resolves.
const FILLING: u64 = 90;
const FINE: u64 = 87;

/// A disk that is projected to be full within this many milliseconds raises an alert, provided that its usage has
/// reached the percentage below.
const SOON_MS: u64 = 2 * DAY_MS;
const HALF: u64 = 60;

/// A disk with this many free bytes never counts as filling up: a tenth of a large disk is still plenty.
const PLENTY: u64 = 100 << 30;

/// Milliseconds in which new data gets its first standby copy without an alert.
const FIRST_COPY_MS: u64 = 60_000;

const DAY_MS: u64 = 86_400_000;

/// For each kind of certificate: its renewal is late when it expires within this many milliseconds.
const LATE_MS: [(&str, u64); 2] = [("internal", DAY_MS), ("acme", 10 * DAY_MS)];
const LATE_BY_HAND_MS: u64 = 14 * DAY_MS;

/// Reports problems until `stop` is cancelled. Checks nothing while there are no alert receivers.
pub(crate) async fn watch(context: Monitor, stop: CancellationToken) {
    let mut rules = Rules::default();
    let watching = async {
        let [mut tick, mut lines] = [EVERY, LINES].map(interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        lines.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut host, mut before) = (Vec::new(), Vec::new());
        loop {
            tokio::select! {
                _ = tick.tick() => {
                    let found = look(&context, &host, &mut rules).await;
                    host = as_before(found, &host);
                }
                _ = lines.tick(), if rules.search_logs() => rules.search(&context).await,
            }
            let mut found: Vec<Problem> = host.iter().chain(rules.problems()).cloned().collect();
            found.sort();
            if found != before && context.engine.problems(found.clone()).is_ok() {
                before = found;
            }
        }
    };
    stop.run_until_cancelled(watching).await;
    rules.close().await;
}

/// Keeps the previous text of ongoing problems. Otherwise every change of a number would be gossiped to all nodes.
pub(super) fn as_before(mut found: Vec<Problem>, before: &[Problem]) -> Vec<Problem> {
    for problem in &mut found {
        if let Some(known) = before.iter().find(|known| known.alert == problem.alert) {
            problem.clone_from(known);
        }
    }
    found
}

async fn look(context: &Monitor, before: &[Problem], rules: &mut Rules) -> Vec<Problem> {
    let asked = context.engine.ask(|engine| {
        let mut secrets = engine.desired().items.secrets.iter();
        let volumes = engine.report().volumes.into_iter().map(|held| held.volume);
        let heard = secrets.any(|(key, item)| Receiver::is(key, &item.labels));
        heard.then(|| {
            let volumes: Vec<_> = volumes.collect();
            let late = unprotected(engine, wall_millis());
            (
                engine.report().name,
                volumes,
                late,
                engine.desired().items.clone(),
            )
        })
    });
    let Ok(Some((node, volumes, late, items))) = asked.await else {
        rules.set(String::new(), Vec::new());
        return Vec::new();
    };
    rules.update(node.clone(), items).await;
    rules.look_at_figures(context).await;
    let data_dir = context.info.data_dir.clone();
    let was_full: Vec<String> = before.iter().map(|problem| problem.alert.clone()).collect();
    let history = context.history.clone();
    let (name, now) = (node.clone(), wall_millis());
    let disks = tokio::task::spawn_blocking(move || {
        let full_in = history.disk_full_in(now);
        disks(&name, &data_dir, &volumes, &was_full, full_in)
    });
    let mut found = disks.await.unwrap_or_default();
    found.extend(certificates(context));
    found.extend(context.engine.ask(unverified).await.unwrap_or_default());
    found.extend(unshipped(context, &node));
    found.extend(late);
    found
}

/// Finds active volumes on this node that lack the standby copies or backups that they are set to have.
fn unprotected(engine: &Engine, now: u64) -> Vec<Problem> {
    let me = engine.me().node;
    let own = engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.node == me && copy.counts);
    let lapsed = own.filter_map(|copy| {
        let volume = &copy.held.volume;
        let found = protection::of(engine, volume, now)?;
        let is_new = found.is_copying && now < copy.held.since.saturating_add(FIRST_COPY_MS);
        let rule = if found.is_late {
            "backup-late"
        } else {
            "volume-unprotected"
        };
        let text = format!("{}: {}", found.loss, found.lapses.join("; "));
        (!found.lapses.is_empty() && !is_new).then(|| {
            problem(
                format!("{rule}/{volume}"),
                Some(volume.namespace().to_owned()),
                &text,
            )
        })
    });
    lapsed.collect()
}

/// Finds volumes on this node whose last verification of a backup has failed.
fn unverified(engine: &Engine) -> Vec<Problem> {
    let own = engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.node == engine.me().node && copy.counts);
    let failed = own.filter_map(|copy| {
        let (volume, fault) = (copy.held.volume, copy.held.backup?.verified?.fault?);
        let text = format!("the backup of volume {volume} has failed its verification: {fault}");
        Some(problem(
            format!("backup-unverified/{volume}"),
            Some(volume.namespace().to_owned()),
            &text,
        ))
    });
    failed.collect()
}

/// Finds log targets to which this node cannot deliver.
fn unshipped(context: &Monitor, node: &str) -> Vec<Problem> {
    let all = context.unshipped.for_long(UNSHIPPED).into_iter();
    let problems = all.map(|(target, reason)| {
        let name = LogTarget::name(&target).unwrap_or_default();
        let namespace = target.namespace();
        let namespace = (namespace != LogTarget::EVERYTHING).then(|| namespace.to_owned());
        let text = format!("logs of node {node} do not reach {name}: {reason}");
        problem(format!("logs-unsent/{node}/{name}"), namespace, &text)
    });
    problems.collect()
}

/// Finds nearly full disks among those that hold the data directory and the volumes.
fn disks(
    node: &str,
    data_dir: &Path,
    volumes: &[VolumeId],
    was_full: &[String],
    full_in: Option<u64>,
) -> Vec<Problem> {
    let root = VolumeRoot::below(data_dir);
    let daemon = (data_dir.to_owned(), None);
    let volumes = volumes.iter().filter(|volume| !volume.is_files());
    let volumes = volumes.map(|volume| (root.path(volume), Some(volume)));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for (path, volume) in std::iter::once(daemon).chain(volumes) {
        let Ok(space) = rustix::fs::statvfs(&path) else {
            continue;
        };
        // Most volumes share the disk of the data directory.
        if !seen.insert(space.f_fsid) {
            continue;
        }
        let (rule, what, namespace) = match volume {
            Some(volume) => (
                format!("volume-filling/{node}/{volume}"),
                format!("volume {volume} on node {node}"),
                Some(volume.namespace().to_owned()),
            ),
            None => (
                format!("disk-filling/{node}"),
                format!("the disk of node {node}"),
                None,
            ),
        };
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        let disk = Disk {
            size: bytes(space.f_blocks),
            free: bytes(space.f_bavail),
        };
        let soon = full_in.filter(|full| volume.is_none() && *full < SOON_MS);
        let text = match (disk.filling(was_full.contains(&rule)), soon) {
            (Some(used), _) => format!("{what} is {used} % full: {} are left", size(disk.free)),
            (None, Some(full)) if disk.used().is_some_and(|used| used >= HALF) => {
                let hours = full / 3_600_000;
                format!("{what} will be full in {hours} hours if it fills up as in the last days")
            }
            (None, _) => continue,
        };
        found.push(problem(rule, namespace, &text));
    }
    found
}

struct Disk {
    size: u64,
    free: u64,
}

impl Disk {
    /// The percentage in use.
    fn used(&self) -> Option<u64> {
        let free = self.free.saturating_mul(100).checked_div(self.size)?;
        Some(100 - free.min(100))
    }

    /// The percentage in use, if it has reached the alert threshold.
    fn filling(&self, before: bool) -> Option<u64> {
        let used = self.used()?;
        let limit = if before { FINE } else { FILLING };
        (used >= limit && self.free < PLENTY).then_some(used)
    }
}

/// Certificates of the HTTP proxy that should have been renewed.
fn certificates(context: &Monitor) -> Vec<Problem> {
    let Some(http_proxy) = &context.traffic.http_proxy else {
        return Vec::new();
    };
    let routes = context.traffic.routes.borrow().clone();
    let shown = http_proxy.show(&routes, |_service| true);
    let now = wall_millis();
    let mut found: BTreeMap<String, Problem> = BTreeMap::new();
    for route in shown.into_iter().flat_map(|shown| shown.hosts) {
        let Some(certificate) = &route.certificate else {
            continue;
        };
        let late = LATE_MS.iter().find(|(by, _)| *by == certificate.by);
        let late = late.map_or(LATE_BY_HAND_MS, |(_, late)| *late);
        let left = certificate.until.saturating_sub(now);
        if left >= late {
            continue;
        }
        let when = match left / DAY_MS {
            _ if left == 0 => "has ended".to_owned(),
            0 => "ends today".to_owned(),
            1 => "ends tomorrow".to_owned(),
            days => format!("ends in {days} days"),
        };
        let why = route
            .problem
            .map_or_else(String::new, |why| format!(": {why}"));
        let text = format!("the certificate of {} {when}{why}", route.host);
        let alert = format!("certificate-ending/{}", route.host);
        let namespace = Some(route.service.namespace().to_owned());
        found.insert(alert.clone(), problem(alert, namespace, &text));
    }
    found.into_values().collect()
}

pub(super) fn problem(alert: String, namespace: Option<String>, text: &str) -> Problem {
    Problem {
        alert,
        namespace,
        text: alert_text(text),
    }
}

pub(super) fn size(bytes: u64) -> String {
    match bytes >> 30 {
        0 => format!("{} MB", bytes >> 20),
        gigabytes => format!("{gigabytes} GB"),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_disk_at_the_limit_does_not_change_its_mind_all_the_time() {
        let disk = |used: u64| Disk {
            size: 100 << 20,
            free: (100 - used) << 20,
        };
        assert_eq!(disk(89).filling(false), None);
        assert_eq!(disk(89).filling(true), Some(89));
        assert_eq!(disk(90).filling(false), Some(90));
        assert_eq!(disk(86).filling(true), None);
        let large = Disk {
            size: 10 << 40,
            free: 500 << 30,
        };
        assert_eq!(large.filling(false), None);
        assert_eq!(Disk { size: 0, free: 0 }.filling(false), None);
    }

    #[test]
    fn a_disk_is_reported_once_with_its_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let full = disks("a", dir.path(), &[], &["disk-filling/a".to_owned()], None);
        assert!(full.len() <= 1, "{full:?}");
        let absent = dir.path().join("absent");
        assert_eq!(disks("a", &absent, &[], &[], None), []);
    }
}
