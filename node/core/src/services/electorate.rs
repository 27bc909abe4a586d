//! Applies the cluster's [`Electorate`] to scheduled runs, and to the sole writers of shared storage.
//!
//! With three hosts, a majority decides. Two hosts cannot tell a dead peer from a cut cable, so each piece of work belongs
//! to one of them: a schedule to the first, and a writer to the host on which it runs. Only a person passes it over.

mod changes;

use dunlin_state::desired::Service;
use dunlin_state::model::{Electorate, NodeId, ServiceKey, Slot};

pub use changes::NotReleased;
pub(crate) use changes::{Changes, is_awaited, is_handing_over, release};

use crate::cluster::liveness::NodeHealth;
use crate::cluster::voters::{self, VACANT};
use crate::cluster::{ClusterView, volumes};
use crate::hashing::mix;
use crate::placement::{NodeView, matches_constraints};

pub(crate) fn of(view: &ClusterView) -> Option<&Electorate> {
    view.desired
        .trust
        .settings
        .electorate()
        .filter(|_| !view.is_leaf())
}

/// Lets a holder and a voter find out whether they follow the same record.
pub(crate) fn stamp(electorate: &Electorate) -> u64 {
    let hosts = mix(voters::stamp(&electorate.hosts), electorate.since);
    mix(hosts, voters::stamp(&electorate.next))
}

fn is_gone(view: &ClusterView, host: NodeId) -> bool {
    voters::is_gone(host, &view.cluster, &view.desired)
}

/// The seat of a host that is no member any more stays empty.
fn seated(view: &ClusterView, hosts: &[NodeId]) -> Vec<NodeId> {
    let seat = |host: &NodeId| if is_gone(view, *host) { VACANT } else { *host };
    hosts.iter().map(seat).collect()
}

/// The voters that do not answer, if the others are no majority.
fn lacking(view: &ClusterView, voters: &[NodeId]) -> Vec<NodeId> {
    let is_silent = |voter: &NodeId| !view.cluster.health(*voter).holds_claims();
    let silent = voters
        .iter()
        .copied()
        .filter(|one| *one == VACANT || is_silent(one));
    let mut silent: Vec<NodeId> = silent.collect();
    let has_majority = 2 * silent.len() < voters.len();
    silent.retain(|voter| *voter != VACANT && !has_majority);
    silent
}

/// The hosts of which a majority must grant a scheduled run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Jury {
    pub(crate) voters: Vec<NodeId>,
    pub(crate) stamp: u64,
    /// Whether the hosts that could have begun the instant are gone, and cannot be asked.
    pub(crate) is_dissolved: bool,
}

impl Jury {
    /// `None` if the run is not scheduled, or needs no grant.
    pub(crate) fn of(view: &ClusterView, key: &ServiceKey, run: &Service) -> Option<Self> {
        let electorate = of(view)?;
        let instant = run.instant()?;
        if !needs_grants(view, electorate, key, run) {
            return None;
        }
        Some(Self::at(view, electorate, instant))
    }

    pub(crate) fn at(view: &ClusterView, electorate: &Electorate, instant: u64) -> Self {
        let voters = seated(view, &electorate.voters_of(instant));
        let seated = voters.iter().filter(|voter| **voter != VACANT).count();
        Self {
            is_dissolved: instant <= electorate.since && 2 * seated <= voters.len(),
            stamp: stamp(electorate),
            voters,
        }
    }

    /// The voters for which the run waits.
    pub(crate) fn lacking(&self, view: &ClusterView) -> Vec<NodeId> {
        lacking(view, &self.voters)
    }
}

/// Whether this node cannot know which instants of a job have begun, since it does not hear most of their voters.
pub(crate) fn is_unheard(view: &ClusterView, key: &ServiceKey, job: &Service) -> bool {
    let is_scheduled = job
        .spec
        .job
        .as_ref()
        .is_some_and(|job| job.schedule.is_some());
    let Some(electorate) = of(view).filter(|_| is_scheduled) else {
        return false;
    };
    let voters = electorate.present_voters();
    let is_heard = |voter: &&NodeId| {
        **voter == view.me()
            || view.cluster.health(**voter).holds_claims() && view.cluster.is_trusted(**voter)
    };
    2 * voters.iter().filter(is_heard).count() <= voters.len()
        && needs_grants(view, electorate, key, job)
}

