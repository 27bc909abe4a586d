//! How long copies and backups may pause the writers of volumes, and what is wrong with the pauses on this node.

use std::collections::BTreeSet;

use dunlin_state::model::{
    Level, MAX_ALERT_NAME, Problem, ServiceKey, Standby, VolumeId, alert_text,
};

use super::backups::ProjectSet;
use super::remove::users;
use crate::cluster::volumes::copied::setting;
use crate::cluster::volumes::costs::{Cost, pause_of};
use crate::engine::Engine;
use crate::planning::standby::Copied;
use crate::verdict::rule;

/// Clients wait during a pause, and most give up after 30 s.
const DEFAULT_LIMIT_MS: u64 = 10_000;
/// A pause of this percentage of its limit will soon exceed it.
const NEAR_LIMIT: u64 = 70;

/// The longest pause of these volumes' writers, in milliseconds. They share it, so the largest setting counts.
pub fn limit_ms(engine: &Engine, volumes: &[VolumeId]) -> u64 {
    let users = volumes.iter().flat_map(|volume| users(engine, volume));
    let limits = users.filter_map(|key| {
        engine
            .desired()
            .services
            .get(&key)?
            .spec
            .policy
            .max_pause_ms
    });
    limits.max().unwrap_or(DEFAULT_LIMIT_MS)
}

/// The advice for a pause that needs this long. Its steps are coarse, so that all who measure the pause advise the same.
pub fn allow(service: &ServiceKey, needed_ms: u64) -> String {
    let steps = [
        (15_000, "30s"),
        (30_000, "1m"),
        (60_000, "2m"),
        (150_000, "5m"),
    ];
    let step = steps.into_iter().find(|(most, _)| needed_ms <= *most);
    let (limit, service) = (step.map_or("10m", |(_, limit)| limit), service.name());
    format!("set 'max_pause: {limit}' under 'x-dunlin' of the service {service}")
}

fn asks_for_tracking(engine: &Engine, volume: &VolumeId) -> bool {
    setting(engine.cluster(), engine.desired(), volume)
        .is_some_and(|(_, standby)| standby.track_blocks)
}

/// A tracker that has missed a write is not trusted again.
pub fn tracks_blocks(engine: &Engine, volume: &VolumeId) -> bool {
    asks_for_tracking(engine, volume) && !engine.costs().of([volume]).any(|cost| cost.has_missed)
}

/// The sets on this node that have a schedule or a backup.
pub fn saved_sets(engine: &Engine) -> BTreeSet<Vec<VolumeId>> {
    let (me, all) = (engine.me().node, engine.volumes().into_iter());
    let own = all
        .filter(|copy| copy.counts && copy.node == me)
        .map(|copy| copy.held);
    let saved =
        own.filter(|held| held.backup.is_some() || engine.backup_policy(&held.volume).is_some());
    let sets = saved.filter_map(|held| ProjectSet::of(engine, &held.volume).hosts.remove(&me));
    sets.map(Vec::from_iter).collect()
}

pub fn problems(engine: &Engine) -> Vec<Problem> {
    let problem = |rule: &str, volumes: &[VolumeId], (text, next): (String, String)| {
        let mut alert = format!("{rule}/{}", volumes.first()?);
        alert.truncate(alert.floor_char_boundary(MAX_ALERT_NAME));
        let problem = Problem {
            alert,
            namespace: Some(volumes[0].namespace().to_owned()),
            text: alert_text(&text),
            impact: None,
        };
        Some(problem.affecting(users(engine, &volumes[0]), Level::Warning, &next))
    };
    let mut found = Vec::new();
    for copied in engine.copied() {
        let volumes = Vec::from_iter(copied.volumes.iter().cloned());
        found.extend(
            long_pause(engine, &copied, &volumes)
                .and_then(|said| problem(rule::LONG_PAUSE, &volumes, said)),
        );
        for volume in volumes
            .into_iter()
            .filter(|volume| asks_for_tracking(engine, volume) && !tracks_blocks(engine, volume))
        {
            let text = format!(
                "the standby copies of {} lacked a write for up to an hour, and are mended now",
                super::shown(engine, &volume)
            );
            let next = "remove 'track_blocks', which has missed the write, and report this fault"
                .to_owned();
            found.extend(problem(rule::MISSED_WRITE, &[volume], (text, next)));
        }
    }
    for set in saved_sets(engine) {
        found.extend(
            backup_at_risk(engine, &set).and_then(|said| problem(rule::BACKUP_AT_RISK, &set, said)),
        );
    }
    found
}

