//! Services of a higher priority preempt those of a lower one.

use dunlin_state::model::{Policy, Resources, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

fn spec(cpu_millis: u64, priority: i32) -> ServiceSpec {
    ServiceSpec {
        reservation: Resources {
            cpu_millis,
            ..Resources::ZERO
        },
        policy: Policy {
            priority,
            ..Policy::default()
        },
        ..process_spec()
    }
}

fn served(cluster: &TestCluster, name: &str) -> usize {
    let served = cluster.served();
    served
        .iter()
        .filter(|(service, _)| *service == key(name))
        .count()
}

/// A more important service is deployed to a full cluster. It runs soon and evicts no more than necessary. The evicted
/// replicas wait, report why, and come back when there is capacity.
#[test]
fn a_higher_priority_takes_the_place_of_a_lower_one() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("batch", spec(2_000, 0), 6);
    assert!(cluster.run_until(5_000, |f| f.is_exact("batch")).is_some());
    cluster.deploy("shop", spec(2_000, 10), 2);
    assert!(cluster.run_until(20_000, |f| f.is_exact("shop")).is_some());
    cluster.run(30_000);
    assert_eq!(
        (served(&cluster, "shop"), served(&cluster, "batch")),
        (2, 4)
    );
    let explanation = cluster
        .controller(1)
        .explain(&key("batch"), cluster.now)
        .unwrap();
    let cause = explanation.cause.unwrap();
    assert!(cause.contains("preempted by default/shop"), "{cause}");
    let waits = explanation.slots.iter().filter_map(|s| s.message.as_ref());
    let waits: Vec<&String> = waits.filter(|m| m.contains("preempted")).collect();
    assert_eq!(waits.len(), 2, "{:?}", explanation.slots);
    cluster.edit(|d| {
        d.services.remove(&key("shop"));
    });
    assert!(cluster.run_until(10_000, |f| f.is_exact("batch")).is_some());
    cluster.run(2_000);
    for node in 0..3 {
        assert!(cluster.controller(node).report().preempted.is_empty());
    }
}

/// An evicted replica first looks for another node, and has no gap if it finds one.
#[test]
fn preempted_replicas_move_start_first_where_there_is_room() {
    let mut cluster = TestCluster::with(2, |config| {
        if config.name == "n1" {
            config.capacity.cpu_millis = 1_000;
        }
    });
    cluster.deploy("small", spec(1_000, 0), 1);
    assert!(cluster.run_until(5_000, |f| f.is_exact("small")).is_some());
    // `small` may be on either node. Only the larger node can take `large`, which needs all of it.
    cluster.lowest = usize::MAX;
    cluster.deploy("large", spec(4_000, 1), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("large")).is_some());
    cluster.run(5_000);
    assert!(cluster.is_exact("small"));
    assert!(cluster.lowest >= 1, "small was served all the time");
    assert_eq!(cluster.claims().count(), 2);
}

#[test]
fn equal_priorities_wait_for_each_other() {
    let mut cluster = TestCluster::new(2);
    cluster.deploy("first", spec(4_000, 7), 2);
    assert!(cluster.run_until(5_000, |f| f.is_exact("first")).is_some());
    cluster.deploy("second", spec(4_000, 7), 1);
    cluster.run(60_000);
    assert!(cluster.is_exact("first"));
    assert_eq!(served(&cluster, "second"), 0);
}

/// A replica that cannot run does not evict others repeatedly.
#[test]
fn what_does_not_last_does_not_drive_out_one_after_the_other() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("batch", spec(4_000, 0), 3);
    assert!(cluster.run_until(5_000, |f| f.is_exact("batch")).is_some());
    let started = cluster.started.len();
    cluster.broken.insert("broken".to_owned());
    let broken = ServiceSpec {
        image: "broken".to_owned(),
        ..spec(4_000, 10)
    };
    cluster.deploy("shop", broken, 1);
    cluster.run(50_000);
    assert!(served(&cluster, "batch") >= 2);
    // One replica was evicted once, and came back once when the new replica was given up.
    assert!(
        cluster.started.len() <= started + 2,
        "{:?}",
        cluster.started
    );
}

#[test]
fn the_death_of_who_makes_room_is_survived() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("batch", spec(2_000, 0), 6);
    assert!(cluster.run_until(5_000, |f| f.is_exact("batch")).is_some());
    cluster.deploy("shop", spec(4_000, 10), 1);
    let makes_room =
        |f: &TestCluster| (0..3).find(|n| !f.controller(*n).report().preempted.is_empty());
    assert!(
        cluster
            .run_until(10_000, |f| makes_room(f).is_some())
            .is_some()
    );
    let node = makes_room(&cluster).unwrap();
    cluster.kill(node_id(node));
    assert!(
        cluster
            .run_until(90_000, |f| served(f, "shop") == 1)
            .is_some()
    );
}
