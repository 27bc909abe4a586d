//! Documents that exceed a message, and peers that stay different.

use dunlin_state::desired::{BUDGET_BYTES, Command, NewItem};
use dunlin_state::model::ItemKind;

use super::super::*;
use super::world::{TestCluster, Weather, deploy};

fn secret(name: &str) -> Command {
    let mut stored = vec![0; 30_000];
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(name.as_bytes())
        .finalize_xof()
        .fill(&mut stored);
    Command::PutItem {
        kind: ItemKind::Secret,
        item: name.parse().unwrap(),
        new: NewItem {
            stored: stored.into(),
            boxes: BTreeMap::new(),
            labels: None,
            existing: None,
        },
    }
}

/// Stores up to `most` secrets through a host. Returns how many it accepted.
fn store(world: &mut TestCluster, host: usize, most: usize) -> usize {
    let accepted = (0..most).take_while(|n| {
        let id = world.propose(host, vec![secret(&format!("s{host}-{n}"))]);
        world.run(100);
        world.answers[&id].1.is_ok()
    });
    accepted.count()
}

fn differing(world: &TestCluster, host: usize) -> Vec<NodeId> {
    world.machine(host).differing().collect()
}

#[test]
fn a_document_arrives_in_pieces_over_a_bad_link() {
    let tuning = Tuning {
        compact_at: 24,
        ..Tuning::from(Profile::Lan)
    };
    let mut world = TestCluster::with_tuning(2, 1, tuning);
    world.link(0, 1);
    world.run(5_000);
    world.unlink(0, 1);
    store(&mut world, 0, 24);
    world.run(5_000);
    let size = world.machine(0).document().save().len() as u64;
    assert!(size > 1 << 20 && world.machine(0).change_count() == 1);
    world.weather = Weather {
        loss: 0.3,
        ..Weather::STORM
    };
    world.link(0, 1);
    let (end, before) = (world.now + 300_000, world.bytes);
    assert!(world.run_until(end, TestCluster::agrees));
    assert!(
        world.bytes - before < 3 * size,
        "a lost piece costs only itself"
    );
    assert_eq!(world.misbehaviour(), 0);
}

#[test]
fn a_peer_that_cannot_take_the_state_is_named_until_it_can() {
    let mut world = TestCluster::new(2, 2);
    // To adopt the other document, the second host must first save its own change in it.
    for host in 0..2 {
        for n in 0..[COMPACT_AT, 1][host] {
            world.propose(host, vec![deploy(&format!("s{host}-{n}"))]);
            world.run(50);
        }
    }
    world.run(5_000);
    world.hosts[1].disk.broken = true;
    world.link(0, 1);
    world.run(100_000);
    assert_eq!(differing(&world, 0), []);
    world.run(40_000);
    assert_eq!(differing(&world, 0), [world.ids[1]]);
    assert_eq!(differing(&world, 1), [world.ids[0]]);
    world.hosts[1].disk.broken = false;
    world.run(20_000);
    assert!(world.agrees());
    assert_eq!([differing(&world, 0), differing(&world, 1)].concat(), []);
}

#[test]
fn busy_peers_are_not_taken_for_different_ones() {
    let mut world = TestCluster::mesh(3, 3);
    world.weather = Weather::STORM;
    world.propose(0, vec![deploy("web")]);
    world.run(5_000);
    for replicas in 0..600 {
        let service = super::world::service("web");
        world.propose(
            replicas as usize % 3,
            vec![Command::Scale { service, replicas }],
        );
        world.run(400);
        assert!((0..3).all(|host| differing(&world, host).is_empty()));
    }
}

mod long {
    use super::*;

    #[test]
    fn two_full_sides_merge_and_a_new_node_joins() {
        let mut world = TestCluster::new(3, 4);
        let stored = store(&mut world, 0, 1_000) + store(&mut world, 1, 1_000);
        for host in 0..2 {
            let size = world.machine(host).document().save().len();
            assert!(size.abs_diff(BUDGET_BYTES) < 1 << 20, "{size}");
        }
        world.link(0, 1);
        let merged =
            |world: &TestCluster| world.machine(0).fingerprint() == world.machine(1).fingerprint();
        assert!(world.run_until(world.now + 60_000, merged));
        world.link_all();
        assert!(world.run_until(world.now + 60_000, TestCluster::agrees));
        assert_eq!(world.machine(2).desired().items.secrets.len(), stored);
        assert_eq!(world.misbehaviour(), 0, "{:?}", world.warnings);
    }
}
