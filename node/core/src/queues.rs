//! Queues: which of the waiting runs gets the next free room.
//!
//! No node keeps a queue. The [`plan`] is a function of desired state and the claims, so every node can show it. One
//! node at a time acts on it ([`Dispatcher`]), because shares and gangs concern several services at once, and separate
//! auctioneers would count on the same room.

mod dispatcher;
mod order;
mod packing;
mod plan;
mod room;

use std::collections::BTreeMap;

use dunlin_state::desired::Service;
use dunlin_state::model::{Amounts, Availability, Phrase, QueuePlace, QueueStatus, ServiceKey};

pub(crate) use dispatcher::Dispatcher;

use self::plan::{Circumstances, Obstacle, Plan};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::placement::{NodeView, Shares, job_of, marginal_scores};

const NEVER: Phrase<'_> = Phrase::NeverStarts;

/// Every queue that has settings or work.
pub(crate) fn status(view: &ClusterView) -> Vec<QueueStatus> {
    survey(view, |_| {})
}

/// For each queue that has settings or work: the requests that have no run yet.
fn held_back(view: &ClusterView) -> BTreeMap<&str, i64> {
    let desired = &*view.desired;
    let mut held_back: BTreeMap<&str, i64> = desired
        .trust
        .settings
        .queues()
        .map(|(name, _)| (name, 0))
        .collect();
    for (key, service) in desired
        .services
        .iter()
        .filter(|(_, service)| service.is_queued() && view.places(service))
    {
        *held_back.entry(service.queue(key, desired)).or_default() += match &service.jobs.run {
            Some(run) => -i64::from(run.ask.is_some() && run.result.is_none()),
            None => {
                (service.jobs.asks.len()
                    - service
                        .jobs
                        .runs
                        .iter()
                        .filter(|(id, run)| {
                            run.result.is_some() && service.jobs.asks.get(id).is_some()
                        })
                        .count()) as i64
            }
        };
    }
    held_back
}

/// As [`status`]. Calls `refused` for each service that waits only because no node takes it.
fn survey(view: &ClusterView, mut refused: impl FnMut(&ServiceKey)) -> Vec<QueueStatus> {
    let held_back = held_back(view);
    if held_back.is_empty() {
        return Vec::new();
    }
    let shares = Shares::of(view);
    let mut plan = Plan::of(
        view,
        &Circumstances {
            may_evict: true,
            ..Circumstances::default()
        },
    );
    let mut too_large = BTreeMap::new();
    let queues = held_back.into_iter().map(|(name, held_back)| {
        let waiting = plan
            .waiting
            .remove(name)
            .unwrap_or_default()
            .into_iter()
            .zip(1..);
        let places = waiting.map(|((key, service, obstacle), place)| {
            let never = too_large
                .entry(job_of(key, service))
                .or_insert_with(|| never_fits(key, service, view));
            if never.is_none() && matches!(obstacle, Obstacle::Refused) {
                refused(key);
            }
            let reason = never.clone().unwrap_or_else(|| reason(obstacle, key, view));
            QueuePlace {
                service: key.clone(),
                place,
                reason,
            }
        });
        let places: Vec<_> = places.collect();
        QueueStatus {
            name: name.to_owned(),
            settings: shares.settings(name).clone(),
            used: shares.used(name),
            share_ppm: shares.used(name).share_of(shares.total),
            running: shares.replicas(name),
            waiting: u32::try_from(held_back.max(0) + places.len() as i64).unwrap_or(u32::MAX),
            places,
        }
    });
    queues.collect()
}

fn reason(obstacle: Obstacle, key: &ServiceKey, view: &ClusterView) -> String {
    match obstacle {
        Obstacle::None => "it is about to start".to_owned(),
        Obstacle::Evicting => "other replicas are stopped to make room for it".to_owned(),
        Obstacle::Maximum(resource) => format!("the queue is at its maximum of {resource}"),
        Obstacle::Scheduler => "its scheduler has accepted no offer yet".to_owned(),
        Obstacle::Behind => "an earlier run goes first".to_owned(),
        Obstacle::Collecting(node) => {
            format!("it gets the room that becomes free on {}", view.name(node))
        }
        Obstacle::Room => "it waits for room".to_owned(),
        Obstacle::Refused => format!("no node takes it now; `dunlin explain {key}` says why"),
    }
}

/// Where and why a service waits; for a job, its first waiting run.
pub(crate) fn explain(key: &ServiceKey, view: &ClusterView) -> Option<String> {
    let services = &view.desired.services;
    let service = services.get(key).filter(|service| service.is_queued())?;
    if !service.is_job() && view.cluster.watch(key)?.vacant().is_empty() {
        return None;
    }
    let mut is_refused = false;
    let queue = survey(view, |refused| is_refused |= refused == key)
        .into_iter()
        .find(|queue| queue.name == service.queue(key, &view.desired))?;
    queue
        .places
        .iter()
        .find_map(|place| match &services.get(&place.service)?.jobs.run {
            Some(run) if run.job == *key => {
                Some(format!("its run {} has {}", run.id, queue.describe(place)))
            }
            _ => (place.service == *key && !is_refused)
                .then(|| format!("it has {}", queue.describe(place))),
        })
}

/// Why a gang can never start. Other jobs may wait for a larger node to join.
pub(crate) fn impossible_gang(key: &ServiceKey, view: &ClusterView) -> Option<String> {
    let service = view.desired.services.get(key)?;
    service.spec.job.as_ref().filter(|job| job.gang)?;
    never_fits(key, service, view)
}

/// Why a replica, or a whole gang, would not fit even if all known nodes were up and empty.
pub(crate) fn never_fits(
    key: &ServiceKey,
    service: &Service,
    view: &ClusterView,
) -> Option<String> {
    let (spec, desired) = (&service.spec, &view.desired);
    let size = spec
        .job
        .as_ref()
        .filter(|job| job.gang)
        .map_or(1, |job| job.completions);
    let queue = service.queue(key, desired);
    let max = desired
        .trust
        .settings
        .queue(queue)
        .map(|queue| queue.max)
        .unwrap_or_default();
    if let Some(resource) = Amounts::of(spec).times(size as usize).exceeds(max) {
        return Some(format!(
            "it {NEVER}: it needs more {resource} than the maximum of queue {queue}"
        ));
    }
    let (mut room, mut refusal) = (0, None);
    for register in view
        .cluster
        .registers()
        .filter(|known| view.cluster.health(known.node) != NodeHealth::Left)
    {
        let mut node =
            NodeView::conditions(register.node, &register.report, NodeHealth::Alive, desired);
        (node.availability, node.maintenance, node.disk_ok) = (Availability::Active, None, true);
        node.services.extend(
            spec.placement
                .affinity
                .iter()
                .map(|other| (other.clone(), 1)),
        );
        match marginal_scores(spec, key, &node, size) {
            Ok(scores) => room += scores.len(),
            Err(reasons) => {
                refusal = reasons
                    .first()
                    .map(|reason| format!("{}: {reason}", node.name))
            }
        }
        if room >= size as usize {
            return None;
        }
    }
    let knows_all = view.cluster.is_complete()
        && view.isolation.absent.is_empty()
        && view.remembered().next().is_none();
    knows_all.then(|| match refusal {
        Some(refusal) if room == 0 => {
            format!("it {NEVER}: no node could run it even if it were empty ({refusal})")
        }
        _ => format!(
            "it {NEVER}: all nodes together have room for {room} of the {size} members of its gang"
        ),
    })
}
