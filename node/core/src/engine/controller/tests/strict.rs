//! Strict singletons: services that must never run twice at once.

use dunlin_state::model::{Policy, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

fn strict() -> ServiceSpec {
    ServiceSpec {
        policy: Policy {
            voters: (0..3).map(node_id).collect(),
            ..Policy::default()
        },
        ..process_spec()
    }
}

/// Runs for a while; more than one replica at any moment is a failure.
fn run_single(cluster: &mut TestCluster, duration: u64) {
    for _ in 0..duration / 50 {
        cluster.run(50);
        assert!(
            cluster.running().len() <= 1,
            "{:?} at {}",
            cluster.running(),
            cluster.now
        );
    }
}

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(5);
    // Voters that have just started give no votes.
    cluster.run(13_000);
    cluster.deploy("db", strict(), 1);
    run_single(&mut cluster, 3_000);
    assert!(cluster.is_exact("db"));
    cluster
}

fn holder(cluster: &TestCluster) -> usize {
    let running = cluster.running();
    let (node, _) = running.first().expect("it runs");
    (0..5).find(|n| node_id(*n) == *node).unwrap()
}

#[test]
fn a_holder_that_is_cut_off_stops_before_another_starts() {
    let mut cluster = cluster();
    let first = holder(&cluster);
    cluster.split(&[node_id(first)]);
    run_single(&mut cluster, 40_000);
    assert_ne!(holder(&cluster), first);
    cluster.heal();
    run_single(&mut cluster, 40_000);
    assert!(cluster.is_exact("db"));
}

/// The daemon dies, and its replica keeps running until the supervisor's deadline.
#[test]
fn without_a_daemon_the_runtime_keeps_the_lease() {
    let mut cluster = cluster();
    let first = holder(&cluster);
    cluster.kill_daemon(node_id(first));
    cluster.split(&[node_id(first)]);
    run_single(&mut cluster, 40_000);
    assert_ne!(holder(&cluster), first);
}

#[test]
fn without_a_majority_of_voters_nothing_runs() {
    let mut cluster = cluster();
    cluster.split(&[node_id(0), node_id(1)]);
    run_single(&mut cluster, 40_000);
    // Those two voters are a majority, so the replica can run only on their side.
    assert!(
        cluster
            .running()
            .iter()
            .all(|(n, _)| *n == node_id(0) || *n == node_id(1))
    );
    cluster.heal();
    run_single(&mut cluster, 30_000);
    cluster.split_off(&[node_id(0)], 1);
    cluster.split_off(&[node_id(1)], 2);
    cluster.split_off(&[node_id(2)], 3);
    run_single(&mut cluster, 30_000);
    assert_eq!(cluster.running(), []);
    cluster.heal();
    run_single(&mut cluster, 40_000);
    assert!(cluster.is_exact("db"));
}

#[test]
fn a_drained_node_hands_over_without_waiting_for_the_lease() {
    let mut cluster = cluster();
    let first = holder(&cluster);
    cluster.edit(|d| {
        let intent = d.nodes.entry(node_id(first)).or_default();
        intent.availability = dunlin_state::model::Availability::Drained;
    });
    run_single(&mut cluster, 5_000);
    assert_ne!(holder(&cluster), first);
}

#[test]
fn an_update_replaces_it_in_its_place() {
    let mut cluster = cluster();
    let spec = ServiceSpec {
        image: "next".to_owned(),
        ..strict()
    };
    cluster.deploy("db", spec, 1);
    run_single(&mut cluster, 10_000);
    assert!(cluster.is_exact("db"));
    let explanation = cluster
        .controller(3)
        .explain(&key("db"), cluster.now)
        .unwrap();
    assert_eq!(explanation.ready, 1);
}
