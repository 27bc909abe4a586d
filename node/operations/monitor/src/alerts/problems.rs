//! Detects problems that only this host can see, such as filling disks and late backups.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_base::clock::wall_millis;
use dunlin_base::twins::Twins;
use dunlin_core::data::remove::users;
use dunlin_core::data::{drain, pauses, protection};
use dunlin_core::engine::Engine;
use dunlin_core::verdict::rule;
use dunlin_state::model::human::size;
use dunlin_state::model::{
    Level, LogTarget, MAX_ALERT_NAME, Problem, ServiceKey, VolumeId, VolumeKind, alert_text,
};
use dunlin_storage::VolumeRoot;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::rules::Rules;
use super::sites::Sites;
use crate::Monitor;

/// Interval between checks. A full disk must be known before the crashes that it causes raise an alert.
const EVERY: Duration = Duration::from_secs(10);

/// Users' rules are compared at every third check, since they need all metrics.
const RULES_EVERY: u64 = 3;

/// The container engine is asked for its folders at every thirtieth check: the answer costs it several processes.
const FOLDERS_EVERY: u64 = 30;

/// Interval between checks of requests and certificates, if a service names a host.
const SITES: Duration = Duration::from_secs(2);

/// Interval between searches for changed rules, and for the log lines that they match.
const LINES: Duration = Duration::from_secs(2);

/// How long log shipping must fail before an alert fires. The target may only be restarting.
const UNSHIPPED: Duration = Duration::from_secs(300);

/// Disk usage, in percent, at which the alert fires, and below which it resolves.
const FILLING: u64 = 90;
const FINE: u64 = 87;

/// A larger disk with fewer free bytes raises the alert from a usage of [`HALF`]: pulls and restores need 256 MiB.
const LOW: u64 = 320 << 20;

/// A filling volume with fewer free bytes is full.
const FULL: u64 = 1 << 20;

/// A disk that is projected to be full within this many milliseconds raises an alert, provided that its usage has
/// reached the percentage below.
const SOON_MS: u64 = 2 * DAY_MS;
const HALF: u64 = 60;

/// A disk with this many free bytes never counts as filling up: a tenth of a large disk is still plenty.
const PLENTY: u64 = 100 << 30;

/// Milliseconds for which a volume is expected to lack a standby copy: its first one, or that of a drained node.
const EXPECTED_MS: u64 = 15 * 60_000;

pub(crate) const LIMIT_IGNORED: &str = "limit-ignored";
const DAY_MS: u64 = 86_400_000;

/// Reports problems until `stop` is cancelled. Users' rules apply only while there are alert receivers.
pub(crate) async fn watch(context: Monitor, stop: CancellationToken) {
    let mut rules = Rules::default();
    let (tested, mut network) = tokio::sync::watch::channel(Vec::new());
    let watching = async {
        let [mut tick, mut lines, mut requests] = [EVERY, LINES, SITES].map(interval);
        requests.set_missed_tick_behavior(MissedTickBehavior::Delay);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        lines.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut host, mut before, mut folders) = (Vec::new(), Vec::new(), Vec::new());
        let (mut sites, mut routes, mut checks) =
            (Sites::default(), context.traffic.routes.clone(), 0);
        let mut paths = context.path_problems.subscribe();
        let (mut plugins, mut raised) = (context.plugins.problems(), Vec::new());
        loop {
            let has_sites = sites.exist(&routes.borrow_and_update());
            tokio::select! {
                _ = requests.tick(), if has_sites => sites.look(&context).await,
                Ok(()) = routes.changed(), if !has_sites => continue,
                Ok(()) = network.changed() => {}
                Ok(()) = paths.changed() => {}
                Ok(()) = plugins.changed() => {
                    let open = plugins.borrow().values().flatten().cloned().collect();
                    raised = as_before(open, &raised);
                }
                _ = tick.tick() => {
                    let rules = (checks % RULES_EVERY == 0).then_some(&mut rules);
                    // Not at the first check, when the engine has not been found yet.
                    if checks % FOLDERS_EVERY == 1
                        && let Ok(disks) = timeout(SITES, context.runtimes.image_disks()).await
                    {
                        folders = disks.into_iter().map(|disk| disk.folder).collect();
                    }
                    checks += 1;
                    let found = look(&context, &host, rules, folders.clone()).await;
                    host = as_before(found, &host);
                }
                _ = lines.tick() => rules.search(&context).await,
            }
            let mut found: Vec<Problem> = host
                .iter()
                .chain(rules.problems())
                .chain(sites.problems())
                .chain(&raised)
                .chain(paths.borrow().iter())
                .chain(network.borrow().iter())
                .cloned()
                .collect();
            found.sort();
            found.dedup();
            if found != before && context.engine.problems(found.clone()).is_ok() {
                before = found;
            }
        }
    };
    stop.run_until_cancelled(futures::future::join(
        watching,
        crate::host_network::watch(&context, tested),
    ))
    .await;
    rules.close().await;
}

