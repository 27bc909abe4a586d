//! Autoscaling on several nodes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{
    Aim, Autoscale, Load, Metric, NodeId, PortSpec, ScaleStamp, ServiceSpec,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

/// Milliseconds between two measurements.
const EVERY: u64 = 3_000;

fn spec() -> ServiceSpec {
    let autoscale = Autoscale {
        min: 1,
        max: 10,
        targets: BTreeMap::from([(Metric::Connections, Aim::Each(100))]),
        down_window_ms: Some(30_000),
        ..Autoscale::default()
    };
    ServiceSpec {
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        autoscale: Some(Box::new(autoscale)),
        ..process_spec()
    }
}

fn load(connections: u64) -> Load {
    let amounts = BTreeMap::from([(Metric::Connections, connections)]);
    Load {
        amounts,
        ..Load::default()
    }
}

fn under_load(cluster: &mut TestCluster, seconds: u64, each: &dyn Fn(usize) -> Load) {
    for _ in 0..seconds * 1_000 / EVERY {
        for index in 0..cluster.nodes.len() {
            let samples = BTreeMap::from([(key("web"), each(index))]);
            cluster.measure(node_id(index), samples);
        }
        cluster.run(EVERY);
    }
}

/// The distinct replica counts that live nodes want.
fn wanted(cluster: &TestCluster) -> BTreeSet<u32> {
    let controllers = cluster
        .nodes
        .values()
        .filter_map(|node| node.controller.as_ref());
    controllers
        .filter_map(|controller| Some(controller.desired().services.get(&key("web"))?.replicas))
        .collect()
}

fn stamps(cluster: &TestCluster) -> BTreeSet<Option<ScaleStamp>> {
    let controllers = cluster
        .nodes
        .values()
        .filter_map(|node| node.controller.as_ref());
    controllers
        .map(|controller| Some(controller.scale_decision(&key("web"))?.stamp))
        .collect()
}

fn running(cluster: &TestCluster) -> usize {
    let all = cluster.nodes.values().flat_map(|node| &node.running);
    let slots: BTreeSet<_> = all.map(|workload| workload.slot.clone()).collect();
    slots.len()
}

fn author(cluster: &TestCluster) -> NodeId {
    let controllers = cluster
        .nodes
        .values()
        .filter_map(|node| node.controller.as_ref());
    let mut decisions = controllers.filter_map(|controller| controller.scale_decision(&key("web")));
    decisions.next().expect("a decision").stamp.author
}

fn deployed(nodes: usize) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    cluster.deploy("web", spec(), 1);
    cluster.run(3_000);
    assert_eq!(running(&cluster), 1);
    cluster
}

#[test]
fn all_nodes_follow_one_decision() {
    let mut cluster = deployed(5);
    under_load(&mut cluster, 30, &|_| load(80));
    assert_eq!(wanted(&cluster), [4].into());
    assert_eq!(stamps(&cluster).len(), 1);
    assert_eq!(running(&cluster), 4);
    under_load(&mut cluster, 90, &|index| {
        load(if index == 0 { 150 } else { 0 })
    });
    assert_eq!(wanted(&cluster), [2].into());
    assert_eq!(running(&cluster), 2);
    under_load(&mut cluster, 30, &|_| load(5_000));
    assert_eq!(wanted(&cluster), [10].into(), "the maximum");
}

#[test]
fn a_steady_load_is_silent() {
    let mut cluster = deployed(5);
    under_load(&mut cluster, 60, &|_| load(80));
    let versions = |cluster: &TestCluster| -> Vec<u64> {
        let registers = cluster.controller(0).registers();
        registers.map(|register| register.version.seq).collect()
    };
    let before = versions(&cluster);
    under_load(&mut cluster, 600, &|_| load(82));
    assert_eq!(versions(&cluster), before);
}

#[test]
fn services_that_do_not_follow_their_load_report_none() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 2);
    cluster.run(3_000);
    under_load(&mut cluster, 60, &|_| load(80));
    assert_eq!(wanted(&cluster), [2].into());
    let mut registers = cluster.controller(0).registers();
    assert!(registers.all(|r| r.report.loads.is_empty() && r.report.scales.is_empty()));
}

#[test]
fn another_node_goes_on_when_the_one_that_decided_is_gone() {
    let mut cluster = deployed(5);
    under_load(&mut cluster, 30, &|_| load(80));
    for _ in 0..3 {
        let decider = author(&cluster);
        cluster.kill(decider);
        cluster.lowest = usize::MAX;
        under_load(&mut cluster, 15, &|_| load(100));
        assert!(
            cluster.lowest >= 3,
            "{}: its own replicas alone may be missing",
            cluster.lowest
        );
        under_load(&mut cluster, 30, &|_| load(300));
        assert_eq!(wanted(&cluster).len(), 1);
        assert_ne!(
            author(&cluster),
            decider,
            "another one has decided meanwhile"
        );
        under_load(&mut cluster, 90, &|_| load(150));
    }
    assert_eq!(wanted(&cluster), [3].into());
}

