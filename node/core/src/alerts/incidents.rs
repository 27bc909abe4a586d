//! Decides when a fault opens an alert, and when that alert ends.
//!
//! An alert keeps the name that it was opened with. It stands for all later outages of its service, and ends only when
//! the service has been well for a while. Only a degraded service that goes down gets a second alert.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::{
    Finding, Impact, ItemKey, Level, NodeId, Notice, NoticeStage, Phrase, Receiver, ServiceKey,
};
use dunlin_trust::PublicKey;

use super::notices::{Next, first_episode};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::verdict::{Fault, Faults, rule, split};

/// Milliseconds without a fault until it has ended. A crashing replica is ready for half of that at most.
const CALM_MS: u64 = 20_000;

/// Milliseconds for which an alert stays open after its fault, while the services that it has affected recover. Those
/// that still fail then get an alert of their own.
const RECOVERY_MS: u64 = 120_000;

/// Milliseconds between evaluations while time alone can change their result.
const RECHECK_MS: u64 = 5_000;

/// Milliseconds for which a degraded service must be down until that raises its own alert.
const WORSE_MS: u64 = 30_000;

#[derive(Debug)]
struct Firing {
    fault: Fault,
    since: u64,
    /// When the fault was first missing.
    gone: Option<u64>,
    /// The receivers that have got it. A node calls every alert solved that it cannot see itself, and two nodes
    /// would take turns for ever.
    reported: Vec<ItemKey>,
}

#[derive(Debug, Default)]
pub(super) struct Incidents {
    firing: BTreeMap<String, Firing>,
    /// For open alerts that no longer fire: since when.
    ended: BTreeMap<ItemKey, BTreeMap<String, u64>>,
    /// The first evaluation. This node cannot know how long a fault was missing before.
    began: Option<u64>,
    /// The services whose open alert says that they are degraded.
    degraded: BTreeSet<String>,
}

impl Incidents {
    pub(super) fn is_firing(&self, alert: &str) -> bool {
        self.find(alert).is_some()
    }

    pub(super) fn namespace_of(&self, alert: &str) -> Option<String> {
        self.find(alert)?.fault.namespace.clone()
    }

    fn find(&self, alert: &str) -> Option<&Firing> {
        match split(alert) {
            (rule, service) if rule::OUTAGES.contains(&rule) => rule::OUTAGES
                .iter()
                .find_map(|rule| self.firing.get(&format!("{rule}/{service}"))),
            _ => self.firing.get(alert),
        }
    }

    pub(super) fn observe(&mut self, mut found: Faults, receivers: &[&ItemKey], now: u64) {
        self.began.get_or_insert(now);
        found.extend(self.worsened(&found));
        self.ended
            .retain(|receiver, _| receivers.contains(&receiver));
        self.firing.retain(|name, firing| {
            firing
                .reported
                .retain(|receiver| receivers.contains(&receiver));
            found.contains_key(name) || *firing.gone.get_or_insert(now) + CALM_MS > now
        });
        for (name, mut fault) in found {
            let known = self.firing.remove(&name);
            // A crashing replica may be ready for a moment, and is still the cause.
            let cause = known
                .as_ref()
                .and_then(|known| known.fault.finding.cause.clone());
            let pauses = |cause: &String| {
                self.firing
                    .get(cause)
                    .is_some_and(|cause| cause.gone.is_some())
            };
            fault.finding.cause = fault.finding.cause.or(cause.filter(pauses));
            let counting = known.as_ref().filter(|known| known.fault.after.is_some());
            let since = counting.map_or(now, |known| known.since);
            let reported = known.map(|known| known.reported).unwrap_or_default();
            self.firing.insert(
                name,
                Firing {
                    fault,
                    since,
                    gone: None,
                    reported,
                },
            );
        }
    }

    /// The faults for services that were reported as degraded, and are down now.
    fn worsened(&mut self, found: &Faults) -> Faults {
        let firing = &self.firing;
        self.degraded.retain(|service| {
            rule::OUTAGES
                .iter()
                .any(|rule| firing.contains_key(&format!("{rule}/{service}")))
        });
        let down = found.iter().filter(|(name, fault)| {
            let (rule, service) = split(name);
            fault.finding.level == Level::Down
                && fault.finding.cause.is_none()
                && fault.finding.expected_until.is_none()
                && rule::OUTAGES.contains(&rule)
                && self.degraded.contains(service)
        });
        down.map(|(name, fault)| {
            let mut fault = Fault {
                after: Some(WORSE_MS),
                upstream: BTreeSet::new(),
                ..fault.clone()
            };
            fault.finding.name = format!("{}/{}", rule::DOWN, split(name).1);
            (fault.finding.name.clone(), fault)
        })
        .collect()
    }