/// Keeps the previous text of ongoing problems. Otherwise every change of a number would be gossiped to all nodes.
pub(super) fn as_before(mut found: Vec<Problem>, before: &[Problem]) -> Vec<Problem> {
    for problem in &mut found {
        // These alerts have several causes, and advice for one that is over would mislead.
        let words = |one: &Problem| {
            [
                rule::UNPROTECTED,
                rule::DRAIN_BLOCKED,
                rule::NODE_REFUSED,
                rule::NODES_DISAGREE,
            ]
            .iter()
            .any(|rule| one.alert.starts_with(rule))
            .then(|| one.text.replace(|letter: char| letter.is_ascii_digit(), ""))
        };
        // Their figures are what a user acts on, and the engine holds them steady.
        let is_steady = [rule::LONG_PAUSE, rule::BACKUP_AT_RISK, rule::STATE_LARGE]
            .iter()
            .any(|rule| problem.alert.starts_with(rule));
        let is_same =
            |known: &&Problem| known.alert == problem.alert && words(known) == words(problem);
        if let Some(known) = before.iter().find(is_same).filter(|_| !is_steady) {
            problem.text.clone_from(&known.text);
        }
    }
    found
}

async fn look(
    context: &Monitor,
    before: &[Problem],
    rules: Option<&mut Rules>,
    of_engine: Vec<PathBuf>,
) -> Vec<Problem> {
    let known = before.to_vec();
    let asked = context.engine.ask(move |engine| {
        let volumes = engine.report().volumes.into_iter().map(|held| held.volume);
        let volumes = volumes.map(|volume| {
            let users = users(engine, &volume);
            (volume, users)
        });
        let mut late = unprotected(engine, &known, wall_millis());
        late.extend(engine.size_problem(&known));
        (engine.report().name, volumes.collect::<Vec<_>>(), late)
    });
    let Ok((node, volumes, late)) = asked.await else {
        return before.to_vec();
    };
    if let Some(rules) = rules {
        rules.look_at_figures(context).await;
    }
    let data_dir = context.info.data_dir.clone();
    let was_full: Vec<String> = before.iter().map(|problem| problem.alert.clone()).collect();
    let history = context.history.clone();
    let (name, now) = (node.clone(), wall_millis());
    let disks = tokio::task::spawn_blocking(move || {
        let full_in = history.disk_full_in(now);
        disks(
            &name,
            (&data_dir, &of_engine),
            &volumes,
            &was_full,
            full_in,
            Disk::of,
        )
    });
    let mut found = disks.await.unwrap_or_default();
    for find in [
        unverified,
        pauses::problems,
        undrained,
        forbidden,
        Engine::identity_problems,
        Engine::agreement_problems,
    ] {
        found.extend(context.engine.ask(find).await.unwrap_or_default());
    }
    found.extend(cloned(context, &node));
    found.extend(unshipped(context, &node));
    found.extend(unsaved(context, &node));
    if context.runtimes.offer().ignores_memory_limits {
        found.extend(context.engine.ask(unlimited).await.unwrap_or_default());
    }
    found.extend(late);
    found
}

fn unsaved(context: &Monitor, node: &str) -> Vec<Problem> {
    let targets = context.unsaved.borrow();
    let found = targets.iter().map(|(target, why)| {
        let text = format!(
            "{node} cannot save to {target}, so a recovery would lack settings or built images: {why}"
        );
        problem(format!("state-unsaved/{target}"), None, &text)
    });
    found.collect()
}

fn cloned(context: &Monitor, node: &str) -> Option<Problem> {
    Twins::of(&context.info.data_dir, context.node)
        .filter(|twins| twins.was_seen(wall_millis()))?;
    let text = format!("a clone of node {node} has run with its key within the last hour");
    let next = "switch the clone off, or empty its data directory";
    let found = problem(format!("{}/{node}", rule::NODE_CLONED), None, &text);
    Some(found.affecting(Vec::new(), Level::Warning, next))
}

