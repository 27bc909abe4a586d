//! Standby copies of volumes on other nodes, and their age.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_api::VolumeStandby;
use dunlin_core::data::history;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Service;
use dunlin_state::model::{ServiceKey, Slot, SlotId, VolumeId};

use crate::clock::wall_millis;

/// A volume's standby copies, newest first.
pub fn of(engine: &Engine, volume: &VolumeId) -> Vec<VolumeStandby> {
    let found = history::standbys(engine, volume)
        .into_iter()
        .map(|standby| VolumeStandby {
            node: standby.node,
            node_name: standby.copy.place,
            reachable: standby.is_reachable,
            at: standby.copy.at,
        });
    let mut found: Vec<VolumeStandby> = found.collect();
    found.sort_by_cached_key(|standby| (Reverse(standby.at), standby.node_name.clone()));
    found
}

/// Describes the standby copies that a service asks for, one line per volume.
pub(crate) fn ages(engine: &Engine, key: &ServiceKey, service: &Service) -> Vec<String> {
    let standby = &service.spec.policy.standby;
    if standby.is_empty() || service.is_template() {
        return Vec::new();
    }
    let slots = (0..service.replicas).map(|index| SlotId {
        service: key.clone(),
        slot: Slot::Replica(index),
    });
    let mounts = service.spec.volumes.iter();
    let copied: Vec<_> = mounts
        .filter(|mount| standby.contains_key(mount.name()))
        .collect();
    let volumes = slots.flat_map(|slot| {
        let named = copied.iter().map(move |mount| mount.volume(&slot));
        named.flatten().collect::<Vec<_>>()
    });
    let volumes: BTreeSet<VolumeId> = volumes.collect();
    let lines = volumes
        .iter()
        .map(|volume| match of(engine, volume).first() {
            Some(copy) => {
                let seconds = wall_millis().saturating_sub(copy.at) / 1_000;
                let name = &copy.node_name;
                format!("the copy of volume {volume} on {name} is {seconds} s old")
            }
            None => format!("volume {volume} has no copy on another node yet"),
        });
    lines.collect()
}