    /// When to evaluate again, even if nothing changes.
    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        let times =
            self.firing
                .values()
                .filter_map(|firing| match (firing.gone, firing.fault.after) {
                    (Some(gone), _) => Some(gone + CALM_MS),
                    (None, Some(after)) => Some(firing.since + after),
                    (None, None) => (!firing.fault.upstream.is_empty()).then_some(now + RECHECK_MS),
                });
        let ended = self
            .ended
            .values()
            .flat_map(BTreeMap::values)
            .map(|at| (at + RECOVERY_MS).min(now + RECHECK_MS));
        times
            .chain(ended)
            .chain(self.began.map(|at| at + CALM_MS))
            .filter(|at| *at > now)
            .min()
    }

    /// The messages that a receiver needs. `last` has the last message about each alert.
    pub(super) fn outstanding(
        &mut self,
        receiver: &ItemKey,
        last: &BTreeMap<&str, Notice>,
        view: &ClusterView,
        Now { mono: now, wall }: Now,
    ) -> Vec<(String, Next)> {
        let open: Vec<&Notice> = last.values().filter(|notice| !notice.solved).collect();
        let ended = self.note_open(receiver, &open, now);
        let has_own = |fault: &Fault| {
            open.iter()
                .any(|notice| is_same_outage(&notice.alert, &fault.finding.name))
        };
        let covers = |alert: &str, fault: &Fault| {
            let is_recovering = ended.get(alert).is_some_and(|at| now < at + RECOVERY_MS);
            is_same_outage(alert, &fault.finding.name)
                || is_recovering
                    && origin(alert).is_some_and(|origin| fault.upstream.contains(origin))
                    && !has_own(fault)
        };
        let hears =
            |firing: &Firing| Receiver::hears_of(receiver, firing.fault.namespace.as_deref());
        let mut messages = Vec::new();
        for (name, firing) in self.firing.iter().filter(|(_, firing)| hears(firing)) {
            let fault = &firing.fault;
            let is_due = firing.gone.is_none()
                && fault.after.is_some_and(|after| firing.since + after <= now);
            let cause = fault
                .finding
                .cause
                .as_ref()
                .and_then(|cause| self.firing.get(cause));
            let is_covered = || {
                open.iter()
                    .any(|notice| notice.alert == *name || covers(&notice.alert, fault))
            };
            let is_reported =
                firing.reported.contains(receiver) && last.contains_key(name.as_str());
            let is_news = open.iter().any(|notice| is_renewed(notice, fault));
            if is_due && !cause.is_some_and(hears) && (is_news || !is_reported && !is_covered()) {
                let last = last.get(name.as_str());
                let episode = last.map_or_else(
                    || first_episode(wall),
                    |last| last.episode.saturating_add(1),
                );
                messages.push((
                    name.clone(),
                    Next {
                        episode,
                        solved: false,
                        text: text(&fault.finding),
                    },
                ));
            }
        }
        let is_settled = self.began.is_some_and(|at| at + CALM_MS <= now);
        for notice in open
            .iter()
            .filter(|notice| is_settled && notice.stage == NoticeStage::Sent)
        {
            let alert = notice.alert.as_str();
            let mut faults = self.firing.values().map(|firing| &firing.fault);
            let lasts = self.is_firing(alert)
                || faults
                    .any(|fault| covers(alert, fault) || continues(alert, &fault.finding.name));
            if let Some(text) = closing(notice, view).filter(|_| !lasts) {
                messages.push((
                    notice.alert.clone(),
                    Next {
                        episode: notice.episode,
                        solved: true,
                        text,
                    },
                ));
            }
        }
        messages
    }

    /// Records which faults the receiver has got. Returns its open alerts whose fault is missing, and since when.
    fn note_open(
        &mut self,
        receiver: &ItemKey,
        open: &[&Notice],
        now: u64,
    ) -> BTreeMap<String, u64> {
        let before = self.ended.remove(receiver).unwrap_or_default();
        let mut ended = BTreeMap::new();
        for notice in open {
            let alert = &notice.alert;
            let firing = self
                .firing
                .get_mut(alert)
                .filter(|firing| firing.gone.is_none());
            if let Some(firing) = firing {
                if notice.stage == NoticeStage::Sent && !firing.reported.contains(receiver) {
                    firing.reported.push(receiver.clone());
                    let (rule, service) = split(alert);
                    if rule::OUTAGES.contains(&rule)
                        && firing.fault.finding.level == Level::Degraded
                    {
                        self.degraded.insert(service.to_owned());
                    }
                }
            } else if !self
                .firing
                .iter()
                .any(|(name, firing)| firing.gone.is_none() && is_same_outage(alert, name))
            {
                ended.insert(alert.clone(), before.get(alert).copied().unwrap_or(now));
            }
        }
        self.ended.insert(receiver.clone(), ended.clone());
        ended
    }
}

