//! Finds the slots and volumes that must be on one node: a slot needs all its data on its node, and all slots that
//! share a volume run on that volume's node. The same holds for the files of bind mounts, which services share by path.

use dunlin_state::model::{Policy, ProjectKey, VolumeKind};
use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Mode, ServiceKey, Slot, SlotId, VolumeId};

use super::path_of_files;
use super::stacks::Stacks;

/// Slots and the volumes that they need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Together {
    pub volumes: BTreeSet<VolumeId>,
    pub slots: BTreeSet<SlotId>,
}

impl Together {
    /// The transitive closure from `volume`: the slots that need it, the volumes in `here` that those slots need, and
    /// so on.
    pub fn find(desired: &Desired, volume: &VolumeId, here: &BTreeSet<VolumeId>) -> Self {
        Self::close(desired, volume, here, &Stacks::default())
    }

    /// Like [`Self::find`], with the data of the services that share a network stack with one of the slots.
    pub fn moving(desired: &Desired, volume: &VolumeId, here: &BTreeSet<VolumeId>) -> Self {
        Self::close(desired, volume, here, &Stacks::of(desired))
    }

    fn close(
        desired: &Desired,
        volume: &VolumeId,
        here: &BTreeSet<VolumeId>,
        stacks: &Stacks,
    ) -> Self {
        let mut found = Self {
            volumes: BTreeSet::from([volume.clone()]),
            slots: BTreeSet::new(),
        };
        loop {
            let before = found.clone();
            let near = before
                .slots
                .iter()
                .flat_map(|slot| stacks.members(&slot.service));
            let near = BTreeSet::from_iter(near);
            for (key, service) in desired
                .services
                .iter()
                .filter(|(_, one)| !one.is_ended_run())
            {
                let files = mounted(desired, key, service, here);
                for slot in slots(key, service, here) {
                    let mut needed = needed(service, &slot, here);
                    needed.extend(files.iter().cloned());
                    if !needed.is_disjoint(&found.volumes)
                        || near.contains(key) && !needed.is_empty()
                    {
                        found.volumes.extend(needed);
                        found
                            .slots
                            .extend(is_wanted(&slot, service).then_some(slot));
                    }
                }
            }
            if found == before {
                return found;
            }
        }
    }
}

/// The files in `here` that a service reads or writes, in whole or in part.
fn mounted(
    desired: &Desired,
    key: &ServiceKey,
    service: &Service,
    here: &BTreeSet<VolumeId>,
) -> Vec<VolumeId> {
    let spec = &service.spec;
    let Some(node) = spec.files_node() else {
        return Vec::new();
    };
    let own = here.iter().filter(|files| {
        let found = path_of_files(desired, files).filter(|_| files.namespace() == key.namespace());
        found.is_some_and(|(path, writer)| {
            writer.files_node() == Some(node) && spec.mounts_part_of(path)
        })
    });
    own.cloned().collect()
}

fn is_wanted(slot: &SlotId, service: &Service) -> bool {
    matches!(slot.slot, Slot::Replica(index) if index < service.replicas)
}

/// The service's slots, plus slots with data here, which come back when the service is scaled up.
fn slots(
    key: &ServiceKey,
    service: &Service,
    here: &BTreeSet<VolumeId>,
) -> impl Iterator<Item = SlotId> {
    let mut indexes: BTreeSet<u32> = BTreeSet::new();
    // Each node has its own data of a global service.
    if service.spec.mode == Mode::Replicated {
        let own = here
            .iter()
            .filter(|volume| volume.namespace() == key.namespace());
        let kept = own.filter_map(VolumeId::replica);
        let kept = kept.filter(|(name, _)| *name == key.name());
        indexes.extend(kept.map(|(_, index)| index));
        indexes.extend(0..service.replicas);
    }
    indexes.into_iter().map(|index| SlotId {
        service: key.clone(),
        slot: Slot::Replica(index),
    })
}

fn needed(service: &Service, slot: &SlotId, here: &BTreeSet<VolumeId>) -> BTreeSet<VolumeId> {
    let (_, spec) = service.target(slot.slot);
    let named = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    let unnamed = here.iter().filter(|volume| {
        let owner = volume
            .replica()
            .filter(|_| volume.kind() == VolumeKind::Anonymous);
        volume.namespace() == slot.service.namespace()
            && owner.is_some_and(|(name, index)| {
                name == slot.service.name() && slot.slot == Slot::Replica(index)
            })
    });
    let mut needed: BTreeSet<VolumeId> = named.filter(|volume| here.contains(volume)).collect();
    needed.extend(
        unnamed
            .filter(|volume| !volume.is_displaced_by(&spec.volumes))
            .cloned(),
    );
    needed
}