fn names(engine: &Engine, volumes: &[VolumeId]) -> String {
    match &Vec::from_iter(volumes.iter().map(|volume| super::shown(engine, volume)))[..] {
        [first, more @ ..] if more.len() > 1 => format!("{first} and {} other volumes", more.len()),
        all => all.join(" and "),
    }
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1e3)
}

/// The fault and the next step, if refreshes exceed their budget or approach the longest pause.
fn long_pause(engine: &Engine, copied: &Copied, volumes: &[VolumeId]) -> Option<(String, String)> {
    let (pause, every) = (pause_of(engine.cluster(), volumes), copied.standby.every_ms);
    let (limit, costs) = (limit_ms(engine, volumes), || engine.costs().of(volumes));
    let needed = pause.saturating_mul(Standby::PAUSE_SHARE);
    let is_near = pause * 100 >= limit * NEAR_LIMIT;
    // A refresh that fails for its pause is repeated only after ever longer waits.
    if pause < limit && !(costs().any(Cost::is_established) && (needed > every || is_near)) {
        return None;
    }
    let (service, standby) = setting(engine.cluster(), engine.desired(), volumes.first()?)?;
    let cost = format!(
        "standby copies pause the writers of {} for {}",
        names(engine, volumes),
        seconds(pause)
    );
    let (text, step) = match (
        is_near,
        standby.stretches() && every >= standby.interval(u64::MAX),
    ) {
        (true, _) => (
            format!("{cost}, and fail beyond {}", seconds(limit)),
            allow(&service, pause),
        ),
        (false, is_stretched) => (
            format!(
                "{cost} every {} s, which is {} % of the time",
                every / 1_000,
                (pause * 100).div_ceil(every)
            ),
            match is_stretched {
                true => format!(
                    "set 'max_age: {}m' under 'standby', so that refreshes can be rarer",
                    (2 * needed).div_ceil(60_000)
                ),
                false => format!(
                    "set 'every: {}s' under 'standby', or remove 'every'",
                    (needed + needed / 4).div_ceil(1_000)
                ),
            },
        ),
    };
    let other = match costs().find_map(|cost| cost.untracked.as_ref()) {
        Some(why) => format!("; 'track_blocks' has no effect here: {why}"),
        None if volumes
            .iter()
            .any(|volume| asks_for_tracking(engine, volume)) =>
        {
            String::new()
        }
        None => "; for large files, 'track_blocks: true' (a preview) shortens the pause".to_owned(),
    };
    Some((text, step + &other))
}

fn backup_at_risk(engine: &Engine, volumes: &[VolumeId]) -> Option<(String, String)> {
    let (costs, limit) = (|| engine.costs().of(volumes), limit_ms(engine, volumes));
    // The volumes of stopped services are read in place.
    let runs = |key: &ServiceKey| {
        engine
            .desired()
            .services
            .get(key)
            .is_some_and(|service| service.running)
    };
    let service = volumes
        .iter()
        .flat_map(|volume| users(engine, volume))
        .find(runs)?;
    if costs().any(|cost| cost.lacks_room) {
        let (set, node) = (names(engine, volumes), engine.report().name);
        let text = format!(
            "a backup first copies {set} on {node}, whose disk has little or no room for that"
        );
        let next = "free space, give a large volume 'backup: {alone: true}', or use Btrfs or XFS";
        return Some((text, next.to_owned()));
    }
    let pause = costs()
        .map(Cost::backup_ms)
        .max()
        .filter(|pause| pause * 100 >= limit * NEAR_LIMIT)?;
    let text = format!(
        "a backup of {} needs a pause of about {}, and fails beyond {}",
        names(engine, volumes),
        seconds(pause),
        seconds(limit)
    );
    Some((text, allow(&service, pause)))
}