#[test]
fn a_decision_outlives_the_node_that_made_it() {
    let mut cluster = deployed(4);
    under_load(&mut cluster, 30, &|_| load(150));
    assert_eq!(wanted(&cluster), [6].into());
    let (decider, stamp) = (author(&cluster), stamps(&cluster));
    cluster.kill(decider);
    cluster.run(20_000);
    assert_eq!(stamps(&cluster), stamp, "carried on word for word");
    let carried = |cluster: &TestCluster| {
        let mut registers = cluster.nodes.values().filter_map(|n| n.controller.as_ref());
        registers.any(|controller| controller.report().scales.contains_key(&key("web")))
    };
    assert!(carried(&cluster));
}

#[test]
fn both_sides_of_a_partition_decide_and_one_number_remains() {
    let mut cluster = deployed(6);
    under_load(&mut cluster, 30, &|_| load(100));
    assert_eq!(wanted(&cluster), [6].into());
    cluster.split(&[node_id(4), node_id(5)]);
    under_load(&mut cluster, 120, &|index| {
        load(if index < 4 { 200 } else { 50 })
    });
    assert_eq!(wanted(&cluster), [1, 8].into());
    cluster.heal();
    cluster.run(5_000);
    assert_eq!(stamps(&cluster).len(), 1);
    assert_eq!(wanted(&cluster).len(), 1);
    under_load(&mut cluster, 120, &|_| load(100));
    assert_eq!(wanted(&cluster), [6].into());
    assert_eq!(running(&cluster), 6);
}

#[test]
fn a_suspected_node_takes_nothing_away() {
    let mut cluster = deployed(4);
    under_load(&mut cluster, 30, &|_| load(100));
    assert_eq!(wanted(&cluster), [4].into());
    let quiet = node_id(3);
    assert_ne!(
        author(&cluster),
        quiet,
        "this test needs another node to decide"
    );
    cluster.suspect(quiet);
    under_load(&mut cluster, 300, &|_| load(0));
    assert_eq!(wanted(&cluster), [4].into());
}

#[test]
fn a_cluster_that_starts_again_keeps_what_runs() {
    let mut cluster = deployed(3);
    under_load(&mut cluster, 30, &|_| load(200));
    assert_eq!(running(&cluster), 6);
    for index in 0..3 {
        cluster.kill_daemon(node_id(index));
    }
    for index in 0..3 {
        cluster.boot(node_id(index));
    }
    cluster.lowest = usize::MAX;
    under_load(&mut cluster, 20, &|_| load(200));
    assert_eq!(running(&cluster), 6);
    assert_eq!(wanted(&cluster), [6].into());
}

#[test]
fn goes_to_zero_and_wakes_for_the_first_connection() {
    let mut cluster = TestCluster::new(4);
    let mut spec = spec();
    let autoscale = spec.autoscale.as_mut().expect("it is there");
    (autoscale.min, autoscale.zero_after_ms) = (0, Some(60_000));
    cluster.deploy("web", spec, 1);
    under_load(&mut cluster, 30, &|_| load(10));
    assert_eq!(running(&cluster), 1);
    under_load(&mut cluster, 120, &|_| load(0));
    assert_eq!((wanted(&cluster), running(&cluster)), ([0].into(), 0));
    let waits = Load {
        waits: true,
        ..Load::default()
    };
    let samples = BTreeMap::from([(key("web"), waits)]);
    cluster.measure(node_id(2), samples);
    let took = cluster.run_until(2_000, |cluster| running(cluster) == 1);
    assert!(
        took.is_some(),
        "it is woken at once and not at the next look"
    );
}

#[test]
fn a_stopped_service_stays_stopped() {
    let mut cluster = deployed(3);
    under_load(&mut cluster, 30, &|_| load(100));
    cluster.edit(|d| {
        let web = d.services.get_mut(&key("web")).expect("it is there");
        web.running = false;
    });
    under_load(&mut cluster, 60, &|_| load(0));
    assert_eq!(running(&cluster), 0);
    cluster.edit(|d| {
        let web = d.services.get_mut(&key("web")).expect("it is there");
        web.running = true;
    });
    under_load(&mut cluster, 10, &|_| load(100));
    assert_eq!(running(&cluster), 3, "as many as before");
}

#[test]
fn a_canary_is_never_the_only_replica() {
    let mut cluster = TestCluster::new(2);
    cluster.deploy("web", spec(), 1);
    let set_canary = |cluster: &mut TestCluster, canary| {
        cluster.edit(|desired| {
            let web = desired.services.get_mut(&key("web")).unwrap();
            std::sync::Arc::make_mut(&mut web.rollout).canary = canary;
        });
        under_load(cluster, 90, &|_| load(1));
    };
    set_canary(&mut cluster, Some(1));
    assert_eq!(wanted(&cluster), BTreeSet::from([2]));
    set_canary(&mut cluster, None);
    assert_eq!(wanted(&cluster), BTreeSet::from([1]));
}
