//! Real-world host faults: power loss, full disks and daemon restarts.

use dunlin_state::model::{Policy, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

fn newer() -> ServiceSpec {
    let mut spec = process_spec();
    spec.environment.insert("V".to_owned(), "2".to_owned());
    spec
}

#[test]
fn an_update_that_a_power_loss_has_cut_off_goes_on() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 9);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
    cluster.deploy("web", newer(), 9);
    let revision = cluster.desired.services[&key("web")].revision.clone();
    let begun = |f: &TestCluster| f.claims().filter(|(_, c)| c.revision == revision).count() == 3;
    assert!(
        cluster.run_until(40_000, begun).is_some(),
        "it is under way"
    );
    let cut_off = cluster.running();
    for index in 0..3 {
        cluster.kill(node_id(index));
    }
    for (node, workload) in &cut_off {
        cluster.leave_dead(*node, workload, 137);
    }
    cluster.run(5_000);
    for index in 0..3 {
        cluster.boot(node_id(index));
    }
    let took = cluster.run_until(60_000, |f| f.is_exact("web"));
    assert!(took.is_some() && !cluster.desired.services[&key("web")].rollout.paused);
}

#[test]
fn what_a_full_disk_keeps_from_starting_starts_elsewhere() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 6);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
    cluster.full_nodes.insert(node_id(1));
    cluster.deploy("web", newer(), 6);
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
    assert!(cluster.claims().all(|(node, _)| node != node_id(1)));
    assert!(!cluster.desired.services[&key("web")].rollout.paused);
}

#[test]
fn the_output_of_an_init_container_does_not_blame_its_host() {
    let mut cluster = TestCluster::new(3);
    cluster.full_nodes.insert(node_id(1));
    cluster.init_complains = true;
    cluster.deploy("web", process_spec(), 6);
    cluster.run(20_000);
    assert!(
        cluster
            .claims()
            .any(|(node, claim)| node == node_id(1) && claim.restarts > 2)
    );
}

/// As in an upgrade. Voters are restarted, and so is the holder.
#[test]
fn a_singleton_is_not_disturbed_while_all_daemons_are_restarted() {
    let mut cluster = TestCluster::new(3);
    cluster.run(13_000);
    let spec = ServiceSpec {
        policy: Policy {
            voters: (0..3).map(node_id).collect(),
            ..Policy::default()
        },
        ..process_spec()
    };
    cluster.deploy("db", spec, 1);
    cluster.run(5_000);
    let before = cluster.running();
    assert_eq!(before.len(), 1);
    for index in [0, 1, 2, 0, 1, 2] {
        cluster.kill_daemon(node_id(index));
        cluster.run(300);
        cluster.boot(node_id(index));
        cluster.run(3_000);
        assert_eq!(
            cluster.running(),
            before,
            "after the restart of node {index}"
        );
    }
    cluster.run(30_000);
    assert_eq!(cluster.running(), before);
}