fn is_renewed(
    notice: &Notice,
    Fault {
        finding,
        renews_alert,
        ..
    }: &Fault,
) -> bool {
    *renews_alert
        && notice.alert == finding.name
        && notice.stage == NoticeStage::Sent
        && !notice.text.starts_with(&finding.title)
}

fn is_same_outage(one: &str, other: &str) -> bool {
    let (one, other) = (split(one), split(other));
    one.1 == other.1 && rule::OUTAGES.contains(&one.0) && rule::OUTAGES.contains(&other.0)
}

/// Whether a warning has ended only because its subject has got worse, or is being changed.
fn continues(alert: &str, fault: &str) -> bool {
    let (alert, fault) = (split(alert), split(fault));
    if (alert.0, fault.0) == (rule::REGISTRY, rule::REGISTRY) {
        // A missing tag cannot be seen while its whole registry fails.
        return split(alert.1).0 == fault.1;
    }
    alert.1 == fault.1
        && match alert.0 {
            // The store may fail a write before a probe has found the cause.
            rule::DISK_FULL => fault.0 == rule::DISK_FAILING,
            rule::CERTIFICATE_ENDING => fault.0 == rule::CERTIFICATE_INVALID,
            rule::UPDATE_FAILED | rule::UNHEALTHY => {
                fault.0 == rule::UPDATING || rule::OUTAGES.contains(&fault.0)
            }
            _ => false,
        }
}

/// The service or node of an alert that can make other services fail, as [`Fault::upstream`] names it.
fn origin(alert: &str) -> Option<&str> {
    match split(alert) {
        (rule::NODE_LOST | rule::DISK_FULL | rule::DISK_FAILING, node) => Some(node),
        // Only its own project: otherwise it would hide every outage on the node.
        (rule::VOLUME_FULL, subject) => subject.rsplit_once('/').map(|(place, _)| place),
        (rule, service) => rule::OUTAGES.contains(&rule).then_some(service),
    }
}

fn text(finding: &Finding) -> String {
    let mut text = finding.to_string();
    let lines = &finding.last_lines[finding.last_lines.len().saturating_sub(Impact::MAX_LINES)..];
    if !lines.is_empty() {
        text += &format!("; its log ends with: {}", lines.join(" / "));
    }
    for (label, next) in finding.advice() {
        text += &format!("; {label}: {next}");
    }
    text
}

/// The text that closes an alert without a fault; `None` while its node is still away, or this one is cut off.
fn closing(notice: &Notice, view: &ClusterView) -> Option<String> {
    let (rule, subject) = split(&notice.alert);
    if rule == rule::NODE_LOST {
        let node = subject.parse::<NodeId>().ok()?;
        if has_left(node, view) {
            // Its register, and so its name, may be gone.
            let (node, _) = Phrase::NodeLost
                .around(&notice.text)
                .unwrap_or((&notice.text, ""));
            return Some(format!("{node} is no longer a member"));
        }
        return (view.cluster.health(node) == NodeHealth::Alive).then(|| notice.text.clone());
    }
    let is_own = [rule::DISK_FILLING, rule::DISK_FULL, rule::DISK_FAILING].contains(&rule)
        && subject.split('/').next() == Some(&view.name(view.me()));
    if !is_own && !view.isolation.is_over() {
        // The fault may go on where this node cannot see it.
        return None;
    }
    let others = [
        rule::DOWN,
        rule::JOB_FAILED,
        rule::INPUT_MISSING,
        rule::UPDATE_FAILED,
        rule::UNHEALTHY,
        rule::PORT_CLOSED,
    ];
    let key = subject
        .parse::<ServiceKey>()
        .ok()
        .filter(|_| rule::OUTAGES.contains(&rule) || others.contains(&rule));
    Some(match key.map(|key| view.desired.services.get(&key)) {
        Some(None) => format!("{subject} was removed, which closes its alert"),
        Some(Some(service)) if !service.running => {
            format!("{subject} was stopped, which closes its alert")
        }
        _ => notice.text.clone(),
    })
}

fn has_left(node: NodeId, view: &ClusterView) -> bool {
    view.cluster.health(node) == NodeHealth::Left
        || view
            .desired
            .trust
            .revoked
            .contains_key(&PublicKey(*node.as_bytes()))
}
