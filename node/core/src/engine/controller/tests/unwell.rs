//! The effects of health checks.

use dunlin_state::model::{Health, HealthCheck, HealthTest, PortSpec, ServiceSpec, VolumeMount};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::io::WorkloadId;

fn check(test: HealthTest) -> Option<HealthCheck> {
    Some(HealthCheck {
        test,
        interval_ms: 1_000,
        timeout_ms: 500,
        retries: 2,
        ..HealthCheck::default()
    })
}

fn command() -> Option<HealthCheck> {
    check(HealthTest::Exec(vec!["check".to_owned()]))
}

/// A cluster with one healthy replica of the specification.
fn well(spec: ServiceSpec) -> (TestCluster, WorkloadId) {
    let mut cluster = TestCluster::new(1);
    cluster.deploy("web", spec, 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let (_, workload) = cluster.running().remove(0);
    (cluster, workload)
}

#[test]
fn a_replica_that_is_unwell_is_restarted() {
    let (mut cluster, first) = well(ServiceSpec {
        health: command(),
        ..process_spec()
    });
    cluster.unwell.insert(first.clone());
    let gone = cluster.run_until(10_000, |f| !f.is_exact("web")).unwrap();
    assert!(gone >= 1_000, "one failure is none, after {gone} ms");
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
    let next = WorkloadId {
        attempt: first.attempt + 1,
        ..first
    };
    assert_eq!(cluster.running(), [(node_id(0), next)]);
}

#[test]
fn one_that_is_only_busy_gets_no_traffic_until_it_is_ready() {
    let (mut cluster, workload) = well(ServiceSpec {
        readiness: command(),
        ..process_spec()
    });
    cluster.unwell.insert(workload.clone());
    assert!(
        cluster
            .run_until(10_000, |f| f.served().is_empty())
            .is_some()
    );
    cluster.run(60_000);
    assert_eq!(cluster.running(), [(node_id(0), workload)], "it runs on");
    let (_, claim) = cluster.claims().next().unwrap();
    assert!(claim.message.unwrap().contains("it is unwell"));
    cluster.unwell.clear();
    assert!(cluster.run_until(10_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn a_check_of_a_port_that_is_not_declared_says_so() {
    let mut cluster = TestCluster::new(1);
    let spec = ServiceSpec {
        readiness: check(HealthTest::Tcp(Some(81))),
        ..process_spec()
    };
    cluster.deploy("web", spec, 1);
    cluster.run(20_000);
    let (_, claim) = cluster.claims().next().unwrap();
    assert!(!claim.ready);
    let said = claim.message.unwrap();
    assert!(said.contains("declares no such TCP port"), "{said}");
}

#[test]
fn a_check_that_has_not_passed_is_not_called_a_closed_port() {
    let mut cluster = TestCluster::new(1);
    let readiness = check(HealthTest::Tcp(Some(81))).map(|check| HealthCheck {
        start_period_ms: 60_000,
        ..check
    });
    let spec = ServiceSpec {
        readiness,
        ..process_spec()
    };
    cluster.deploy("web", spec, 1);
    cluster.run(20_000);
    let controller = cluster.nodes[&node_id(0)].controller.as_ref().unwrap();
    let explained = controller.explain(&key("web"), cluster.now).unwrap();
    let said = explained.slots[0].message.as_deref();
    assert_eq!(said, Some("its health check has not passed yet"));
}

#[test]
fn one_that_was_never_well_is_left_alone() {
    let mut cluster = TestCluster::new(1);
    let spec = ServiceSpec {
        health: check(HealthTest::Tcp(Some(81))),
        ..process_spec()
    };
    cluster.deploy("db", spec, 1);
    cluster.run(300_000);
    let attempts: Vec<u32> = cluster.running().iter().map(|(_, id)| id.attempt).collect();
    assert_eq!(attempts, [0], "it may be filling its data");
    let (_, claim) = cluster.claims().next().unwrap();
    assert_eq!(
        (claim.ready, claim.health),
        (false, Some(Health::Unhealthy))
    );
}

#[test]
fn one_with_data_keeps_its_callers_while_its_check_fails() {
    let (mut cluster, first) = well(ServiceSpec {
        health: command(),
        volumes: vec![VolumeMount::anonymous("/data")],
        ..process_spec()
    });
    cluster.unwell.insert(first.clone());
    cluster.run(60_000);
    assert_eq!(cluster.running(), [(node_id(0), first)]);
    assert_eq!(cluster.served().len(), 1);
    let (_, claim) = cluster.claims().next().unwrap();
    assert_eq!(claim.health, Some(Health::Unhealthy));
}

#[test]
fn without_its_engine_a_replica_stays_for_as_long_as_it_answers() {
    let mut cluster = TestCluster::new(3);
    cluster.listening = true;
    let port = PortSpec {
        target: 80,
        ..PortSpec::default()
    };
    let spec = ServiceSpec {
        image: "web".to_owned(),
        ports: vec![port],
        ..process_spec()
    };
    cluster.deploy("web", spec, 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let (home, first) = cluster.running().remove(0);
    cluster.set_engine(home, false);
    cluster.run(60_000);
    assert_eq!(cluster.running(), [(home, first.clone())]);
    assert!(cluster.is_exact("web"));

    cluster.unwell.insert(first);
    let elsewhere = |f: &TestCluster| f.claims().any(|(node, claim)| node != home && claim.ready);
    assert!(cluster.run_until(10_000, elsewhere).is_some());
}

#[test]
fn every_node_explains_what_can_be_started_nowhere() {
    let mut cluster = TestCluster::new(3);
    cluster.broken.insert("nonsense".to_owned());
    let spec = ServiceSpec {
        image: "nonsense".to_owned(),
        ..process_spec()
    };
    cluster.deploy("web", spec, 1);
    let is_explained = |f: &TestCluster| {
        let mut nodes = (0..3).map(|node| f.controller(node).explain(&key("web"), f.now));
        nodes.all(|explained| {
            let reason = explained.and_then(|explained| explained.unstartable);
            reason.is_some_and(|text| {
                text.contains("cannot be started on ") && text.matches(", ").count() >= 2
            })
        })
    };
    assert!(cluster.run_until(15_000, is_explained).is_some());
}
