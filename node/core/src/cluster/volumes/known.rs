//! A voter's knowledge of the data with which a node wants to run a strict singleton.
//!
//! A standby may take over while the original node is away, and may be cut off just when the original node returns. So
//! safety must not depend on the original node learning of the takeover. Voters do not vote for data that they know is
//! outdated, and the new node writes nothing until a majority of voters has recorded the takeover on disk. Any two
//! majorities share a voter. One whose disk has failed vouches only until it restarts.
//!
//! The same holds for a new volume, which both sides of a partition may create: nothing is written to it until a majority
//! has recorded it, and a voter that knows another node's copy does not record it.

use dunlin_state::model::{DiskFault, HeldVolume, NodeId, ServiceSpec, SlotId, VolumeId};

use super::Atlas;
use crate::cluster::Cluster;
use crate::hashing::{mix, text_hash};

/// A voter's knowledge of the data with which a node wants to run a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KnownData {
    /// Newer data is elsewhere, so only a node that already has the vote may keep it.
    pub(crate) outdated: bool,
    /// The stamp of that node's data as recorded on the voter's disk, or in its memory if that disk fails or hangs.
    pub(crate) noted: Option<u64>,
    /// The stamp of the voters that this node counts, if Dunlin chooses and replaces them.
    pub(crate) voters: Option<u64>,
}

/// This voter's knowledge of the data that `node`, which may be the voter itself, has for the slot.
pub(crate) fn known_data(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> KnownData {
    let atlas = cluster.atlas();
    let pinning = || super::needed(cluster, spec, slot);
    let is_saved = atlas.nodes.get(&node).is_some_and(|known| known.is_saved);
    // A voter that can store nothing would block every takeover that needs it, so its memory counts. The data's own node
    // must store its record.
    let me = cluster.me();
    let is_excused = node != me
        && cluster
            .state_disk_fault(me)
            .is_some_and(DiskFault::is_broken);
    let is_contested = pinning().any(|volume| {
        let reserved = reservation(atlas, &volume, node);
        reserved.is_some_and(|held| atlas.generation_beside(&volume, node) >= held.generation)
    });
    KnownData {
        outdated: pinning().any(|volume| is_outdated(atlas, &volume, node)),
        noted: stamp(cluster, spec, slot, node)
            .filter(|_| (is_saved || is_excused) && !is_contested),
        voters: None,
    }
}

/// A node's record of a new volume that nothing has written to.
fn reservation<'a>(atlas: &'a Atlas, volume: &VolumeId, node: NodeId) -> Option<&'a HeldVolume> {
    let held = atlas.copies.get(volume)?.get(&node)?;
    (!held.used && held.succeeds.is_none()).then_some(held)
}

/// Whether another node has newer data than this one, or is about to. If two nodes want to take over the same data,
/// both are refused, since either may have done so already.
fn is_outdated(atlas: &Atlas, volume: &VolumeId, node: NodeId) -> bool {
    let copies = atlas.copies.get(volume);
    let own = copies.and_then(|copies| copies.get(&node));
    own.is_some_and(|own| {
        let (others, this) = (
            atlas.generation_beside(volume, node),
            super::atlas::standby_rank(own),
        );
        this > 0 && (others > this || others == this && own.succeeds.is_some())
    })
}

/// A volume of the slot that has its data on this node, and the node that was about to take over with a copy.
pub(crate) fn successor(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
) -> Option<(VolumeId, NodeId)> {
    let atlas = cluster.atlas();
    let mut pinning = super::needed(cluster, spec, slot);
    pinning.find_map(|volume| {
        atlas
            .home(&volume)
            .filter(|(home, _)| *home == cluster.me())?;
        let mut copies = atlas.copies.get(&volume)?.iter();
        let (node, _) = copies.find(|(_, held)| held.succeeds.is_some())?;
        Some((volume, *node))
    })
}

/// Identifies a node's latest report of its data for the slot. The stamp does not change when an announced takeover
/// completes.
pub(crate) fn stamp(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> Option<u64> {
    let atlas = cluster.atlas();
    let pinning = super::needed(cluster, spec, slot);
    let stamps = pinning.filter_map(|volume| {
        let held: &HeldVolume = atlas.copies.get(&volume)?.get(&node)?;
        let (generation, since) = held.standby_rank()?;
        Some(text_hash(&format!("{volume} {generation} {since}")))
    });
    stamps.reduce(mix)
}

/// Whether another node has data that it could run the slot with, or may have created a new volume too, so that the
/// voters must confirm which data is authoritative.
pub(crate) fn needs_confirmation(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> bool {
    let mut pinning = super::needed(cluster, spec, slot);
    let atlas = cluster.atlas();
    pinning.any(|volume| {
        atlas.generation_beside(&volume, node) > 0 || reservation(atlas, &volume, node).is_some()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::model::{
        DiskCause, NodeRegister, NodeReport, Slot, Succession, Version, VolumeMount,
    };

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

    /// Data of this generation, or a copy that is about to replace it.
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
            lineage: None,
            impediment: None,
            is_written: false,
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
    fn a_new_volume_is_recorded_unless_another_node_has_it_too() {
        let reserved = HeldVolume {
            used: false,
            ..held(1, 3, false)
        };
        let alone = cluster(&[(1, reserved.clone())]);
        assert!(needs_confirmation(&alone, &spec(), &slot(), id(1)));
        assert!(known(&alone, 1).noted.is_some());
        let both = cluster(&[(1, reserved), (2, held(1, 5, false))]);
        assert!(known(&both, 1).noted.is_none() && known(&both, 2).noted.is_some());
    }

    #[test]
    fn only_a_voter_with_a_broken_disk_vouches_from_memory_and_never_for_itself() {
        for (cause, vouches) in [
            (None, false),
            (Some(DiskCause::Full), false),
            (Some(DiskCause::Hangs), true),
            (Some(DiskCause::Fails), true),
        ] {
            let fault = cause.map(|cause| DiskFault {
                path: "/srv".to_owned(),
                has_state: true,
                volumes: Vec::new(),
                cause,
                since: 1,
            });
            let (mut cluster, version) = (cluster(&[]), Version { boot: 1, seq: 1 });
            let report = NodeReport {
                disk_faults: Vec::from_iter(fault),
                ..NodeReport::default()
            };
            let node = cluster.me();
            cluster.set_register(
                &Arc::new(NodeRegister {
                    node,
                    version,
                    report,
                }),
                false,
            );
            for node in [2, 9] {
                cluster
                    .atlas
                    .set(id(node), version, "", &[held(1, 7, true)]);
            }
            assert_eq!(known(&cluster, 2).noted.is_some(), vouches, "{cause:?}");
            assert_eq!(known(&cluster, 9).noted, None);
        }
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
