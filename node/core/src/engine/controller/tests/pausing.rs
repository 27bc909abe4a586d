//! A daemon that is stopped temporarily hands over its replicas first.

use super::test_cluster::{TestCluster, key, node_id, process_spec};

use dunlin_state::model::{Condition, Dependency};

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

#[test]
fn a_shutdown_stops_dependents_first_and_all_start_after_the_boot() {
    let (mut cluster, node) = (TestCluster::new(1), node_id(0));
    for (name, needs) in [
        ("db", None),
        ("api", Some("db")),
        ("web", Some("api")),
        ("cache", None),
    ] {
        let mut spec = process_spec();
        spec.depends_on.extend(needs.map(|other| Dependency {
            service: key(other),
            condition: Condition::ServiceStarted,
            required: true,
        }));
        if name == "db" {
            spec.mode = dunlin_state::model::Mode::Global;
        }
        cluster.deploy(name, spec, 1);
    }
    assert!(
        cluster
            .run_until(30_000, |f| f.served().len() == 4)
            .is_some()
    );
    cluster.busy.insert(node, 500);
    cluster.halt(node);
    for left in [&["api", "db"][..], &["db"], &[]] {
        let are_left = |f: &TestCluster| {
            f.running()
                .iter()
                .map(|(_, id)| id.slot.service.name())
                .eq(left.iter().copied())
        };
        assert!(cluster.run_until(5_000, are_left).is_some(), "{left:?}");
    }
    cluster.run(100_000);
    assert_eq!(cluster.controller(0).unstopped(), []);
    assert_eq!(cluster.started.len(), 4);

    cluster.kill(node);
    cluster.boot(node);
    assert!(
        cluster
            .run_until(60_000, |f| f.served().len() == 4)
            .is_some()
    );
}