/// Groups these volumes so that those of one replica are in one set. A set is copied in one pause.
pub fn sets(desired: &Desired, volumes: &BTreeSet<VolumeId>) -> Vec<BTreeSet<VolumeId>> {
    project_sets(desired, volumes, |_| false)
}

/// Like [`sets`], and unites the sets of those services of a project that `joins` accepts.
///
/// Members of a quorum and replicas with a volume each stay apart. They replicate their data themselves, and must not
/// all be paused or taken back at once.
pub(crate) fn project_sets(
    desired: &Desired,
    volumes: &BTreeSet<VolumeId>,
    joins: impl Fn(&Policy) -> bool,
) -> Vec<BTreeSet<VolumeId>> {
    let mut of_projects: BTreeMap<ProjectKey, Vec<VolumeId>> = BTreeMap::new();
    let mut sets: Vec<_> = volumes
        .iter()
        .map(|volume| BTreeSet::from([volume.clone()]))
        .collect();
    let mut set_of: BTreeMap<VolumeId, usize> = volumes.iter().cloned().zip(0..).collect();
    let mut of_slots: BTreeMap<SlotId, Vec<VolumeId>> = BTreeMap::new();
    for volume in volumes {
        if let Some(slot) = super::owner(volume) {
            of_slots.entry(slot).or_default().push(volume.clone());
        }
    }
    let services = desired.services.iter().take_while(|_| volumes.len() > 1);
    for (key, service) in services {
        let policy = &service.spec.policy;
        let first = super::slot_id(key, Slot::Replica(0));
        let anonymous = of_slots.get(&first).cloned().unwrap_or_default();
        if service.spec.volumes.is_empty() && anonymous.is_empty() {
            continue;
        }
        if joins(policy)
            && policy.quorum.is_none()
            && service.spec.mode == Mode::Replicated
            && let Some(project) = ProjectKey::of(key, policy.project.as_deref())
        {
            let mounted = service
                .spec
                .volumes
                .iter()
                .filter_map(|mount| mount.pinning(&first))
                .chain(anonymous);
            of_projects
                .entry(project)
                .or_default()
                .extend(mounted.filter(|volume| {
                    volumes.contains(volume)
                        && volume.namespace() == key.namespace()
                        && (volume.replica().is_none() || service.replicas <= 1)
                }));
        }
        for index in 0..service.replicas.max(1) {
            let slot = super::slot_id(key, Slot::Replica(index));
            let mounted = service
                .spec
                .volumes
                .iter()
                .filter_map(|mount| mount.volume(&slot));
            of_slots
                .entry(slot.clone())
                .or_default()
                .extend(mounted.filter(|volume| volumes.contains(volume)));
        }
    }
    for pair in of_slots
        .values()
        .chain(of_projects.values())
        .flat_map(|used| used.windows(2))
    {
        let (mut into, mut from) = (set_of[&pair[0]], set_of[&pair[1]]);
        if sets[into].len() < sets[from].len() {
            std::mem::swap(&mut into, &mut from);
        }
        if into != from {
            let joining = std::mem::take(&mut sets[from]);
            set_of.extend(joining.iter().map(|volume| (volume.clone(), into)));
            sets[into].extend(joining);
        }
    }
    sets.retain(|set| !set.is_empty());
    sets
}
#[cfg(test)]
mod tests {
    use dunlin_state::model::{ServiceSpec, VolumeMount, VolumeScope};

    use super::*;
    use crate::engine::controller::tests::test_cluster::service;

    fn volumes(names: &[&str]) -> BTreeSet<VolumeId> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    #[test]
    fn a_replica_that_does_not_run_has_its_data_together() {
        let mounts = ["data", "log"].map(|source| VolumeMount {
            source: source.to_owned(),
            target: format!("/{source}"),
            scope: VolumeScope::Replica,
            ..VolumeMount::default()
        });
        let spec = ServiceSpec {
            volumes: mounts.to_vec(),
            ..ServiceSpec::default()
        };
        let mut desired = Desired::default();
        let key: ServiceKey = "shop/db".parse().unwrap();
        desired.services.insert(key, service(spec, 1));
        let last = volumes(&["shop/data@db.1", "shop/log@db.1"]);
        let mut here = volumes(&["shop/data@db.0", "shop/log@db.0", "shop/other"]);
        here.extend(last.clone());
        let found = Together::find(&desired, last.first().unwrap(), &here);
        assert_eq!(found.volumes, last);
        assert_eq!(found.slots, BTreeSet::new());
    }
}
