//! Jobs with parts that must never start twice.

use std::sync::Arc;

use dunlin_state::desired::{Outcome, RunResult};
use dunlin_state::model::{Availability, Job, NodeId, Policy, RunId, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, process_spec, service};
use crate::io::WorkloadId;

/// Five nodes, of which the first three vote, with a running job of one part.
fn begun() -> (TestCluster, NodeId, WorkloadId) {
    let mut cluster = TestCluster::new(5);
    let spec = ServiceSpec {
        job: Some(Box::new(Job {
            retries: 0,
            ..Job::default()
        })),
        policy: Policy {
            voters: (0..3).map(node_id).collect(),
            ..Policy::default()
        },
        ..process_spec()
    };
    cluster.edit(|d| {
        let mut new = service(spec, 1);
        new.revision = blake3::hash(new.revision.as_bytes()).to_hex()[..16].to_owned();
        Arc::make_mut(&mut new.jobs).deployed = 1;
        d.services.insert(key("pay"), new);
    });
    cluster
        .run_until(5_000, |f| !f.running().is_empty())
        .expect("it begins");
    let (node, workload) = cluster.running().remove(0);
    assert!(RunId::of_service(&workload.slot.service).is_some());
    (cluster, node, workload)
}

fn result(cluster: &TestCluster) -> Option<RunResult> {
    let jobs = &cluster.desired.services[&key("pay")].jobs;
    jobs.runs.values().next()?.result.clone()
}

#[test]
fn it_runs_to_its_end_and_is_done() {
    let (mut cluster, node, workload) = begun();
    cluster.exit(node, workload, 0);
    cluster.run(5_000);
    assert_eq!(result(&cluster).unwrap().outcome, Outcome::Succeeded);
    assert_eq!(cluster.started.len(), 1);
}

/// No node restarts the part while its node may come back, and that node's later report is accepted.
#[test]
fn a_node_that_is_cut_off_goes_on_and_reports_later() {
    let (mut cluster, node, workload) = begun();
    cluster.split(&[node]);
    cluster.run(60_000);
    assert_eq!(cluster.started.len(), 1);
    assert_eq!(result(&cluster), None, "its end is not known");
    cluster.exit(node, workload, 0);
    cluster.heal();
    cluster.run(20_000);
    assert_eq!(result(&cluster).unwrap().outcome, Outcome::Succeeded);
    assert_eq!(cluster.started.len(), 1);
}

/// The host lost power while running the part, so its progress is unknown.
#[test]
fn a_part_that_was_lost_with_its_host_has_failed() {
    let (mut cluster, node, _) = begun();
    cluster.kill(node);
    cluster.run(60_000);
    assert_eq!(cluster.started.len(), 1);
    cluster.boot(node);
    cluster.run(60_000);
    let result = result(&cluster).unwrap();
    assert_eq!(result.outcome, Outcome::Failed);
    let reason = result.reason.unwrap();
    assert!(reason.contains("must never be started twice"), "{reason}");
    assert_eq!(cluster.started.len(), 1);
}

#[test]
fn a_drained_node_keeps_it_to_its_end() {
    let (mut cluster, node, workload) = begun();
    cluster.edit(|d| {
        let intent = d.nodes.entry(node).or_default();
        intent.availability = Availability::Drained;
    });
    cluster.run(30_000);
    assert_eq!(cluster.running().len(), 1);
    cluster.exit(node, workload, 0);
    cluster.run(5_000);
    assert_eq!(result(&cluster).unwrap().outcome, Outcome::Succeeded);
}

#[test]
fn deployed_anew_it_runs_anew() {
    let (mut cluster, node, workload) = begun();
    cluster.exit(node, workload, 0);
    cluster.run(5_000);
    let mut again = cluster.desired.services[&key("pay")].clone();
    cluster.edit(|d| drop(d.services.remove(&key("pay"))));
    cluster.run(5_000);
    assert_eq!(cluster.started.len(), 1);
    let jobs = Arc::make_mut(&mut again.jobs);
    jobs.runs.clear();
    jobs.deployed = 2;
    cluster.edit(|d| drop(d.services.insert(key("pay"), again)));
    cluster.run(5_000);
    assert_eq!(cluster.started.len(), 2);
}
