//! A service's policy: its priority among other services, and its behaviour when its node is isolated.

mod plugin;

use std::collections::BTreeSet;

use dunlin_state::model::{NodeId, Opens, Policy, TagRange, Window, check_label, is_volume_name};

use super::read::View;
use super::report::Report;
use super::service::command;
use super::support::{FOLLOW, SINGLETON, UPDATE_GATE};
use crate::units::duration_ms;

/// Reads one key of `x-dunlin`. Returns `false` if it is not a policy key.
pub(super) fn read(report: &mut Report, name: &str, field: &View<'_>, policy: &mut Policy) -> bool {
    match name {
        "priority" => policy.priority = report.parsed(field, priority).unwrap_or_default(),
        "on_isolation" => {
            policy.stop_isolated_after_ms = report.parsed(field, isolation).unwrap_or_default();
        }
        "queue" => policy.queue = report.parsed(field, queue),
        "plugin" => policy.plugin = Some(Box::new(plugin::read(report, field))),
        "scheduler" => policy.scheduler = report.line(field).map(str::to_owned),
        "preemptible" => policy.preemptible = report.flag(field) == Some(true),
        "rebalance" => policy.rebalance = report.flag(field),
        "together" => policy.apart = report.flag(field) == Some(false),
        "disposable" => policy.disposable = inner_paths(report, field),
        "max_pause" => policy.max_pause_ms = report.parsed(field, pause),
        "quorum" => policy.quorum = report.parsed(field, group),
        "peers" => policy.peers.extend(report.parsed(field, group)),
        "update" => update(report, field, policy),
        "follow" => follow(report, field, policy),
        "singleton" => singleton(report, field, policy),
        _ => return false,
    }
    true
}

fn pause(text: &str) -> Result<u64, String> {
    match duration_ms(text)? {
        pause if Policy::PAUSE_MS.contains(&pause) => Ok(pause),
        _ => Err(format!("'{text}' is too short or too long; use 1s to 10m")),
    }
}

pub(super) fn inner_paths(report: &mut Report, view: &View<'_>) -> BTreeSet<String> {
    let items = report.list(view);
    let paths = items
        .iter()
        .filter_map(|item| report.parsed(item, inner_path));
    paths.collect()
}

fn inner_path(text: &str) -> Result<String, String> {
    match text.starts_with('/') {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "'{text}' is not an absolute path in the container, such as /var/cache"
        )),
    }
}

fn singleton(report: &mut Report, view: &View<'_>, policy: &mut Policy) {
    let mut named = false;
    for (name, field) in report.section(view, &SINGLETON) {
        match name {
            "voters" => {
                named = true;
                let items = report.list(&field);
                let voters = items.iter().filter_map(|item| report.parsed(item, voter));
                policy.voters = voters.collect();
                policy.chooses_voters = false;
                let count = items.len();
                if count.is_multiple_of(2) || count > Policy::MAX_VOTERS {
                    let text = format!("{count} voters have no clear majority");
                    report.fault_hint(&field, text, "name 1, 3, 5 or 7 nodes");
                }
            }
            _ => report.unhandled(&field),
        }
    }
    if !named && view.is_map() {
        let hint = "write 'voters:' with the ids of 3 nodes, as `dunlin nodes --json` shows them";
        report.fault_hint(view, "a singleton has no voters", hint);
    }
}

fn update(report: &mut Report, view: &View<'_>, policy: &mut Policy) {
    let (mut cron, mut timezone, mut lasts_ms) = (None, None, None);
    for (name, field) in report.section(view, &UPDATE_GATE) {
        match name {
            "window" => cron = report.line(&field).map(str::to_owned),
            "timezone" => timezone = report.line(&field).map(str::to_owned),
            "for" => lasts_ms = report.parsed(&field, duration_ms),
            "when" => policy.update_when = command(report, &field),
            _ => report.unhandled(&field),
        }
    }
    match (cron, lasts_ms) {
        (Some(cron), Some(lasts_ms)) => {
            let window = Window {
                opens: Opens::Cron {
                    cron,
                    timezone: timezone.unwrap_or_else(|| "UTC".to_owned()),
                },
                lasts_ms,
            };
            match dunlin_state::windows::check(std::slice::from_ref(&window)) {
                Ok(()) => policy.update_window = Some(Box::new(window)),
                Err(fault) => report.fault(view, fault.to_string()),
            }
        }
        (None, None) if timezone.is_none() => {}
        _ => report.fault_hint(
            view,
            "a window needs its opening and its length",
            "write for example 'window: 0 2 * * *' and 'for: 2h'",
        ),
    }
}

/// Voters are given by id, not by name, because a node cannot take over another node's id.
fn voter(text: &str) -> Result<NodeId, String> {
    text.parse().map_err(|_not_an_id| {
        format!("'{text}' is not the id of a node, as `dunlin nodes --json` shows it")
    })
}

/// Reads `follow`: an interval, or a mapping that contains one.
fn follow(report: &mut Report, view: &View<'_>, policy: &mut Policy) {
    if !view.is_map() {
        policy.follow_ms = report.parsed(view, interval);
        return;
    }
    let mut is_timed = false;
    for (name, field) in report.section(view, &FOLLOW) {
        match name {
            "every" => {
                is_timed = true;
                policy.follow_ms = report.parsed(&field, interval);
            }
            "tag" => policy.follow_tag = report.parsed(&field, range),
            _ => report.unhandled(&field),
        }
    }
    if !is_timed {
        let hint = "write 'every: 5m' beside the tag";
        report.fault_hint(
            view,
            "it does not say how often to check the registry",
            hint,
        );
    }
}

fn range(text: &str) -> Result<String, String> {
    TagRange::new(text).map(|_good| text.to_owned())
}

fn interval(text: &str) -> Result<u64, String> {
    let ms = duration_ms(text)?;
    match Policy::FOLLOW_MS.contains(&ms) {
        true => Ok(ms),
        false => Err(format!("'{text}' is not a time from 30s to 7 days")),
    }
}

fn priority(text: &str) -> Result<i32, String> {
    let most = Policy::MAX_PRIORITY;
    let priority = text.parse::<i32>().ok();
    priority
        .filter(|p| (-most..=most).contains(p))
        .ok_or_else(|| format!("'{text}' is not a priority from -{most} to {most}"))
}

/// `keep`, or `stop-after` and a time.
fn isolation(text: &str) -> Result<Option<u64>, String> {
    let wrong = || {
        format!("'{text}' is neither 'keep' nor 'stop-after' with a time, such as 'stop-after 30s'")
    };
    if text == "keep" {
        return Ok(None);
    }
    let time = text
        .strip_prefix("stop-after")
        .ok_or_else(wrong)?
        .trim_start();
    if time.is_empty() {
        return Err(wrong());
    }
    let ms = duration_ms(time)?;
    if ms > Policy::MAX_ISOLATED_MS {
        return Err(format!(
            "'{time}' is longer than a week; write 'keep' instead"
        ));
    }
    Ok(Some(ms))
}

fn group(text: &str) -> Result<String, String> {
    match is_volume_name(text) && text.len() <= 63 {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "'{text}' is neither 'false' nor a name of up to 63 letters, digits, '_', '-' and '.'"
        )),
    }
}

fn queue(name: &str) -> Result<String, String> {
    check_label("queue", name)
        .map(|()| name.to_owned())
        .map_err(|fault| fault.to_string())
}
