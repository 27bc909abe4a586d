use dunlin_state::model::{HeldVolume, Version};

use super::*;

fn id(n: u8) -> NodeId {
    NodeId::from_bytes([n; 32])
}

fn held(generation: u64, used: bool) -> HeldVolume {
    HeldVolume {
        volume: "data".parse().unwrap(),
        generation,
        used,
        since: 5,
        backup: None,
        given: None,
        succeeds: None,
        lineage: None,
        impediment: None,
        is_written: false,
    }
}

fn version(seq: u64) -> Version {
    Version { boot: 1, seq }
}

#[test]
fn an_older_word_does_not_undo_a_later_one() {
    let mut atlas = Atlas::default();
    let volume: VolumeId = "data".parse().unwrap();
    assert!(!atlas.set(id(1), version(1), "n1", &[]), "nothing to know");
    assert!(atlas.set(id(1), version(2), "n1", &[held(1, false)]));
    assert!(!atlas.set(id(1), version(2), "n1", &[held(1, false)]));
    assert!(atlas.set(id(1), version(3), "n1", &[held(1, true)]));
    assert!(!atlas.set(id(1), version(1), "n1", &[]), "older");
    assert_eq!(atlas.home(&volume), Some((id(1), &held(1, true))));
    assert!(atlas.set(id(1), version(4), "n1", &[]));
    assert_eq!(atlas.home(&volume), None);
    assert!(
        !atlas.set(id(1), version(3), "n1", &[held(1, true)]),
        "gone for good"
    );
    assert_eq!(atlas.copies().count(), 0);
}

#[test]
fn nothing_is_left_of_what_is_forgotten() {
    let mut atlas = Atlas::default();
    let volume: VolumeId = "data".parse().unwrap();
    atlas.set(id(1), version(1), "n1", &[held(1, true)]);
    atlas.set(id(2), version(1), "n2", &[held(2, true)]);
    assert!(atlas.forget(id(2)) && !atlas.forget(id(2)));
    assert_eq!(atlas.home(&volume).map(|(node, _)| node), Some(id(1)));
    assert!(atlas.forget(id(1)));
    assert!(atlas.nodes.is_empty() && atlas.copies.is_empty());
}

#[test]
fn of_several_copies_one_counts() {
    let mut atlas = Atlas::default();
    let volume: VolumeId = "data".parse().unwrap();
    atlas.set(id(1), version(1), "n1", &[held(1, true)]);
    atlas.set(id(2), version(1), "n2", &[held(1, false)]);
    assert_eq!(atlas.home(&volume).map(|(node, _)| node), Some(id(1)));
    atlas.set(id(2), version(2), "n2", &[held(2, true)]);
    assert_eq!(atlas.home(&volume).map(|(node, _)| node), Some(id(2)));
    assert_eq!(atlas.generation(&volume), 2);
    assert_eq!(atlas.copies().count(), 2, "both are shown");
}

#[test]
fn volumes_without_a_name_are_known_by_their_slot() {
    let mut atlas = Atlas::default();
    let volume: VolumeId = "shop/anonymous.data@db.1".parse().unwrap();
    let own = HeldVolume {
        volume: volume.clone(),
        ..held(1, true)
    };
    let service: ServiceKey = "shop/db".parse().unwrap();
    let slot = slot_id(&service, Slot::Replica(1));
    assert!(is_unnamed_of(&volume, &slot));
    atlas.set(id(1), version(1), "n1", &[held(1, true), own.clone()]);
    atlas.set(id(2), version(1), "n2", &[own]);
    assert!(atlas.has_unnamed(&service));
    assert!(!atlas.has_unnamed(&"shop/a".parse().unwrap()));
    assert_eq!(atlas.unnamed_of(&slot).collect::<Vec<_>>(), [&volume]);
    atlas.forget(id(1));
    assert!(atlas.has_unnamed(&service), "there is another copy");
    atlas.set(id(2), version(2), "n2", &[]);
    assert!(atlas.unnamed.is_empty());
}

#[test]
fn the_advice_for_lost_data_names_the_newer_of_standby_copy_and_backup() {
    let advice = |copied_at| {
        let backup = serde_json::json!({"at": 5_000, "target": "t"});
        let lost = Elsewhere {
            volume: "data".parse().unwrap(),
            node: id(1),
            name: "n1".to_owned(),
            data_node: DataNode::Left,
            host_answers: false,
            has_project: false,
            path: None,
            backup: Some(serde_json::from_value(backup).unwrap()),
            spare: Some(Spare {
                node: id(2),
                name: "n2".to_owned(),
                at: copied_at,
            }),
            left: None,
        };
        lost.fix()
    };
    assert!(advice(4_000).contains("backup restore"));
    assert!(advice(6_000).contains("volume promote"));
}
