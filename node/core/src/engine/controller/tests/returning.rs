//! A restarted daemon finds its replicas as it left them, or in another state.

use dunlin_state::model::{Phase, RestartCondition, RestartPolicy};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::io::WorkloadId;

/// One node with one replica, just after its daemon has died.
fn left(condition: RestartCondition) -> (TestCluster, WorkloadId) {
    let mut cluster = TestCluster::new(1);
    let mut spec = process_spec();
    spec.restart = RestartPolicy {
        condition,
        ..RestartPolicy::default()
    };
    cluster.deploy("web", spec, 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let (_, workload) = cluster.running().remove(0);
    cluster.kill_daemon(node_id(0));
    (cluster, workload)
}

#[test]
fn what_has_ended_unseen_is_started_again() {
    let (mut cluster, workload) = left(RestartCondition::Any);
    cluster.exit_unseen(node_id(0), &workload, 1);
    cluster.boot(node_id(0));
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let next = WorkloadId {
        attempt: workload.attempt + 1,
        ..workload
    };
    assert_eq!(cluster.running(), [(node_id(0), next)]);
}

#[test]
fn what_has_done_its_work_unseen_is_not() {
    let (mut cluster, workload) = left(RestartCondition::OnFailure);
    cluster.exit_unseen(node_id(0), &workload, 0);
    cluster.boot(node_id(0));
    cluster.run(20_000);
    assert_eq!(cluster.running(), []);
    let phases: Vec<Phase> = cluster.claims().map(|(_, claim)| claim.phase).collect();
    assert_eq!(phases, [Phase::Completed]);
}

#[test]
fn a_replica_that_has_ended_is_no_load() {
    let (mut cluster, workload) = left(RestartCondition::OnFailure);
    cluster.exit_unseen(node_id(0), &workload, 0);
    cluster.boot(node_id(0));
    cluster.run(20_000);
    let explained = cluster
        .controller(0)
        .explain(&workload.slot.service, cluster.now)
        .unwrap();
    assert_eq!(explained.nodes[0].full_ppm, 0);
}

#[test]
fn what_runs_and_was_forgotten_goes_on() {
    let (mut cluster, workload) = left(RestartCondition::Any);
    cluster.lose_claims(node_id(0));
    cluster.boot(node_id(0));
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.run(20_000);
    assert_eq!(cluster.running(), [(node_id(0), workload)]);
    assert_eq!(cluster.started.len(), 1);
}

#[test]
fn an_unwanted_replica_is_stopped() {
    for forgotten in [false, true] {
        let (mut cluster, _) = left(RestartCondition::Any);
        if forgotten {
            cluster.lose_claims(node_id(0));
        }
        cluster.edit(|d| drop(d.services.remove(&key("web"))));
        cluster.boot(node_id(0));
        cluster.run(20_000);
        assert_eq!(cluster.running(), [], "forgotten: {forgotten}");
        assert_eq!(cluster.claims().count(), 0);
    }
}

#[test]
fn of_two_attempts_at_a_slot_the_newest_goes_on() {
    let (mut cluster, older) = left(RestartCondition::Any);
    let newer = WorkloadId {
        attempt: older.attempt + 1,
        ..older
    };
    let revision = cluster.desired.services[&key("web")].revision.clone();
    cluster.leave_running(node_id(0), newer.clone(), &revision);
    cluster.boot(node_id(0));
    cluster.run(20_000);
    assert_eq!(cluster.running(), [(node_id(0), newer)]);
}
