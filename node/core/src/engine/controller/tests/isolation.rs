//! Nodes that are cut off.

use dunlin_state::model::{Policy, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

fn stopping(after: Option<u64>) -> ServiceSpec {
    ServiceSpec {
        policy: Policy {
            stop_isolated_after_ms: after,
            ..Policy::default()
        },
        ..process_spec()
    }
}

fn running_on(cluster: &TestCluster, node: usize, name: &str) -> usize {
    let node = node_id(node);
    let running = cluster.running();
    let mine = |at, service: &_| at == node && *service == key(name);
    let here = running.iter().filter(|(at, w)| mine(*at, &w.slot.service));
    here.count()
}

/// One node of three is cut off. It keeps the replicas that are configured to stay, stops the rest after their timeout,
/// takes over nothing, and resumes when it sees the others.
#[test]
fn a_node_that_is_cut_off_stops_what_should_not_run_there() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("kept", stopping(None), 3);
    cluster.deploy("ended", stopping(Some(10_000)), 3);
    let exact = |f: &TestCluster| f.is_exact("kept") && f.is_exact("ended");
    assert!(cluster.run_until(5_000, exact).is_some());
    cluster.split(&[node_id(2)]);
    cluster.run(8_000);
    assert_eq!(running_on(&cluster, 2, "ended"), 1);
    cluster.run(12_000);
    let left = |name| running_on(&cluster, 2, name);
    assert_eq!((left("ended"), left("kept")), (0, 3));
    let served = running_on(&cluster, 0, "ended") + running_on(&cluster, 1, "ended");
    assert_eq!(served, 3, "the others have taken over");
    cluster.heal();
    assert!(cluster.run_until(30_000, exact).is_some());
    cluster.run(5_000);
    assert_eq!(cluster.running().len(), 6);
}

#[test]
fn a_node_that_comes_back_to_a_vacant_slot_starts_again() {
    let mut cluster = TestCluster::new(5);
    cluster.deploy("ended", stopping(Some(2_000)), 1);
    assert!(cluster.run_until(5_000, |f| f.is_exact("ended")).is_some());
    // Every node is isolated.
    for side in 1..5 {
        cluster.split_off(&[node_id(side)], side as u32);
    }
    cluster.run(15_000);
    assert_eq!(cluster.running(), []);
    cluster.heal();
    assert!(cluster.run_until(30_000, |f| f.is_exact("ended")).is_some());
}

/// A daemon that restarts while it is cut off starts no replica that other nodes may have taken over.
#[test]
fn a_node_that_starts_alone_does_not_start_what_may_run_elsewhere() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("kept", stopping(None), 3);
    cluster.deploy("ended", stopping(Some(60_000)), 3);
    let exact = |f: &TestCluster| f.is_exact("kept") && f.is_exact("ended");
    assert!(cluster.run_until(5_000, exact).is_some());
    cluster.split(&[node_id(2)]);
    cluster.run(5_000);
    cluster.kill(node_id(2));
    cluster.boot(node_id(2));
    cluster.run(10_000);
    assert!(running_on(&cluster, 2, "kept") > 0);
    assert_eq!(running_on(&cluster, 2, "ended"), 0);
    cluster.heal();
    assert!(cluster.run_until(30_000, exact).is_some());
}
