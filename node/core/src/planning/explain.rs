//! Explains a service's state to a user who is waiting for it.

mod cause;
mod company;
mod data;
mod preempted;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Outcome, Service};
use dunlin_state::model::{
    Availability, Claim, FailedStart, Health, Mode, Networks, NodeId, Phase, ServiceKey, Slot,
    beats, contradiction, networks_of,
};
use serde::{Deserialize, Serialize};

use crate::auction::LastRound;
use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::schedulers::scheduler_of;
use crate::services::depend::Gate;
use crate::services::rollout::Rollout;

use crate::placement::{Domains, NodeView, Reason, Verdict, fullness, judge};
use preempted::Preemptions;

/// The state of a service, slot by slot and node by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub service: ServiceKey,
    pub summary: String,
    /// The service's networks, by their full names.
    pub networks: Networks,
    /// The obstacle, without replica counts; `None` if there is none.
    pub cause: Option<String>,
    /// Set when waiting is pointless: the service failed to start on every eligible node, and a user must change
    /// something.
    #[serde(default)]
    pub unstartable: Option<String>,
    pub wanted: u32,
    /// How many replicas get traffic.
    pub ready: u32,
    /// Every slot, ordered. A slot with several holders appears once for each, the winner first.
    pub slots: Vec<SlotExplanation>,
    /// Every node: those that fit first, the best of them first.
    pub nodes: Vec<NodeExplanation>,
    /// The last auction, if this node held it.
    pub last_round: Option<LastRound>,
    /// Describes how other services affect this one's placement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotExplanation {
    pub slot: Slot,
    pub node: Option<NodeId>,
    pub node_name: Option<String>,
    pub phase: Option<Phase>,
    pub ready: bool,
    /// Why the replica gets no traffic.
    pub message: Option<String>,
}

/// Whether a node could run one more replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeExplanation {
    pub node: NodeId,
    pub name: String,
    #[serde(rename = "standing")]
    pub health: NodeHealth,
    /// When the node stopped responding, in milliseconds since the Unix epoch. `None` if it responds, or has never
    /// responded since this node started.
    pub silent_since: Option<u64>,
    /// The node's score if it fits; otherwise every reason why not, each with its fix
    /// ([`crate::placement::Reason::fix`]).
    pub verdict: Verdict,
    /// How full the node is in its busiest hour, in millionths, as rebalancing counts it.
    pub full_ppm: u64,
}

pub(crate) struct Sources<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) desired: &'a Desired,
    pub(crate) last_round: Option<&'a LastRound>,
    /// Slots awarded to nodes that have not claimed them yet.
    pub(crate) pending: Vec<(Slot, NodeId)>,
    /// Where and why it waits in a queue.
    pub(crate) queued: Option<String>,
    /// Why this node refuses to start a revision, apart from placement.
    pub(crate) own_refusal: &'a dyn Fn(&str) -> Option<Reason>,
}

impl Sources<'_> {
    fn gate(&self) -> Gate<'_> {
        Gate {
            cluster: self.cluster,
            desired: self.desired,
        }
    }

    /// Describes the dependency that a service is waiting for.
    fn wait(
        &self,
        key: &ServiceKey,
        service: &Service,
        slots: &[SlotExplanation],
    ) -> Option<String> {
        let wait = self.gate().wait(key, service)?.text;
        Some(match slots.iter().any(|s| s.node.is_some()) {
            true => format!("its update {wait}"),
            false => format!("it {wait}"),
        })
    }
}

pub(crate) fn explain(key: &ServiceKey, sources: &Sources<'_>) -> Option<Explanation> {
    let service = sources.desired.services.get(key)?;
    let mut holders = holders(key, sources);
    let mut nodes = judge_all(key, service, sources, &domains(service, &holders, sources));
    let wanted = wanted(key, service, &nodes, sources.cluster);
    let late_update = late_update(service, &holders);
    let mut slots = Vec::new();
    for index in 0..replicated_slots(service) {
        let slot = Slot::Replica(index);
        match holders.remove(&slot) {
            Some(found) => slots.extend(found.into_iter().map(|h| h.explain(slot))),
            None => slots.push(vacant(key, service, slot, sources)),
        }
    }
    for (slot, found) in holders {
        slots.extend(found.into_iter().map(|h| h.explain(slot)));
    }
    data::refuse(key, service, &slots, &mut nodes, sources);
    let mut ready: Vec<Slot> = slots.iter().filter(|s| s.ready).map(|s| s.slot).collect();
    ready.dedup();
    let ready = u32::try_from(ready.len()).unwrap_or(u32::MAX);
    let wait = sources.wait(key, service, &slots);
    let unstartable = cause::unstartable(&slots, &nodes);
    let cause = wait
        .or_else(|| impossible(service, &slots))
        .or_else(|| unstartable.clone())
        .or_else(|| sources.queued.clone())
        .or_else(|| {
            cause::unaccepted(
                scheduler_of(&service.spec, sources.desired)?.service.name(),
                &slots,
                &nodes,
            )
        })
        .or_else(|| cause::cause(&slots, &nodes, Preemptions::of(key, sources).cause()))
        .or(late_update);
    data::keep_apart(service, &slots, &mut nodes);
    Some(Explanation {
        service: key.clone(),
        networks: networks_of(key, &service.spec.networks),
        summary: summarise(service, wanted, ready, cause.as_deref()) + &quota(key, sources),
        cause,
        unstartable,
        wanted,
        ready,
        slots,
        nodes,
        last_round: sources.last_round.cloned(),
        placement: company::explain(key, service, sources),
    })
}

