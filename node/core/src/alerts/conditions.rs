//! Derives alert conditions from this node's view of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    Availability, Claim, Mode, NodeId, NodeReport, Outcome, Phase, ServiceKey, Slot, alert_text,
};

use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;

/// Milliseconds for which a service may be unready before it raises an alert: most such cases are transient.
const UNREADY_MS: u64 = 60_000;

/// Milliseconds without the fault before it counts as resolved.
const CALM_MS: u64 = 10_000;

/// Like `CALM_MS`, for crash loops: a crashing replica runs between two crashes, eventually for minutes.
const CALM_CRASHES_MS: u64 = 300_000;

/// Milliseconds for which a failed job run is recent enough for an alert.
const JOB_RECENT_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) text: String,
    /// The namespace of the affected service.
    pub(super) namespace: Option<String>,
    /// Milliseconds for which the condition must hold before an alert is sent.
    pub(super) after: u64,
    /// Milliseconds for which the condition must be absent to count as resolved.
    pub(super) calm: u64,
}

/// All current conditions, by name: `RULE/SUBJECT`.
pub(super) type Conditions = BTreeMap<String, Condition>;

pub(super) fn all(view: &ClusterView, now: Now) -> Conditions {
    let mut found = Conditions::new();
    lost_nodes(view, &mut found);
    replicas(view, &mut found);
    failed_jobs(&view.desired, now, &mut found);
    for register in view.cluster.registers() {
        // The problems that a gone node reported last still need attention.
        for problem in &register.report.problems {
            let condition = Condition {
                text: alert_text(&problem.text),
                namespace: problem.namespace.clone(),
                after: 0,
                calm: CALM_MS,
            };
            found.insert(problem.alert.clone(), condition);
        }
    }
    found
}

/// Whether an alert is obsolete because its subject was removed or stopped.
pub(super) fn is_pointless(alert: &str, view: &ClusterView) -> bool {
    let (rule, subject) = alert.split_once('/').unwrap_or((alert, ""));
    match rule {
        LOST => {
            let node = subject.parse::<NodeId>().ok();
            let known = node.filter(|node| view.cluster.register(*node).is_some());
            known.is_none_or(|node| view.cluster.health(node) == NodeHealth::Left)
        }
        UNREADY | CRASHES | JOB => !service(subject, &view.desired).is_some_and(|s| s.running),
        _ => false,
    }
}

/// Whether an alert that no longer fires is known to be resolved.
pub(super) fn is_solved(alert: &str, view: &ClusterView) -> bool {
    let (rule, subject) = alert.split_once('/').unwrap_or((alert, ""));
    match rule {
        LOST => {
            let node = subject.parse::<NodeId>();
            node.is_ok_and(|node| view.cluster.health(node) == NodeHealth::Alive)
        }
        UNREADY | CRASHES => !is_pointless(alert, view),
        JOB => service(subject, &view.desired).is_some_and(|job| {
            let last = last_end(job);
            last.is_some_and(|(outcome, ..)| outcome == Outcome::Succeeded)
        }),
        _ => true,
    }
}

const LOST: &str = "node-lost";
const UNREADY: &str = "service-unready";
const CRASHES: &str = "crash-loop";
const JOB: &str = "job-failed";

fn service<'a>(key: &str, desired: &'a Desired) -> Option<&'a Service> {
    desired.services.get(&key.parse::<ServiceKey>().ok()?)
}

fn lost_nodes(view: &ClusterView, found: &mut Conditions) {
    for (id, node) in view.cluster.nodes() {
        let Some(register) = &node.register else {
            continue;
        };
        let intent = view.desired.nodes.get(&id);
        let is_worked_on = intent.is_some_and(|i| i.availability == Availability::Drained);
        if node.health != NodeHealth::Gone || is_worked_on {
            continue;
        }
        let name = &register.report.name;
        let replicas = fate(view, &register.report);
        let condition = Condition {
            text: alert_text(&format!("node {name} does not answer{replicas}")),
            namespace: None,
            after: 0,
            calm: CALM_MS,
        };
        found.insert(format!("{LOST}/{id}"), condition);
    }
}

/// Says what happens to the replicas of a lost node.
fn fate(view: &ClusterView, report: &NodeReport) -> String {
    let has_data = |claim: &&Claim| {
        let service = view.desired.services.get(&claim.slot.service);
        let mounts = service
            .into_iter()
            .flat_map(|service| &service.spec.volumes);
        let mut volumes = mounts.filter_map(|mount| mount.pinning(&claim.slot));
        !claim.phase.has_ended() && volumes.any(|volume| !volume.is_anonymous())
    };
    let tied = report.claims.iter().filter(has_data);
    let tied: BTreeSet<String> = tied.map(|claim| claim.slot.service.to_string()).collect();
    match (report.replicas(), Vec::from_iter(tied).join(", ").as_str()) {
        (0, _) => String::new(),
        (1, "") => "; it ran 1 replica".to_owned(),
        (count, "") => format!("; it ran {count} replicas"),
        (_, tied) => format!("; it has the data of {tied}"),
    }
}

