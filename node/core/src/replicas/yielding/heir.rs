//! Rehearses a takeover, so that a node stops its replicas only if another one will start them.

use std::collections::BTreeSet;

use dunlin_state::desired::Service;
use dunlin_state::model::{HostFault, Impediment, NodeId, SlotId, Standby, VolumeId};

use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::copied::asked_setting;
use crate::cluster::volumes::{self, continuity, copies, fences, files};
use crate::cluster::{ClusterView, voters};
use crate::placement::{NodeView, Reason, Verdict, judge};

/// The copies of an heir.
#[derive(Debug, Clone, Copy)]
pub(super) struct Copies {
    /// The time of the oldest.
    pub(super) at: u64,
    /// Whether they may take over as they are, by their `max_age`.
    pub(super) are_fresh: bool,
}

/// The copies of the node that would take over all these volumes automatically, and run their replicas.
pub(super) fn find(
    view: &ClusterView,
    set: &BTreeSet<VolumeId>,
    impediment: Impediment,
) -> Option<Copies> {
    let (cluster, desired) = (&view.cluster, &view.desired);
    let heir = volumes::best_standby(cluster, &Vec::from_iter(set.iter().cloned()))?;
    let (mut at, mut are_fresh) = (u64::MAX, true);
    for volume in set {
        let (_, standby) =
            asked_setting(cluster, desired, volume).filter(|(_, one)| one.is_automatic())?;
        let copy = copies::standby_on(cluster, heir, volume)?;
        at = at.min(copy.at);
        are_fresh &= impediment.since.saturating_sub(copy.at) <= standby.max_age();
    }
    // Refreshes end long before a slowly filling disk is full, but its data can still be read.
    let can_catch_up = matches!(impediment.cause, HostFault::DiskFull | HostFault::NoEngine);
    let is_ready = !view.pausing
        && (are_fresh || can_catch_up)
        && set.iter().all(|volume| {
            cluster.disk_fault(heir, volume).is_none()
                && fences::unfenced_user(desired, volume).is_none()
        })
        && (impediment.cause != HostFault::Reverted
            || continuity::ahead(view)
                .any(|(node, copy)| node == heir && set.contains(&copy.volume)));
    let running = desired.services.iter().filter(|(_, service)| {
        service.running && service.jobs.run.is_none() && service.spec.job.is_none()
    });
    let users = running.flat_map(|(key, service)| {
        let slots = set
            .iter()
            .flat_map(|one| fences::slots_with(one, key, service));
        BTreeSet::from_iter(slots)
            .into_iter()
            .map(move |slot| (slot, service))
    });
    let mut users = users.peekable();
    let starts = |(slot, service)| would_start(view, heir, set, (&slot, service));
    (is_ready && users.peek().is_some() && users.all(starts)).then_some(Copies { at, are_fresh })
}

fn would_start(
    view: &ClusterView,
    heir: NodeId,
    set: &BTreeSet<VolumeId>,
    (slot, service): (&SlotId, &Service),
) -> bool {
    let (cluster, desired) = (&view.cluster, &view.desired);
    let Some(register) = cluster.register(heir) else {
        return false;
    };
    let (_, spec) = service.target(slot.slot);
    let voters = voters::counted(&service.spec.policy, desired);
    let answering = voters
        .iter()
        .filter(|voter| cluster.health(**voter) == NodeHealth::Alive);
    let mut pinning = volumes::needed(cluster, spec, slot);
    // Once the heir has the slot, its own claim takes the room that the verdict would miss.
    let fits = register
        .report
        .claims
        .iter()
        .any(|claim| claim.slot == *slot)
        || {
            let there = NodeView::of_report(heir, &register.report, NodeHealth::Alive, desired);
            // The services that it needs beside it come along.
            let stands = |why: &Reason| !why.is_transient() && !matches!(why, Reason::Affinity(_));
            !matches!(judge(spec, &slot.service, &there), Verdict::Refused(why) if why.iter().any(stands))
        };
    fits && voters.len() >= Standby::LEAST_VOTERS
        && answering.count() > voters.len() / 2
        && pinning.all(|volume| set.contains(&volume))
        && files::kept_elsewhere(cluster, spec, slot, heir)
            .next()
            .is_none()
}
