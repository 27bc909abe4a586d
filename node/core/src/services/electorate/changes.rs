//! Keeps the electorate in step with the cluster's hosts.
//!
//! A host that has not heard of a change goes on with the old record. So an admin's node first announces the change, and
//! the old and the new voters then decide together. It writes the final record once those old hosts have acknowledged the
//! announcement without which the others could not decide alone. A change adds, removes or replaces one host.

use std::cmp::Reverse;

use dunlin_state::Now;
use dunlin_state::desired::{Command, Setting, TrustCommand};
use dunlin_state::model::previous_release::knows_electorate;
use dunlin_state::model::{Availability, Electorate, MAX_AHEAD_MS, NodeId};
use thiserror::Error;

use super::{is_gone, stamp};
use crate::cluster::ClusterView;
use crate::cluster::volumes::defaults::is_admin;
use crate::commitments::lease::VOTE_MS;
use crate::io::{Outbox, Request};
use crate::services::turns::PROPOSE_AGAIN_MS;

/// Milliseconds of silence after which a voter makes way for a spare host.
const SILENT_MS: u64 = 600_000;
/// Milliseconds in which a host writes an announcement that it has acknowledged to its disk.
const SAVED_MS: u64 = 3_000;
/// Milliseconds that an admin's node allows each one before it.
const TURN_MS: u64 = 2_000;
/// Milliseconds between two looks while a voter is silent.
const LOOK_MS: u64 = 60_000;

/// The next record, and the milliseconds for which it must have been due.
#[derive(Debug)]
struct Step {
    record: Electorate,
    rest_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    has_changed: bool,
    /// The record that is due, and when this node proposes it.
    due: Option<(Electorate, u64)>,
    look_at: Option<u64>,
}

impl Changes {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.look_at
    }

    /// The desired state, a member's health or its report has changed.
    pub(crate) fn changed(&mut self) {
        self.has_changed = true;
    }

    pub(crate) fn review(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        let is_due = self.look_at.take_if(|at| *at <= now.mono).is_some();
        if !std::mem::take(&mut self.has_changed) && !is_due {
            return;
        }
        if view.is_leaf() || !view.desired_known || !is_admin(&view.desired, view.me()) {
            return;
        }
        let Some(Step { record, rest_ms }) = step(view, now.wall) else {
            let mut hosts = super::of(view).into_iter().flat_map(|known| &known.hosts);
            let is_silent = hosts.any(|host| !view.is_alive(*host));
            self.due = None;
            self.look_at = is_silent.then(|| self.look_at.unwrap_or(now.mono + LOOK_MS));
            return;
        };
        let is_same = |other: &Electorate| other.hosts == record.hosts && other.next == record.next;
        let known = self.due.take().filter(|(other, _)| is_same(other));
        let mut at = known.map_or_else(|| now.mono + rest_ms + turn(view), |(_, at)| at);
        if at <= now.mono {
            at = now.mono + PROPOSE_AGAIN_MS;
            // A node that has just started does not know yet which hosts answer.
            if view.allows_auctions(now) {
                out.push(Request::Propose(command(record.clone())));
            }
        }
        self.due = Some((record, at));
        self.look_at = Some(at);
    }
}

fn command(record: Electorate) -> Command {
    Command::Trust(TrustCommand::Set(Setting::Electorate(record)))
}

fn turn(view: &ClusterView) -> u64 {
    let before = view.cluster.alive().filter(|node| {
        *node < view.me() && is_admin(&view.desired, *node) && !view.is_roaming(*node)
    });
    let own = u64::from(view.is_roaming(view.me()));
    (before.take(5).count() as u64 + own) * TURN_MS
}

