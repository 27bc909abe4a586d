//! Programs that run once, on hosts that disappear after the program has completed.

use dunlin_state::desired::Command;
use dunlin_state::model::{NodeId, RestartCondition, RestartPolicy, ServiceSpec};

use super::test_cluster::{TestCluster, key, process_spec};
use crate::io::WorkloadId;

fn seed() -> ServiceSpec {
    ServiceSpec {
        restart: RestartPolicy {
            condition: RestartCondition::OnFailure,
            ..RestartPolicy::default()
        },
        ..process_spec()
    }
}

/// Three nodes, one of which has run the program to its end with this code.
fn run_once(code: i32) -> (TestCluster, NodeId, WorkloadId) {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("seed", seed(), 1);
    assert!(cluster.run_until(5_000, |f| f.is_exact("seed")).is_some());
    let (node, workload) = cluster.running().remove(0);
    cluster.exit(node, workload.clone(), code);
    (cluster, node, workload)
}

fn records(cluster: &TestCluster) -> usize {
    let is_record = |command: &&Command| matches!(command, Command::RecordEnds { .. });
    cluster.proposed.iter().filter(is_record).count()
}

#[test]
fn it_is_not_done_again_when_its_host_goes() {
    let (mut cluster, node, _) = run_once(0);
    cluster.run(2_000);
    cluster.kill(node);
    cluster.run(60_000);
    assert_eq!(cluster.started.len(), 1);
    cluster.boot(node);
    cluster.run(60_000);
    assert_eq!((cluster.started.len(), records(&cluster)), (1, 1));
}

/// After a power cut its host comes back later than the others, which no longer have its register.
#[test]
fn it_is_not_done_again_by_nodes_that_are_back_first() {
    let (mut cluster, node, _) = run_once(0);
    cluster.run(2_000);
    let all: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    all.iter().for_each(|id| cluster.kill(*id));
    cluster.run(2_000);
    let others = all.iter().filter(|id| **id != node);
    others.for_each(|id| cluster.boot(*id));
    cluster.run(60_000);
    assert_eq!(cluster.started.len(), 1);
}

/// A database ends with code 0 when it is asked to, before the daemon is back or after it.
#[test]
fn a_stop_by_a_daemon_that_then_crashed_is_no_completion() {
    for has_ended in [true, false] {
        let mut cluster = TestCluster::new(3);
        cluster.deploy("seed", seed(), 1);
        cluster.run(5_000);
        let (node, workload) = cluster.running().remove(0);
        cluster.kill_daemon(node);
        cluster.signal_unseen(node, &workload);
        if has_ended {
            cluster.exit_unseen(node, &workload, 0);
        }
        cluster.boot(node);
        cluster.run(10_000);
        assert_eq!((cluster.started.len(), records(&cluster)), (2, 0));
        assert!(cluster.is_exact("seed"), "{has_ended}");
    }
}

#[test]
fn a_failure_is_tried_again_and_not_recorded() {
    let (mut cluster, node, _) = run_once(1);
    cluster.run(60_000);
    assert_eq!((cluster.started.len(), records(&cluster)), (2, 0));
    cluster.kill(node);
    assert!(
        cluster
            .run_until(60_000, |f| f.started.len() == 3)
            .is_some()
    );
}

#[test]
fn deployed_anew_it_runs_anew_wherever_it_was() {
    let (mut cluster, node, _) = run_once(0);
    cluster.run(2_000);
    cluster.kill(node);
    cluster.run(10_000);
    let mut spec = seed();
    spec.environment.insert("V".to_owned(), "2".to_owned());
    cluster.deploy("seed", spec, 1);
    assert!(
        cluster
            .run_until(10_000, |f| f.started.len() == 2)
            .is_some()
    );
}

/// Its service was stopped and started while the host that had run it was away.
#[test]
fn the_word_of_a_host_that_was_away_does_not_end_the_next_time() {
    let (mut cluster, node, _) = run_once(0);
    cluster.run(2_000);
    cluster.kill(node);
    cluster.run(10_000);
    cluster.edit(|d| {
        let service = d.services.get_mut(&key("seed")).unwrap();
        std::sync::Arc::make_mut(&mut service.jobs).ended = Default::default();
    });
    assert!(
        cluster
            .run_until(10_000, |f| f.started.len() == 2)
            .is_some()
    );
    cluster.run(1_000);
    cluster.boot(node);
    cluster.run(20_000);
    assert_eq!(cluster.running().len(), 1, "it goes on");
}
