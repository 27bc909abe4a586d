//! Finds the data that fails over in one step, and the slots that must not run on its old node any more.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, NodeId, Slot, SlotId, VolumeId};

use super::{Takeovers, by_hand, obstacle};
use crate::cluster::ClusterView;
use crate::cluster::volumes::{self, fences};
use crate::replicas::votes::Votes;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::replicas) struct Group {
    /// Each volume with the generation of its lost data, and a slot that uses it.
    pub(in crate::replicas) lost: BTreeMap<VolumeId, (u64, SlotId)>,
    /// The leases without which nothing uses that data.
    pub(in crate::replicas) leases: BTreeSet<SlotId>,
}

impl Group {
    /// The lost data of a slot, of all that share it, and of the rest of its project as far as that can follow. A
    /// database and its uploads would no longer fit if the old node returned between two takeovers.
    ///
    /// # Errors
    /// The reason why the slot waits for a person.
    pub(in crate::replicas) fn find(
        takeovers: &mut Takeovers,
        slot: &SlotId,
        view: &ClusterView,
    ) -> Result<Self, String> {
        let mut group = Self::sharing(takeovers, slot, view)?;
        for other in of_same_project(slot, view) {
            if !group.leases.contains(&other)
                && inherits(&other, view)
                && let Ok(more) = Self::sharing(takeovers, &other, view)
            {
                group.leases.extend(more.leases);
                for (volume, lost) in more.lost {
                    group.lost.entry(volume).or_insert(lost);
                }
            }
        }
        Ok(group)
    }

    fn sharing(
        takeovers: &mut Takeovers,
        slot: &SlotId,
        view: &ClusterView,
    ) -> Result<Self, String> {
        let (mut group, mut open) = (Self::default(), vec![slot.clone()]);
        while let Some(slot) = open.pop() {
            let Some(service) = view.desired.services.get(&slot.service) else {
                continue;
            };
            let (_, spec) = service.target(slot.slot);
            for (volume, generation) in volumes::lost(&view.cluster, spec, &slot) {
                let home = view.cluster.atlas().home(&volume);
                let Some((from, _)) = home.filter(|_| !group.lost.contains_key(&volume)) else {
                    continue;
                };
                obstacle(takeovers, &slot, (&volume, from), view).map_or(Ok(()), Err)?;
                for user in users(&volume, from, view) {
                    let lease = fences::lease_of(&view.desired, &user);
                    let Some(lease) = lease.filter(|_| inherits(&user, view)) else {
                        return Err(format!(
                            "{} uses volume {volume} and does not fail over automatically, so it may still run on {}; {}",
                            user.service,
                            view.name(from),
                            by_hand(&volume)
                        ));
                    };
                    group.leases.insert(lease);
                    open.push(user);
                }
                group.lost.insert(volume, (generation, slot.clone()));
            }
        }
        Ok(group)
    }

    pub(in crate::replicas) fn generations(&self) -> impl Iterator<Item = (VolumeId, u64)> {
        let lost = self.lost.iter();
        lost.map(|(volume, (generation, _))| (volume.clone(), *generation))
    }

    /// Whether all its data is still lost, and no other node has replaced any of it.
    pub(in crate::replicas) fn is_lost(&self, view: &ClusterView) -> bool {
        self.generations().all(|(volume, generation)| {
            volumes::lost_generation(&view.cluster, &volume) == Some(generation)
        })
    }

    /// A slot whose lease this node lacks.
    pub(in crate::replicas) fn unleased(&self, votes: &Votes, now: Now) -> Option<&SlotId> {
        let mut leases = self.leases.iter();
        leases.find(|slot| votes.leases.bars(slot, false, now.mono).is_some())
    }

    /// Whether a majority of the voters of each slot has recorded the takeover. The others are asked again soon.
    pub(in crate::replicas) fn is_recorded(
        &self,
        votes: &mut Votes,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        let mut is_recorded = true;
        for slot in &self.leases {
            let service = view.desired.services.get(&slot.service);
            is_recorded &= service
                .is_some_and(|one| votes.know_data(slot, one.target(slot.slot).1, view, now));
        }
        is_recorded
    }
}

fn inherits(slot: &SlotId, view: &ClusterView) -> bool {
    let service = view.desired.services.get(&slot.service);
    service.is_some_and(|service| {
        let (_, spec) = service.target(slot.slot);
        spec.mode == Mode::Replicated
            && volumes::inherited(&view.cluster, spec, slot, view.me()).is_some()
    })
}

/// The slots that may use a volume on the lost node `from`.
fn users(volume: &VolumeId, from: NodeId, view: &ClusterView) -> BTreeSet<SlotId> {
    let claims = view.cluster.register(from).map(|of| &of.report.claims);
    let running = claims.into_iter().flatten();
    let running = Vec::from_iter(running.filter(|claim| !claim.phase.has_ended()));
    let mut users = BTreeSet::new();
    for (key, service) in &view.desired.services {
        let mut own = running.iter().filter(|claim| claim.slot.service == *key);
        // A run that was cancelled has ended before its replica has.
        if service.is_ended_run() && claims.is_some() && own.clone().next().is_none() {
            continue;
        }
        let slots = fences::slots_with(volume, key, service);
        if !slots.is_empty() && volume.replica().is_none() {
            // The lost node may have missed that the service was scaled down.
            users.extend(own.by_ref().map(|claim| claim.slot.clone()));
        }
        users.extend(slots);
    }
    users
}

/// The first slots of the services whose data is copied in one pause with that of this slot.
fn of_same_project(slot: &SlotId, view: &ClusterView) -> Vec<SlotId> {
    let project = |service: &'_ Service, slot: &SlotId| {
        let policy = &service.spec.policy;
        let mut volumes = service.spec.volumes.iter().filter_map(|m| m.pinning(slot));
        let joins = policy.quorum.is_none()
            && policy.standby.values().all(|standby| !standby.alone)
            && (service.replicas <= 1 || volumes.all(|volume| volume.replica().is_none()));
        policy
            .project
            .clone()
            .filter(|name| joins && !name.is_empty())
    };
    let services = &view.desired.services;
    let Some(own) = services
        .get(&slot.service)
        .and_then(|own| project(own, slot))
    else {
        return Vec::new();
    };
    let near = services.iter().filter(|(key, service)| {
        key.namespace() == slot.service.namespace() && service.jobs.run.is_none()
    });
    let found = near.filter_map(|(key, service)| {
        let first = SlotId {
            service: key.clone(),
            slot: Slot::Replica(0),
        };
        (project(service, &first)? == own).then_some(first)
    });
    found.collect()
}