/// Whether several hosts could begin an instant of this job or run, and no site keeps its schedule by itself.
fn needs_grants(
    view: &ClusterView,
    electorate: &Electorate,
    key: &ServiceKey,
    job: &Service,
) -> bool {
    let spec = &job.spec;
    if key.is_instance() || job.is_template() || spec.policy.is_strict() {
        return false;
    }
    // Below three hosts, a job belongs to the host with its data. A person passes it over by promoting a copy.
    let is_shared = spec.job.as_ref().is_some_and(|job| job.completions == 1)
        || volumes::pin(key, spec, Slot::Replica(0)).is_some_and(|one| one.replica().is_none());
    let has_home = || !volumes::homes(&view.cluster, key, spec, Slot::Replica(0)).is_empty();
    if !electorate.is_full() && is_shared && has_home() {
        return false;
    }
    if spec.placement.constraints.is_empty() && !view.desired.trust.settings.is_tight() {
        return true;
    }
    let runners = runners(view, key, job);
    let site = |node: &NodeId| view.zone_of(*node);
    let Some(first) = runners.first().filter(|_| runners.len() > 1) else {
        return false;
    };
    let deciders = Electorate::deciders(&electorate.hosts);
    let near = deciders.iter().filter(|host| site(host) == site(first));
    let is_at_one_site = runners.iter().all(|node| site(node) == site(first));
    let is_of_far_site = is_at_one_site && 2 * near.count() <= deciders.len();
    !is_of_far_site && !runners.iter().all(|node| view.is_roaming(*node))
}

/// The members that meet a service's constraints, also those that are away.
fn runners(view: &ClusterView, key: &ServiceKey, service: &Service) -> Vec<NodeId> {
    let others = view
        .roster
        .members()
        .map(|(node, entry)| (node, &entry.host));
    let fitting = others
        .chain([(view.me(), &view.host)])
        .filter(|(node, host)| {
            let conditions = NodeView::conditions(*node, host, NodeHealth::Gone, &view.desired);
            matches_constraints(&service.spec, key, &conditions)
        });
    fitting.map(|(node, _)| node).collect()
}

/// How the votes of a sole writer keep others from running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    /// It needs the votes of both hosts for its first start, and then goes on alone.
    Owned,
    /// A third host is joining. A replica that runs gets its deadline with its first lease.
    Joining,
    /// It runs only with a lease, like a strict singleton.
    Fenced,
}

/// The votes that a sole writer needs on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ballot {
    pub(crate) guard: Guard,
    pub(crate) voters: Vec<NodeId>,
    /// The voters that could run it without a lease, so that a start needs the vote of each.
    pub(crate) owners: Vec<NodeId>,
    pub(crate) stamp: u64,
}

impl Ballot {
    /// `None` if the service is no sole writer, or needs no votes. A site has no voters.
    pub(crate) fn of(view: &ClusterView, key: &ServiceKey, service: &Service) -> Option<Self> {
        let electorate = of(view).filter(|_| service.is_sole_writer() && !key.is_instance())?;
        let stamp = stamp(electorate);
        if electorate.is_full() {
            return Some(Self {
                guard: Guard::Fenced,
                voters: seated(view, &electorate.staying()),
                owners: Vec::new(),
                stamp,
            });
        }
        let mut owners = electorate.hosts.clone();
        let is_owner = owners.contains(&view.me());
        let is_joining = electorate.next.len() >= Electorate::FULL;
        if !is_joining {
            let new = electorate
                .next
                .iter()
                .filter(|host| !electorate.hosts.contains(host));
            owners.extend(new);
        }
        owners.retain(|host| !is_gone(view, *host));
        let guard = if !is_owner {
            Guard::Fenced
        } else if is_joining {
            Guard::Joining
        } else {
            Guard::Owned
        };
        let voters = if is_joining {
            &electorate.next
        } else {
            &owners
        };
        Some(Self {
            guard,
            voters: voters.clone(),
            owners,
            stamp,
        })
    }

    /// The voters for which a start waits.
    pub(crate) fn lacking(&self, view: &ClusterView) -> Vec<NodeId> {
        let silent = lacking(view, &self.owners);
        if silent.is_empty() {
            lacking(view, &self.voters)
        } else {
            silent
        }
    }
}