struct Holder<'a> {
    node: NodeId,
    name: &'a str,
    claim: &'a Claim,
}

impl Holder<'_> {
    fn explain(&self, slot: Slot) -> SlotExplanation {
        let claim = self.claim;
        let leaving = claim
            .leaving
            .then_some("waits for another node to take over");
        SlotExplanation {
            slot,
            node: Some(self.node),
            node_name: Some(self.name.to_owned()),
            phase: Some(claim.phase),
            ready: claim.phase == Phase::Running && claim.ready,
            message: claim
                .message
                .clone()
                .or_else(|| leaving.map(str::to_owned))
                .or_else(|| default_message(claim)),
        }
    }
}

pub(crate) fn default_message(claim: &Claim) -> Option<String> {
    match claim.phase {
        Phase::Running if claim.ready => None,
        Phase::Running => Some(match claim.health {
            Some(Health::Starting | Health::Unhealthy) => {
                "its health check has not passed yet".to_owned()
            }
            Some(Health::Healthy) | None => "its port does not accept connections yet".to_owned(),
        }),
        Phase::Claimed => Some("waits to be started".to_owned()),
        Phase::Preparing => Some("its image is being fetched".to_owned()),
        Phase::Starting => Some("is being started".to_owned()),
        Phase::Stopping => Some("is being stopped".to_owned()),
        Phase::BackOff | Phase::CrashLoop => Some("ended and is started again soon".to_owned()),
        Phase::Completed => Some("has done its work".to_owned()),
        Phase::Failed => Some("failed, and its restart policy does not restart it".to_owned()),
    }
}

fn holders<'a>(key: &ServiceKey, sources: &Sources<'a>) -> BTreeMap<Slot, Vec<Holder<'a>>> {
    let mut holders: BTreeMap<Slot, Vec<Holder<'a>>> = BTreeMap::new();
    for (node, known) in nodes_for(key, sources) {
        if !known.health.holds_claims() {
            continue;
        }
        let Some(register) = &known.register else {
            continue;
        };
        let claims = register.report.claims.iter();
        for claim in claims.filter(|c| c.slot.service == *key) {
            let name = register.report.name.as_str();
            let holder = Holder { node, name, claim };
            holders.entry(claim.slot.slot).or_default().push(holder);
        }
    }
    for found in holders.values_mut() {
        found.sort_by(|a, b| beats((&b.node, b.claim), (&a.node, a.claim)));
    }
    holders
}

/// Why a serving replica has not been updated to the current specification yet, according to its node.
fn late_update(service: &Service, holders: &BTreeMap<Slot, Vec<Holder<'_>>>) -> Option<String> {
    let late = holders.values().flatten().find_map(|holder| {
        let claim = holder.claim;
        let changes = !service.allows(claim.slot.slot, &claim.revision);
        let waits = claim.ready && (changes || claim.failed_update.is_some());
        Some((holder, claim.message.as_deref().filter(|_| waits)?))
    });
    let (holder, message) = late?;
    let slot = holder.claim.slot.slot;
    Some(format!("slot {slot} on {}: {message}", holder.name))
}

fn vacant(
    key: &ServiceKey,
    service: &Service,
    slot: Slot,
    sources: &Sources<'_>,
) -> SlotExplanation {
    let pending = sources.pending.iter().find(|(s, _)| *s == slot);
    let wait = || sources.gate().bars(key, service, slot);
    let message = match pending {
        Some((_, node)) => format!("was just given to {}", name_of(*node, sources)),
        None => match (closed(service, slot), wait()) {
            (Some(text), _) => text.to_owned(),
            (None, Some(wait)) => wait.text,
            (None, None) => Preemptions::of(key, sources)
                .of_slot(slot)
                .or_else(|| data::vacancy(key, service, slot, sources))
                .unwrap_or_else(|| "no node has taken it".to_owned()),
        },
    };
    SlotExplanation {
        slot,
        node: None,
        node_name: None,
        phase: None,
        ready: false,
        message: Some(message),
    }
}

