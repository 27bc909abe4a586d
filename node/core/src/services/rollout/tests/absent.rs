//! Updates to unavailable images leave the running replicas alone.

use dunlin_state::model::{Mode, NodeId};

use super::*;
use crate::engine::controller::tests::test_cluster::Absence;
use crate::io::WorkloadId;

const NEXT: &str = "registry/web:2";

/// The next version, with an image that is unavailable for this reason.
fn absent(cluster: &mut TestCluster, why: Absence) -> ServiceSpec {
    let mut spec = version(2);
    spec.image = NEXT.to_owned();
    cluster.absent.insert(spec.image.clone(), why);
    spec
}

fn asked(cluster: &TestCluster) -> bool {
    !cluster.proposed.is_empty()
}

/// The reason in the proposal to pause the rollout.
fn paused_for(cluster: &TestCluster) -> Option<&str> {
    cluster.proposed.iter().find_map(|command| match command {
        Command::Rollout {
            change: RolloutChange::Pause { reason },
            ..
        } => reason.as_deref(),
        _ => None,
    })
}

fn pause(cluster: &mut TestCluster) {
    steer(cluster, |r| r.paused = true);
    cluster.proposed.clear();
    cluster.run(5_000);
}

#[test]
fn an_update_whose_image_does_not_exist_stops_nothing() {
    for (nodes, replicas, parallelism) in [(1, 1, 1), (1, 3, 3), (3, 6, 1)] {
        let mut cluster = proven(nodes, replicas);
        let mut spec = absent(&mut cluster, Absence::Unknown);
        spec.update.parallelism = parallelism;
        roll(&mut cluster, spec, |_| {});
        let soon = cluster.run_until(3_000, asked);
        assert!(soon.is_some(), "the failure is acted on soon");
        let why = paused_for(&cluster).unwrap();
        assert!(
            why.contains("the old version runs on: its registry has no such image"),
            "{why}"
        );
        pause(&mut cluster);
        assert_eq!(cluster.lowest, replicas as usize);
        assert_eq!(updated(&cluster), []);
        assert_eq!(cluster.wrong_stops, Vec::<String>::new());
        // The tag was pushed, and the rollout is resumed.
        cluster.absent.clear();
        steer(&mut cluster, |r| {
            r.paused = false;
            r.round += 1;
        });
        let done = cluster.run_until(30_000, |f| f.is_exact("web"));
        assert!(done.is_some(), "{:?}", trials(&cluster));
    }
}

#[test]
fn the_old_version_runs_on_through_a_restart_of_its_host() {
    for whole_host in [false, true] {
        let mut cluster = proven(1, 1);
        let spec = absent(&mut cluster, Absence::Unknown);
        roll(&mut cluster, spec, |_| {});
        assert!(cluster.run_until(3_000, asked).is_some());
        match whole_host {
            true => cluster.kill(node_id(0)),
            false => cluster.kill_daemon(node_id(0)),
        }
        cluster.boot(node_id(0));
        let old = |f: &TestCluster| f.served().len() == 1;
        assert!(cluster.run_until(10_000, old).is_some());
        cluster.run(20_000);
        assert_eq!((cluster.served().len(), updated(&cluster)), (1, vec![]));
        assert_eq!(cluster.wrong_stops, Vec::<String>::new());
    }
}

#[test]
fn a_service_is_there_while_its_next_image_comes() {
    let mut cluster = proven(1, 1);
    let there_at = cluster.now + 60_000;
    let spec = absent(&mut cluster, Absence::Coming(there_at));
    roll(&mut cluster, spec, |_| {});
    cluster.run(59_000);
    assert_eq!((cluster.lowest, asked(&cluster)), (1, false));
    let says = |f: &TestCluster| f.claims().find_map(|(_, claim)| claim.message);
    let text = says(&cluster).unwrap();
    assert!(
        text.contains("while the image of the new one is fetched"),
        "{text}"
    );
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
    assert_eq!(says(&cluster), None);
}

#[test]
fn a_registry_that_is_away_is_asked_again_and_fails_no_update() {
    let mut cluster = proven(1, 2);
    let spec = absent(&mut cluster, Absence::Unreachable);
    roll(&mut cluster, spec, |_| {});
    cluster.run(100_000);
    assert_eq!((cluster.lowest, paused_for(&cluster)), (2, None));
    let tries = cluster.reported.iter();
    let tries = tries
        .filter(|text| text.contains("the update is tried again"))
        .count();
    assert!((4..=8).contains(&tries), "with growing pauses: {tries}");
    cluster.absent.clear();
    assert!(cluster.run_until(100_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn a_replica_that_ends_while_its_next_image_comes_is_started_as_it_was() {
    let mut cluster = proven(1, 1);
    let there_at = cluster.now + 60_000;
    let spec = absent(&mut cluster, Absence::Coming(there_at));
    roll(&mut cluster, spec, |_| {});
    cluster.run(10_000);
    let (node, workload): (NodeId, WorkloadId) = cluster.running().remove(0);
    cluster.exit(node, workload, 1);
    cluster.run(10);
    assert_eq!(cluster.served().len(), 0);
    assert!(
        cluster
            .run_until(3_000, |f| f.served().len() == 1)
            .is_some()
    );
    assert_eq!(updated(&cluster), []);
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn an_update_that_is_taken_back_while_its_image_comes_leaves_no_trace() {
    let mut cluster = proven(1, 1);
    let there_at = cluster.now + 20_000;
    let spec = absent(&mut cluster, Absence::Coming(there_at));
    let before = cluster.running();
    roll(&mut cluster, spec, |_| {});
    cluster.run(5_000);
    roll(&mut cluster, version(1), |r| r.is_rollback = true);
    cluster.run(30_000);
    assert_eq!((cluster.running(), cluster.lowest), (before, 1));
    let messages = cluster.claims().filter_map(|(_, claim)| claim.message);
    assert_eq!(messages.count(), 0);
    assert!(!cluster.removed.is_empty(), "what was made ready goes");
}

#[test]
fn every_slot_that_cannot_change_is_passed_over_where_failures_are_borne() {
    let mut cluster = proven(2, 4);
    let mut spec = absent(&mut cluster, Absence::Unknown);
    spec.update.failure_action = FailureAction::Continue;
    roll(&mut cluster, spec, |_| {});
    let all_failed = |f: &TestCluster| f.claims().all(|(_, c)| c.failed_update.is_some());
    assert!(cluster.run_until(30_000, all_failed).is_some());
    assert_eq!(cluster.lowest, 4);
    cluster.absent.clear();
    assert!(cluster.run_until(400_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn a_service_on_every_node_keeps_its_replicas_too() {
    let mut cluster = TestCluster::new(3);
    let mut spec = version(1);
    spec.mode = Mode::Global;
    cluster.deploy("web", spec, 0);
    let all = |f: &TestCluster| f.served().len() == 3;
    assert!(cluster.run_until(5_000, all).is_some());
    cluster.run(2_000);
    cluster.lowest = usize::MAX;
    let mut spec = absent(&mut cluster, Absence::Unknown);
    spec.mode = Mode::Global;
    roll(&mut cluster, spec, |_| {});
    assert!(cluster.run_until(5_000, asked).is_some());
    assert!(paused_for(&cluster).is_some());
    cluster.run(5_000);
    assert_eq!((cluster.lowest, updated(&cluster)), (3, vec![]));
}
