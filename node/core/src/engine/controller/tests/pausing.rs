//! A daemon that is stopped temporarily hands over its replicas first.

use super::test_cluster::{TestCluster, node_id, process_spec};

#[test]
fn a_paused_node_hands_over_without_a_gap_and_works_again_after_its_restart() {
    let mut cluster = TestCluster::new(2);
    cluster.deploy("web", process_spec(), 2);
    assert!(cluster.run_until(10_000, |f| f.is_exact("web")).is_some());
    let first = node_id(0);
    let holds = |cluster: &TestCluster| cluster.claims().any(|(node, _)| node == first);
    assert!(holds(&cluster), "both nodes have one");
    cluster.run(10_000);
    cluster.lowest = usize::MAX;
    cluster.pause(first);
    assert!(cluster.run_until(30_000, |f| !holds(f)).is_some());
    assert!(cluster.is_exact("web"));
    assert_eq!(
        cluster.lowest, 2,
        "each replica runs elsewhere before it ends here"
    );
    cluster.kill(first);
    cluster.run(10_000);
    cluster.boot(first);
    cluster.run(3_000);
    cluster.deploy("more", process_spec(), 2);
    assert!(cluster.run_until(10_000, |f| f.is_exact("more")).is_some());
    assert!(holds(&cluster), "it takes replicas again");
}