/// Why a slot needs no node any more.
fn closed(service: &Service, slot: Slot) -> Option<&'static str> {
    if service.has_ended(slot) {
        return Some("has done its work");
    }
    let run = service.jobs.run.as_ref()?;
    let Slot::Replica(index) = slot else {
        return None;
    };
    if run.done.contains(&index) {
        return Some("has done its work");
    }
    if run.result.is_some() {
        return Some("the run has ended");
    }
    let waits = run.closed(service.replicas).contains(&index);
    waits.then_some("its turn comes when others have ended")
}

fn name_of(node: NodeId, sources: &Sources<'_>) -> String {
    sources
        .cluster
        .register(node)
        .map_or_else(|| node.short(), |r| r.report.name.clone())
}

/// Counts replicas by label value, as an auctioneer would.
fn domains(
    service: &Service,
    holders: &BTreeMap<Slot, Vec<Holder<'_>>>,
    sources: &Sources<'_>,
) -> Domains {
    if service.spec.placement.spread.is_empty() {
        return Domains::default();
    }
    let wanted = Slot::Replica(replicated_slots(service));
    let held = holders.range(..wanted).flat_map(|(_, found)| found);
    let mut counts: BTreeMap<NodeId, u32> = BTreeMap::new();
    for holder in held.filter(|h| !h.claim.leaving) {
        *counts.entry(holder.node).or_default() += 1;
    }
    let present = sources
        .cluster
        .peers()
        .filter(|(_, n)| n.health.holds_claims());
    let nodes: Vec<(NodeView, u32)> = present
        .filter_map(|(node, known)| {
            let report = &known.register.as_ref()?.report;
            let view = NodeView::conditions(node, report, known.health, sources.desired);
            Some((view, counts.get(&node).copied().unwrap_or(0)))
        })
        .collect();
    Domains::of(&service.spec, &nodes)
}

fn judge_all(
    key: &ServiceKey,
    service: &Service,
    sources: &Sources<'_>,
    domains: &Domains,
) -> Vec<NodeExplanation> {
    let project = company::project(key, sources);
    let expected = sources
        .cluster
        .expected_use(key, Slot::Replica(service.replicas));
    let mut nodes: Vec<NodeExplanation> = nodes_for(key, sources)
        .filter_map(|(node, known)| {
            let report = &known.register.as_ref()?.report;
            let mut view = NodeView::of_report(node, report, known.health, sources.desired);
            view.newcomer.clone_from(&expected);
            let mut verdict = judge(&service.spec, key, &view);
            if let (Verdict::Fit { score }, Some(project)) = (&mut verdict, &project) {
                *score = score.saturating_add(project.bonus(&view));
            }
            let failed = failed_there(key, node, service, sources);
            for reason in failed.into_iter().chain(domains.refusal(node)) {
                match &mut verdict {
                    Verdict::Refused(reasons) => reasons.push(reason),
                    Verdict::Fit { .. } => verdict = Verdict::Refused(vec![reason]),
                }
            }
            Some(NodeExplanation {
                node,
                name: report.name.clone(),
                health: known.health,
                silent_since: known.silent_since,
                verdict,
                full_ppm: fullness(&view),
            })
        })
        .collect();
    nodes.sort_by_key(|n| match &n.verdict {
        Verdict::Fit { score } => (0, domains.cost(n.node), std::cmp::Reverse(*score), n.node),
        Verdict::Refused(_) => (1, 0, std::cmp::Reverse(0), n.node),
    });
    nodes
}

/// A node's failed start of this revision. This node's is known directly. Another node's comes from its last refusal,
/// or else from its register, which lacks the retry time.
fn failed_there(
    key: &ServiceKey,
    node: NodeId,
    service: &Service,
    sources: &Sources<'_>,
) -> Option<Reason> {
    if node == sources.cluster.me() {
        return (sources.own_refusal)(&service.revision);
    }
    let round = sources.last_round;
    let round = round.filter(|round| round.revision == service.revision);
    let refusals = round.into_iter().flat_map(|round| &round.refusals);
    let mut reasons = refusals.filter(|(n, _)| *n == node).flat_map(|(_, r)| r);
    let failed_here = reasons.find(|r| matches!(r, Reason::FailedHere { .. }));
    failed_here.cloned().or_else(|| {
        let mut failed = sources.cluster.register(node)?.report.failed_starts.iter();
        let failed = failed.find(|f| f.service == *key && f.revision == service.revision)?;
        Some(Reason::FailedHere {
            reason: failed.reason.clone(),
            retry_s: FailedStart::RETRY_MS / 1_000,
        })
    })
}

fn replicated_slots(service: &Service) -> u32 {
    match service.spec.mode {
        Mode::Replicated => service.wanted_replicas(),
        Mode::Global => 0,
    }
}