fn step(view: &ClusterView, wall: u64) -> Option<Step> {
    let at_once = |record| Step { record, rest_ms: 0 };
    let Some(known) = super::of(view) else {
        return first(view).filter(|_| is_needed(view)).map(at_once);
    };
    let remaining: Vec<NodeId> = (known.hosts.iter().copied())
        .filter(|host| !is_gone(view, *host))
        .collect();
    let deciders = Electorate::deciders(&known.hosts);
    let deciding = deciders.iter().filter(|host| remaining.contains(host));
    if 2 * deciding.count() <= deciders.len() {
        // A person has removed the hosts that would have to acknowledge.
        return Some(at_once(without_past(view, remaining, wall)));
    }
    let is_void = known.next.iter().any(|host| is_gone(view, *host));
    if known.is_changing() && !is_void {
        return confirmation(view, known, wall);
    }
    let next = wanted(view, known, &remaining, wall);
    let announced = Electorate {
        next: if next == known.hosts {
            Vec::new()
        } else {
            next
        },
        ..known.clone()
    };
    let is_heard = |host: &NodeId| view.is_alive(*host) && view.cluster.is_trusted(*host);
    // Until all of them have acknowledged, the work needs each of them.
    let can_end = witnesses(view, &announced).iter().all(is_heard);
    (announced != *known && (can_end || is_void)).then(|| at_once(announced))
}

/// The hosts that must acknowledge an announced change.
fn witnesses(view: &ClusterView, record: &Electorate) -> Vec<NodeId> {
    let mut hosts = if record.is_full() {
        record.staying()
    } else {
        record.hosts.clone()
    };
    hosts.retain(|host| !is_gone(view, *host));
    hosts
}

fn confirmation(view: &ClusterView, known: &Electorate, wall: u64) -> Option<Step> {
    let mut since = 0;
    for host in witnesses(view, known) {
        let report = &view.cluster.register(host)?.report;
        let acknowledged = report
            .acknowledgement
            .filter(|one| one.stamp == stamp(known));
        since = acknowledged.filter(|_| view.is_alive(host))?.at.max(since);
    }
    Some(Step {
        record: known.passed_to(known.next.clone(), since.min(wall + MAX_AHEAD_MS)),
        // The leases that the old majority has given must expire.
        rest_ms: if known.is_full() { VOTE_MS } else { SAVED_MS },
    })
}

/// The record of hosts that go on without their former deciders. An instant that was due before may have begun there.
fn without_past(view: &ClusterView, mut hosts: Vec<NodeId>, wall: u64) -> Electorate {
    if hosts.is_empty() {
        hosts.push(spare(view, &[]).unwrap_or(view.me()));
    }
    Electorate {
        hosts,
        since: wall,
        former_since: wall,
        ..Electorate::default()
    }
}

/// The hosts after the next change; the present ones if none is due.
fn wanted(view: &ClusterView, known: &Electorate, remaining: &[NodeId], wall: u64) -> Vec<NodeId> {
    let spare = spare(view, &known.hosts);
    let mut hosts = remaining.to_vec();
    if hosts.len() < known.hosts.len() {
        hosts.extend(spare.filter(|_| known.is_full()));
        return hosts;
    }
    let is_unfit = |host: &NodeId| {
        let entry = view.roster.entries().get(host);
        let is_long_silent = !view.cluster.health(*host).holds_claims()
            && entry.is_none_or(|entry| entry.seen.saturating_add(SILENT_MS) < wall);
        is_long_silent || is_drained(view, *host) || view.is_roaming(*host)
    };
    match (hosts.iter().position(is_unfit), spare) {
        (Some(seat), Some(spare)) if known.is_full() => hosts[seat] = spare,
        (_, Some(spare)) if !known.is_full() => hosts.push(spare),
        _ if hosts.len() == 2 => hosts.sort_by_key(|host| rank(view, *host)),
        _ => {}
    }
    hosts
}

fn is_drained(view: &ClusterView, host: NodeId) -> bool {
    let intent = view.desired.nodes.get(&host);
    // A node drains itself for a shutdown or a maintenance window, and returns.
    intent.is_some_and(|it| it.availability == Availability::Drained && it.maintenance.is_none())
        && !(host == view.me() && view.pausing)
}

/// Of two hosts, the one with the data goes first: the schedules seldom work without it.
fn rank(view: &ClusterView, host: NodeId) -> impl Ord + use<> {
    (
        is_drained(view, host),
        Reverse(view.cluster.atlas().has_active(host)),
    )
}

/// The members that can vote: those that stay, and know the electorate.
fn candidates(view: &ClusterView) -> impl Iterator<Item = NodeId> {
    let registers = view.cluster.registers().filter(|register| {
        knows_electorate(&register.report)
            && !view.is_roaming(register.node)
            && !is_gone(view, register.node)
    });
    registers.map(|register| register.node)
}

