use dunlin_gossip::membership::MemberEvent;

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::cluster::liveness::NodeHealth;
use crate::io::WorkloadId;

fn deployed(nodes: usize, replicas: u32) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    cluster.deploy("web", process_spec(), replicas);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
    cluster.run(100);
    cluster
}

#[test]
fn a_dead_nodes_replicas_are_placed_on_the_others() {
    let mut cluster = deployed(3, 30);
    cluster.kill(node_id(1));
    let took = cluster.run_until(10_000, |f| f.is_exact("web")).unwrap();
    // Suspected after 0.5 s, of which a probe was unanswered for 160 ms, and silent for 2.05 s since that probe.
    assert!((2_390..2_490).contains(&took), "took {took} ms");
    cluster.run(5_000);
    assert!(cluster.is_exact("web"));
}

#[test]
fn a_partition_is_survived_by_both_sides_and_healed_without_a_gap() {
    let mut cluster = deployed(5, 20);
    cluster.split(&[node_id(3), node_id(4)]);
    cluster.run(6_000);
    // Each side runs all twenty.
    assert_eq!(cluster.running().len(), 40);
    cluster.lowest = usize::MAX;
    cluster.heal();
    let took = cluster.run_until(10_000, |f| f.is_exact("web")).unwrap();
    assert!(took < 1_000, "took {took} ms");
    cluster.run(5_000);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.running().len(), 20);
    assert_eq!(cluster.lowest, 20, "a slot went unserved");
}

#[test]
fn a_suspected_node_keeps_its_replicas_and_gets_no_traffic() {
    let mut cluster = deployed(3, 6);
    let member = member(&cluster, 1);
    let now = cluster.now();
    let suspected = |cluster: &mut TestCluster, event| {
        let node = cluster.nodes.get_mut(&node_id(0)).unwrap();
        let _ = node
            .controller
            .as_mut()
            .unwrap()
            .member(event, &|_| None, now);
    };
    suspected(&mut cluster, MemberEvent::Suspect(member));
    let table = cluster.controller(0).route_table(Default::default());
    assert_eq!(table.services[&key("web")].backends.len(), 4);
    assert_eq!(
        cluster.controller(0).health(node_id(1)),
        NodeHealth::Suspect
    );
    cluster.run(10_000);
    assert!(cluster.is_exact("web"));
    suspected(&mut cluster, MemberEvent::Alive(member));
    let table = cluster.controller(0).route_table(Default::default());
    assert_eq!(table.services[&key("web")].backends.len(), 6);
}

fn member(cluster: &TestCluster, index: usize) -> dunlin_gossip::membership::MemberId {
    let report = cluster.controller(index).report();
    dunlin_gossip::membership::MemberId {
        node: node_id(index),
        boot: 1,
        address: report.address.unwrap(),
    }
}

#[test]
fn a_daemon_that_restarts_adopts_what_runs() {
    let mut cluster = deployed(3, 9);
    let before = cluster.running();
    cluster.run(2_000);
    cluster.kill_daemon(node_id(2));
    cluster.run(300);
    cluster.boot(node_id(2));
    cluster.run(10_000);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.running(), before, "nothing was restarted");
}

#[test]
fn a_node_that_reboots_alone_starts_its_own_work_first() {
    let mut cluster = deployed(3, 9);
    cluster.run(2_000);
    cluster.kill(node_id(0));
    cluster.kill(node_id(1));
    cluster.kill(node_id(2));
    cluster.run(1_000);
    cluster.boot(node_id(0));
    cluster.run(2_500);
    assert_eq!(cluster.running().len(), 3);
    // Later it concludes that it is alone, and runs everything.
    cluster.run(5_000);
    assert_eq!(cluster.served().len(), 9);
}

#[test]
fn after_a_power_loss_everything_comes_back_once() {
    let mut cluster = deployed(3, 9);
    cluster.run(2_000);
    for index in 0..3 {
        cluster.kill(node_id(index));
    }
    cluster.run(5_000);
    for index in 0..3 {
        cluster.boot(node_id(index));
    }
    let took = cluster.run_until(5_000, |f| f.is_exact("web")).unwrap();
    assert!(took < 500, "took {took} ms");
    cluster.run(10_000);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.running().len(), 9);
}

#[test]
fn a_replica_that_crashes_is_restarted_and_at_last_called_crash_looping() {
    let mut cluster = deployed(1, 1);
    let workload = |cluster: &TestCluster| cluster.running().first().map(|(_, w)| w.clone());
    let mut delays = Vec::new();
    for attempt in 0..6 {
        let id: WorkloadId = workload(&cluster).unwrap();
        assert_eq!(id.attempt, attempt);
        cluster.exit(node_id(0), id, 1);
        cluster.run(1);
        let took = cluster.run_until(60_000, |f| workload(f).is_some());
        delays.push(took.unwrap());
        cluster.run(10);
    }
    for pair in delays.windows(2) {
        let ratio = pair[1] as f64 / pair[0] as f64;
        assert!((1.7..2.3).contains(&ratio), "{delays:?}");
    }
    let id = workload(&cluster).unwrap();
    cluster.exit(node_id(0), id, 1);
    cluster.run(10);
    let (_, claim) = cluster.claims().next().unwrap();
    assert_eq!(claim.phase, dunlin_state::model::Phase::CrashLoop);
    assert_eq!(claim.message.as_deref(), Some("exited with code 1"));
}