/// A daemon service wants a replica on every node that takes or has one.
fn wanted(
    key: &ServiceKey,
    service: &Service,
    nodes: &[NodeExplanation],
    cluster: &Cluster,
) -> u32 {
    match service.spec.mode {
        Mode::Replicated => service.wanted_replicas(),
        Mode::Global if !service.running => 0,
        Mode::Global => {
            let holders =
                BTreeSet::from_iter(cluster.all_claims(key).into_iter().map(|(node, _)| node));
            // Without them, an update that has cut its hosts off would look complete.
            let stranded = Rollout::of(key, service, cluster).stranded();
            let matching = nodes.iter().filter(|n| match &n.verdict {
                Verdict::Fit { .. } => true,
                Verdict::Refused(reasons) => reasons.iter().all(|reason| match reason {
                    Reason::Gone => stranded.contains(&n.node),
                    Reason::Unavailable(Availability::Cordoned) => holders.contains(&n.node),
                    Reason::Pool
                    | Reason::Leaf
                    | Reason::Constraint { .. }
                    | Reason::Unavailable(_) => false,
                    _ => true,
                }),
            });
            u32::try_from(matching.count()).unwrap_or(u32::MAX)
        }
    }
}

fn summarise(service: &Service, wanted: u32, ready: u32, cause: Option<&str>) -> String {
    match cause {
        _ if !service.running => "the service is stopped".to_owned(),
        _ if service.is_template() => {
            "each site runs its own instance; `dunlin ps` names them".to_owned()
        }
        None if service.is_job() => job(service),
        Some(cause) if service.is_job() && wanted == 0 => format!("a job; {cause}"),
        None => ready_count(ready as usize, wanted as usize),
        Some(cause) => format!("{}; {cause}", ready_count(ready as usize, wanted as usize)),
    }
}

pub(crate) fn ready_count(ready: usize, wanted: usize) -> String {
    match (ready, wanted) {
        (_, 0) => "it has no replicas".to_owned(),
        (0, 1) => "it is not ready".to_owned(),
        (_, 1) => "it is ready".to_owned(),
        _ if ready >= wanted => format!("all {wanted} replicas are ready"),
        _ => format!("{ready} of {wanted} replicas are ready"),
    }
}

/// Reports contradictory constraints, which no node can ever meet.
fn impossible(service: &Service, slots: &[SlotExplanation]) -> Option<String> {
    let global = service.spec.mode == Mode::Global;
    let waits = service.running && (global || slots.iter().any(|slot| slot.node.is_none()));
    let clash = contradiction(&service.spec.placement.constraints).filter(|_| waits)?;
    let clash: Vec<String> = clash.iter().map(|c| format!("'{c}'")).collect();
    Some(format!(
        "no node can ever run it: its constraints {} exclude each other",
        clash.join(" and ")
    ))
}

fn job(service: &Service) -> String {
    let runs = service.jobs.runs.iter();
    let Some((id, run)) = runs.max_by_key(|(_, run)| run.since) else {
        return "a job that has not run yet".to_owned();
    };
    match &run.result {
        None => format!(
            "a job; its run {id} is under way, {} parts are done",
            run.done.len()
        ),
        Some(result) => {
            let how = match result.outcome {
                Outcome::Succeeded => "ended with success",
                Outcome::Failed => "failed",
                Outcome::Cancelled => "was cancelled",
            };
            let reason = result.reason.as_ref();
            let reason = reason
                .map(|reason| format!(": {reason}"))
                .unwrap_or_default();
            format!("a job; its run {id} {how}{reason}")
        }
    }
}

/// Reports that the service's namespace exceeds its quota. That stops no replica, but none is added.
fn quota(key: &ServiceKey, sources: &Sources<'_>) -> String {
    let over = sources.desired.over_quota(key.namespace());
    if over.is_empty() {
        return String::new();
    }
    let over: Vec<String> = over.iter().map(ToString::to_string).collect();
    let namespace = key.namespace();
    format!(
        "; the namespace {namespace} is over its quota: {}",
        over.join(", ")
    )
}

/// The nodes worth showing: for an instance those of its site, out of perhaps thousands.
fn nodes_for<'a>(
    key: &ServiceKey,
    sources: &Sources<'a>,
) -> impl Iterator<Item = (NodeId, &'a crate::cluster::Node)> + use<'a> {
    let instance = sources
        .desired
        .services
        .get(key)
        .filter(|service| key.is_instance() || service.is_template());
    let site = instance.map(|service| sources.desired.fleet.tied(&service.spec));
    sources.cluster.nodes().filter(move |(node, _)| {
        site.as_ref()
            .is_none_or(|hosts| hosts.iter().any(|host| host.id == *node))
    })
}