/// The best further voter. Voters in different zones outlast the loss of one.
fn spare(view: &ClusterView, hosts: &[NodeId]) -> Option<NodeId> {
    let free = candidates(view)
        .filter(|node| !hosts.contains(node) && view.is_alive(*node) && !is_drained(view, *node));
    free.min_by_key(|node| {
        let shares_zone = hosts
            .iter()
            .any(|host| view.zone_of(*host) == view.zone_of(*node));
        (!is_admin(&view.desired, *node), shares_zone, *node)
    })
}

/// The members that are expected to answer.
fn fixed(view: &ClusterView) -> Vec<NodeId> {
    let mut members = view.counted();
    members.retain(|node| !view.is_roaming(*node) && !is_gone(view, *node));
    members
}

fn can_all_vote(view: &ClusterView, members: &[NodeId]) -> bool {
    let knows = |node: &NodeId| view.host_of(*node).is_some_and(knows_electorate);
    members.len() > 1 && members.iter().all(knows)
}

/// The first record. Both sides of a partition must not write different ones, so a minority writes none.
fn first(view: &ClusterView) -> Option<Electorate> {
    let mut hosts = fixed(view);
    if !can_all_vote(view, &hosts) {
        return None;
    }
    if hosts.len() >= Electorate::FULL {
        let alive = hosts.iter().filter(|node| view.is_alive(**node)).count();
        if 2 * alive <= hosts.len() {
            return None;
        }
        hosts.clear();
        while let Some(host) = spare(view, &hosts).filter(|_| hosts.len() < Electorate::FULL) {
            hosts.push(host);
        }
    }
    hosts.sort_by_key(|host| (rank(view, *host), *host));
    (!hosts.is_empty()).then(|| Electorate {
        hosts,
        ..Electorate::default()
    })
}

fn is_needed(view: &ClusterView) -> bool {
    view.desired.services.iter().any(|(key, service)| {
        let job = service.spec.job.as_deref();
        let is_scheduled = job.is_some_and(|job| job.schedule.is_some());
        (is_scheduled && !service.spec.policy.is_strict() || service.is_sole_writer())
            && !key.is_instance()
            && !service.is_template()
    })
}

/// Whether the cluster has no electorate yet, and a node is about to write the first.
pub(crate) fn is_awaited(view: &ClusterView) -> bool {
    !view.is_leaf()
        && super::of(view).is_none()
        && first(view).is_some()
        && view
            .cluster
            .alive()
            .any(|node| is_admin(&view.desired, node))
}

/// Whether work of two hosts waits for this one until a change has ended, or is about to.
pub(crate) fn is_handing_over(view: &ClusterView, host: NodeId, wall: u64) -> bool {
    super::of(view).is_some_and(|known| {
        !known.is_full()
            && known.hosts.contains(&host)
            && (known.is_changing() || step(view, wall).is_some())
    })
}

/// Why nothing is passed over.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NotReleased {
    #[error("{0} answers; `dunlin drain {0}` hands its work over")]
    Answers(String),
    #[error(
        "{0} does not answer either, and may be running the same work; name it too if it is off"
    )]
    AlsoSilent(String),
}

/// The change that lets the other hosts go on, since a person knows that these are off. `None` if they go on already.
pub(crate) fn release(
    view: &ClusterView,
    nodes: &[NodeId],
    wall: u64,
) -> Result<Option<Command>, NotReleased> {
    let answers = |node: &&NodeId| view.cluster.health(**node).holds_claims();
    if let Some(node) = nodes.iter().find(answers) {
        return Err(NotReleased::Answers(view.name(*node)));
    }
    let Some(known) = super::of(view) else {
        return Ok(None);
    };
    let mut members = known.hosts.clone();
    members.retain(|host| !is_gone(view, *host));
    let (hosts, silent): (Vec<NodeId>, Vec<NodeId>) = members.iter().partition(answers);
    let has_majority = known.is_full() && !known.is_changing() && hosts.len() > silent.len();
    if has_majority || silent.is_empty() && !known.is_changing() {
        return Ok(None);
    }
    if let Some(other) = silent.iter().find(|host| !nodes.contains(host)) {
        return Err(NotReleased::AlsoSilent(view.name(*other)));
    }
    let is_same = Electorate::deciders(&hosts) == Electorate::deciders(&known.hosts);
    Ok(Some(command(if is_same {
        known.passed_to(hosts, wall)
    } else {
        without_past(view, hosts, wall)
    })))
}