/// Finds active volumes on this node that lack the standby copies or backups that they are set to have.
fn unprotected(engine: &Engine, before: &[Problem], now: u64) -> Vec<Problem> {
    let me = engine.me().node;
    let own = engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.node == me && copy.counts);
    let lapsed = own.filter_map(|copy| {
        let volume = &copy.held.volume;
        let found = protection::of(engine, volume, now)?;
        let rule = if found.is_late {
            "backup-late"
        } else {
            rule::UNPROTECTED
        };
        let (name, namespace) = (
            format!("{rule}/{volume}"),
            Some(volume.namespace().to_owned()),
        );
        let known = before.iter().find(|known| known.alert == name);
        let shown = dunlin_core::data::shown(engine, volume);
        let until = known.map_or(Some(now + EXPECTED_MS), Problem::expected_until);
        let passing = match &found.drained {
            Some(node) => Some(format!(
                "{shown} has fewer standby copies while {node} is drained"
            )),
            None => found
                .is_copying
                .then(|| format!("{shown} is getting its first standby copy")),
        };
        if let Some((text, until)) = passing
            .zip(until)
            .filter(|(_, until)| found.lapses.len() == 1 && now < *until)
        {
            return Some(problem(name, namespace, &text).expected(until));
        }
        let loss = found.safe_at.is_none().then(|| format!("; {}", found.loss));
        let text = format!(
            "{shown} lacks protection: {}{}",
            found.lapses.join("; "),
            loss.unwrap_or_default()
        );
        let next = format!("`dunlin volume inspect {shown}` shows its copies");
        (!found.lapses.is_empty()).then(|| {
            problem(name, namespace, &text).affecting(users(engine, volume), Level::Warning, &next)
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
        Some(
            problem(
                format!("backup-unverified/{volume}"),
                Some(volume.namespace().to_owned()),
                &text,
            )
            .affecting(
                users(engine, &volume),
                Level::Warning,
                &format!("make a new backup, then `dunlin backup verify {volume}`"),
            ),
        )
    });
    failed.collect()
}

/// Finds volumes that keep their replicas on this node although it is drained.
fn undrained(engine: &Engine) -> Vec<Problem> {
    let obstacles = drain::obstacles(engine, wall_millis()).into_iter();
    let problems = obstacles.map(
        |drain::Obstacle {
             volume,
             reason,
             next,
         }| {
            let text = format!(
                "the drain of {} cannot move {volume}: {reason}",
                engine.report().name
            );
            problem(
                format!("{}/{volume}", rule::DRAIN_BLOCKED),
                Some(volume.namespace().to_owned()),
                &text,
            )
            .affecting(users(engine, &volume), Level::Warning, &next)
        },
    );
    problems.collect()
}

/// Finds services on this node that the list of permitted images would keep from healing.
fn forbidden(engine: &Engine) -> Vec<Problem> {
    let desired = engine.desired();
    let Some(policy) = desired.trust.settings.images() else {
        return Vec::new();
    };
    let here = BTreeSet::from_iter(
        engine
            .report()
            .claims
            .into_iter()
            .map(|claim| claim.slot.service),
    );
    let problems = here.into_iter().filter_map(|key| {
        let why = policy.refusal(&desired.services.get(&key)?.spec)?;
        let found = problem(
            format!("image-forbidden/{key}"),
            Some(key.namespace().to_owned()),
            &format!("no node would start {key} again: {why}"),
        );
        Some(found.affecting(
            vec![key],
            Level::Warning,
            "deploy what `dunlin image permit` lists, or change that list",
        ))
    });
    problems.collect()
}

/// Finds the services whose memory limit this node's engine ignores.
fn unlimited(engine: &Engine) -> Option<Problem> {
    let report = engine.report();
    let containers = report
        .claims
        .into_iter()
        .filter(|claim| claim.container.is_some());
    let mut services = BTreeSet::from_iter(containers.map(|claim| claim.slot.service));
    services.retain(|key| {
        engine
            .desired()
            .services
            .get(key)
            .is_some_and(|service| service.spec.limit.memory > 0)
    });
    services.first()?;
    let node = report.name;
    let found = problem(
        format!("{LIMIT_IGNORED}/{node}"),
        None,
        &format!("containers on {node} run without their memory limits"),
    );
    Some(found.affecting(
        Vec::from_iter(services),
        Level::Warning,
        &format!("`dunlin doctor` on {node} says how to enforce them"),
    ))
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

/// Finds nearly full disks among those that hold the data directory, the volumes and the images.
fn disks(
    node: &str,
    (data_dir, of_engine): (&Path, &[PathBuf]),
    volumes: &[(VolumeId, Vec<ServiceKey>)],
    was_full: &[String],
    full_in: Option<u64>,
    measure: impl Fn(&Path) -> Option<(u64, Disk)>,
) -> Vec<Problem> {
    let root = VolumeRoot::below(data_dir);
    let daemon = (data_dir.to_owned(), None);
    let volumes = volumes
        .iter()
        .filter(|(volume, _)| volume.kind() != VolumeKind::PlainBind);
    let volumes = volumes.map(|used| (root.path(&used.0), Some(used)));
    let images = of_engine.iter().map(|folder| (folder.clone(), None));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for (path, volume) in std::iter::once(daemon).chain(volumes).chain(images) {
        let Some((id, disk)) = measure(&path) else {
            continue;
        };
        // Most volumes share the disk of the data directory.
        if !seen.insert(id) {
            continue;
        }
        let (rule, what, namespace) = match volume {
            Some((volume, _)) => (
                format!("volume-filling/{node}/{volume}"),
                format!("volume {volume} on node {node}"),
                Some(volume.namespace().to_owned()),
            ),
            None if path != data_dir => (
                format!("disk-filling/{node}{}", path.display()),
                format!("the disk of {} on node {node}", path.display()),
                None,
            ),
            None => (
                format!("disk-filling/{node}"),
                format!("the disk of node {node}"),
                None,
            ),
        };
        let soon = full_in.filter(|full| path == data_dir && *full < SOON_MS);
        let text = match (disk.filling(was_full.contains(&rule)), soon) {
            (Some(used), _) => format!("{what} is {used} % full: {} are left", size(disk.free)),
            (None, Some(full)) if disk.used().is_some_and(|used| used >= HALF) => {
                let hours = full / 3_600_000;
                format!("{what} will be full in {hours} hours if it fills up as in the last days")
            }
            (None, _) => continue,
        };
        let users = volume.map(|(_, users)| users.clone()).unwrap_or_default();
        let next = "free space there, or enlarge the disk";
        if let Some((volume, _)) = volume.filter(|_| disk.free < FULL) {
            let full = problem(
                format!("{}/{node}/{volume}", rule::VOLUME_FULL),
                namespace.clone(),
                &format!("{what} is full"),
            );
            found.push(full.affecting(users.clone(), Level::Degraded, next));
        }
        found.push(problem(rule, namespace, &text).affecting(users, Level::Warning, next));
    }
    found
}

struct Disk {
    size: u64,
    free: u64,
}

impl Disk {
    /// The ID and the space of a path's file system.
    fn of(path: &Path) -> Option<(u64, Self)> {
        let space = rustix::fs::statvfs(path).ok()?;
        // As for `df`, space that is reserved for root is neither used nor free.
        let size = space
            .f_blocks
            .saturating_sub(space.f_bfree)
            .saturating_add(space.f_bavail);
        let [size, free] =
            [size, space.f_bavail].map(|blocks| blocks.saturating_mul(space.f_frsize));
        Some((space.f_fsid, Self { size, free }))
    }

    /// The percentage in use.
    fn used(&self) -> Option<u64> {
        let free = self.free.saturating_mul(100).checked_div(self.size)?;
        Some(100 - free.min(100))
    }

    /// The percentage in use, if it has reached the alert threshold.
    fn filling(&self, before: bool) -> Option<u64> {
        let used = self.used()?;
        let limit = if before { FINE } else { FILLING };
        let low = if before { LOW + LOW / 8 } else { LOW };
        let is_low = self.free < low && self.size > low && used >= HALF;
        (is_low || used >= limit && self.free < PLENTY).then_some(used)
    }
}

pub(crate) fn problem(mut alert: String, namespace: Option<String>, text: &str) -> Problem {
    // Other nodes would refuse the whole register.
    alert.truncate(alert.floor_char_boundary(MAX_ALERT_NAME));
    Problem {
        alert,
        namespace,
        text: alert_text(text),
        impact: None,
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
        let small = |free: u64| Disk {
            size: 900 << 20,
            free: free << 20,
        };
        assert_eq!(small(200).filling(false), Some(78));
        assert_eq!(small(340).filling(false), None);
        assert_eq!(small(340).filling(true), Some(63));
        assert_eq!(Disk { size: 0, free: 0 }.filling(false), None);
    }

    #[test]
    fn a_disk_is_reported_once_with_its_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let full = disks(
            "a",
            (dir.path(), &[]),
            &[],
            &["disk-filling/a".to_owned()],
            None,
            Disk::of,
        );
        assert!(full.len() <= 1, "{full:?}");
        let absent = dir.path().join("absent");
        assert_eq!(disks("a", (&absent, &[]), &[], &[], None, Disk::of), []);
    }

    #[test]
    fn a_filling_disk_of_images_is_reported_once_by_its_folder() {
        let folders = ["/data/docker", "/images/content", "/images/snapshots"].map(PathBuf::from);
        let found = disks(
            "a",
            (Path::new("/data"), &folders),
            &[],
            &[],
            None,
            |path| {
                let (id, free) = if path.starts_with("/data") {
                    (1, 50)
                } else {
                    (2, 5)
                };
                Some((id, Disk { size: 100, free }))
            },
        );
        assert_eq!(
            (found.len(), found[0].alert.as_str()),
            (1, "disk-filling/a/images/content")
        );
        assert!(found[0].text.contains("95 % full"), "{found:?}");
    }
}