/// Summarises the live nodes' claims for a service.
#[derive(Default)]
struct Tally<'a> {
    /// Slots that serve or have completed.
    well: BTreeSet<u32>,
    unready: u32,
    crashing: Option<(&'a str, &'a Claim)>,
}

fn replicas(view: &ClusterView, found: &mut Conditions) {
    let mut tallies: BTreeMap<&ServiceKey, Tally<'_>> = BTreeMap::new();
    for (_, node) in view.cluster.nodes() {
        let Some(register) = node
            .register
            .as_ref()
            .filter(|_| node.health.holds_claims())
        else {
            continue;
        };
        for claim in &register.report.claims {
            let tally = tallies.entry(&claim.slot.service).or_default();
            if claim.phase == Phase::CrashLoop {
                tally.crashing = Some((&register.report.name, claim));
            }
            let is_well = claim.ready || claim.phase == Phase::Completed;
            match claim.slot.slot {
                Slot::Replica(index) if is_well => {
                    tally.well.insert(index);
                }
                Slot::Replica(_) => {}
                Slot::Node(_) => tally.unready += u32::from(!is_well),
            }
        }
    }
    for (key, service) in &view.desired.services {
        if !service.running || service.is_job() || service.jobs.run.is_some() {
            continue;
        }
        let none = Tally::default();
        let tally = tallies.get(key).unwrap_or(&none);
        let (rule, text, after, calm) = match (tally.crashing, lacking(service, tally)) {
            (Some((node, claim)), _) => (CRASHES, crash(key, node, claim), 0, CALM_CRASHES_MS),
            (None, Some(lacking)) => (UNREADY, format!("{key}: {lacking}"), UNREADY_MS, CALM_MS),
            (None, None) => continue,
        };
        let condition = Condition {
            text: alert_text(&text),
            namespace: Some(key.namespace().to_owned()),
            after,
            calm,
        };
        found.insert(format!("{rule}/{key}"), condition);
    }
}

fn lacking(service: &Service, tally: &Tally<'_>) -> Option<String> {
    if service.spec.mode == Mode::Global {
        return match tally.unready {
            0 => None,
            1 => Some("its replica on one node is not ready".to_owned()),
            n => Some(format!("its replicas on {n} nodes are not ready")),
        };
    }
    let wanted = service.wanted_replicas();
    let closed = service.closed_slots();
    let is_well = |slot: &u32| tally.well.contains(slot) || closed.contains(slot);
    let well = (0..wanted).filter(is_well).count();
    (well < wanted as usize).then(|| match wanted {
        1 => "its replica is not ready".to_owned(),
        _ => format!("{well} of {wanted} replicas are ready"),
    })
}

fn crash(key: &ServiceKey, node: &str, claim: &Claim) -> String {
    let exit = claim.last_exit.as_ref();
    let how = exit.map_or_else(String::new, |exit| match exit.oom {
        true => ": it exceeds its memory limit".to_owned(),
        false => format!(": exit code {}", exit.code),
    });
    let word = exit.and_then(|exit| exit.last_words.last());
    let word = word.map_or_else(String::new, |word| format!("; its log ends with: {word}"));
    format!("{key} crashes again and again on node {node}{how}{word}")
}

fn failed_jobs(desired: &Desired, now: Now, found: &mut Conditions) {
    for (key, job) in &desired.services {
        if !job.is_job() || !job.running {
            continue;
        }
        let Some((Outcome::Failed, at, reason)) = last_end(job) else {
            continue;
        };
        if at.saturating_add(JOB_RECENT_MS) < now.wall {
            continue;
        }
        let why = reason.map_or_else(String::new, |reason| format!(": {reason}"));
        let condition = Condition {
            text: alert_text(&format!("job {key} has failed{why}")),
            namespace: Some(key.namespace().to_owned()),
            after: 0,
            calm: 0,
        };
        found.insert(format!("{JOB}/{key}"), condition);
    }
}

/// The outcome, end time and reason of the last finished run.
fn last_end(job: &Service) -> Option<(Outcome, u64, Option<&str>)> {
    let ends = job.jobs.runs.values().filter_map(|run| run.result.as_ref());
    let ends = ends.filter(|end| end.outcome != Outcome::Cancelled);
    let last = ends.max_by_key(|end| end.at)?;
    Some((last.outcome, last.at, last.reason.as_deref()))
}
