//! What a voter knows of the data with which a node wants to run a strict singleton.
//!
//! Data may go on elsewhere while its node is away, and the new node may be cut off just when the old one returns. So
//! the old one must not depend on hearing of it: its voters do not vote for data that they know to be outdated, and the
//! new one writes nothing before a majority of them has noted on disk that it goes on. Two majorities share a voter.

use dunlin_state::model::{HeldVolume, NodeId, ServiceSpec, SlotId, VolumeId};

use super::Atlas;
use crate::cluster::Cluster;
use crate::hashing::{mix, text_hash};

/// What a voter knows of the data with which a node wants to run a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KnownData {
    /// Later data is elsewhere: only who has the vote already keeps it.
    pub(crate) outdated: bool,
    /// Identifies what the voter's disk knows of that node's data.
    pub(crate) noted: Option<u64>,
}

/// What this node knows, as a voter, of the data that another one, or itself, has for the slot.
pub(crate) fn known_data(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> KnownData {
    let atlas = cluster.atlas();
    let mut pinning = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    let is_saved = atlas.nodes.get(&node).is_some_and(|known| known.is_saved);
    KnownData {
        outdated: pinning.any(|volume| is_outdated(atlas, &volume, node)),
        noted: stamp(cluster, spec, slot, node).filter(|_| is_saved),
    }
}

/// Whether another node has later data than this one, or is about to have it. Of two that want to take the place of the
/// same data none may: one of them may have done so.
fn is_outdated(atlas: &Atlas, volume: &VolumeId, node: NodeId) -> bool {
    let copies = atlas.copies.get(volume);
    let own = copies.and_then(|copies| copies.get(&node));
    own.is_some_and(|own| {
        let (others, this) = (
            atlas.generation_beside(volume, node),
            super::standby_rank(own),
        );
        this > 0 && (others > this || others == this && own.succeeds.is_some())
    })
}

/// A volume of the slot whose data is on this node, and the node that was about to go on with a copy of it.
pub(crate) fn successor(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
) -> Option<(VolumeId, NodeId)> {
    let atlas = cluster.atlas();
    let mut pinning = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    pinning.find_map(|volume| {
        atlas
            .home(&volume)
            .filter(|(home, _)| *home == cluster.me())?;
        let mut copies = atlas.copies.get(&volume)?.iter();
        let (node, _) = copies.find(|(_, held)| held.succeeds.is_some())?;
        Some((volume, *node))
    })
}

/// Identifies what a node said last of its data for the slot. It stays the same when a copy is in the place whose
/// taking was announced.
pub(crate) fn stamp(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> Option<u64> {
    let atlas = cluster.atlas();
    let pinning = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    let stamps = pinning.filter_map(|volume| {
        let held: &HeldVolume = atlas.copies.get(&volume)?.get(&node)?;
        let (generation, since) = held.standby_rank()?;
        Some(text_hash(&format!("{volume} {generation} {since}")))
    });
    stamps.reduce(mix)
}

/// Whether another node may go on with other data of the slot, so that voters have to know which counts.
pub(crate) fn needs_confirmation(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> bool {
    let mut pinning = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    pinning.any(|volume| cluster.atlas().generation_beside(&volume, node) > 0)
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{Slot, Succession, Version, VolumeMount};

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn slot() -> SlotId {
        SlotId {
            service: "shop/db".parse().unwrap(),
            slot: Slot::Replica(0),
        }
    }

    fn spec() -> ServiceSpec {
        ServiceSpec {
            volumes: vec![VolumeMount {
                source: "data".to_owned(),
                target: "/data".to_owned(),
                ..VolumeMount::default()
            }],
            ..ServiceSpec::default()
        }
    }

    /// Data of this generation, or a copy that is about to take the place of it.
    fn held(generation: u64, since: u64, succeeds: bool) -> HeldVolume {
        let at = since;
        HeldVolume {
            volume: "shop/data".parse().unwrap(),
            generation,
            used: !succeeds,
            since,
            backup: None,
            given: None,
            succeeds: succeeds.then_some(Succession { generation, at }),
        }
    }

    fn cluster(copies: &[(u8, HeldVolume)]) -> Cluster {
        let mut cluster = Cluster::new(id(9));
        for (node, held) in copies {
            let (version, held) = (Version { boot: 1, seq: 1 }, vec![held.clone()]);
            cluster.atlas.set(id(*node), version, "", &held);
            cluster.note_saved(id(*node), &held);
        }
        cluster
    }

    fn known(cluster: &Cluster, node: u8) -> KnownData {
        known_data(cluster, &spec(), &slot(), id(node))
    }

    #[test]
    fn old_data_is_outdated_as_soon_as_a_copy_is_about_to_take_its_place() {
        let alone = cluster(&[(1, held(1, 5, false))]);
        assert!(!known(&alone, 1).outdated && known(&alone, 1).noted.is_some());
        assert!(!known(&alone, 2).outdated, "it may go on with a copy");
        let announced = cluster(&[(1, held(1, 5, false)), (2, held(1, 7, true))]);
        assert!(known(&announced, 1).outdated && !known(&announced, 2).outdated);
        let both = [
            (1, held(1, 5, false)),
            (2, held(1, 7, true)),
            (3, held(1, 8, true)),
        ];
        let both = cluster(&both);
        assert!((1..=3).all(|node| known(&both, node).outdated));
    }

    #[test]
    fn voters_need_not_note_again_what_was_announced() {
        let announced = cluster(&[(2, held(1, 7, true))]);
        let done = cluster(&[(2, held(2, 7, false))]);
        let other = cluster(&[(2, held(2, 8, false))]);
        assert_eq!(known(&announced, 2).noted, known(&done, 2).noted);
        assert_ne!(known(&announced, 2).noted, known(&other, 2).noted);
    }
}
