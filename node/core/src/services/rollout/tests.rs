use dunlin_state::desired::{Command, Previous, Rollout, RolloutChange};
use dunlin_state::model::{FailureAction, Phase, ServiceSpec, Slot, Trial, UpdateOrder};
use std::sync::Arc;

use crate::engine::controller::tests::test_cluster::{
    TestCluster, key, node_id, process_spec, service,
};

mod absent;
mod fleet;
mod order;
mod unattended;

fn version(number: u32) -> ServiceSpec {
    let mut spec = process_spec();
    spec.environment.insert("V".to_owned(), number.to_string());
    spec.update.monitor_ms = 100;
    spec
}

/// A cluster with a service that has proven its first specification.
fn proven(nodes: usize, replicas: u32) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    cluster.deploy("web", version(1), replicas);
    let done = |f: &TestCluster| f.is_exact("web") && trials(f).iter().all(|t| *t == Trial::Proven);
    assert!(cluster.run_until(5_000, done).is_some());
    cluster.lowest = usize::MAX;
    cluster
}

fn trials(cluster: &TestCluster) -> Vec<Trial> {
    cluster.claims().map(|(_, claim)| claim.trial).collect()
}

fn roll(cluster: &mut TestCluster, spec: ServiceSpec, adjust: impl Fn(&mut Rollout)) {
    cluster.edit(|desired| {
        let known = desired.services.get_mut(&key("web")).unwrap();
        let next = service(spec, known.replicas);
        let mut rollout = Rollout {
            previous: Some(Previous {
                spec: Arc::clone(&known.spec),
                revision: known.revision.clone(),
            }),
            ..Rollout::default()
        };
        adjust(&mut rollout);
        *known = next;
        known.rollout = Arc::new(rollout);
    });
}

fn steer(cluster: &mut TestCluster, adjust: impl Fn(&mut Rollout)) {
    cluster.edit(|desired| {
        let known = desired.services.get_mut(&key("web")).unwrap();
        let mut rollout = Rollout::clone(&known.rollout);
        adjust(&mut rollout);
        known.rollout = Arc::new(rollout);
    });
}

fn updated(cluster: &TestCluster) -> Vec<Slot> {
    let revision = &cluster.desired.services[&key("web")].revision;
    let mut slots: Vec<Slot> = cluster
        .claims()
        .filter(|(_, c)| c.revision == *revision)
        .map(|(_, c)| c.slot.slot)
        .collect();
    slots.sort_unstable();
    slots
}

fn broken(cluster: &mut TestCluster) -> ServiceSpec {
    let mut spec = version(2);
    spec.image = "nonsense".to_owned();
    cluster.broken.insert(spec.image.clone());
    spec
}

#[test]
fn a_sidecar_fails_its_update_only_by_its_own_crash() {
    for (is_detached, expected) in [(true, Trial::Pending), (false, Trial::Failed(0))] {
        let mut cluster = proven(1, 1);
        let mut spec = version(2);
        spec.update.monitor_ms = 30_000;
        roll(&mut cluster, spec, |_| {});
        assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
        let (node, workload) = cluster.running().remove(0);
        if is_detached {
            cluster.detach(node, workload.clone());
        }
        cluster.run(100);
        cluster.exit(node, workload, 137);
        cluster.run(5_000);
        assert_eq!(trials(&cluster), [expected]);
    }
}

#[test]
fn a_bad_specification_replaces_no_more_than_its_parallelism() {
    for parallelism in [1, 3] {
        let mut cluster = proven(3, 9);
        let mut spec = broken(&mut cluster);
        spec.update.parallelism = parallelism;
        roll(&mut cluster, spec, |_| {});
        cluster.run(30_000);
        assert_eq!(updated(&cluster).len(), parallelism as usize);
        assert_eq!(cluster.lowest, 9 - parallelism as usize);
        let paused = |command: &Command| {
            matches!(
                command,
                Command::Rollout {
                    change: RolloutChange::Pause { .. },
                    ..
                }
            )
        };
        assert!(
            cluster.proposed.iter().all(paused),
            "{:?}",
            cluster.proposed
        );
        assert!(!cluster.proposed.is_empty(), "the failure is acted on");
    }
}

#[test]
fn a_failure_within_the_ratio_is_borne() {
    let mut cluster = proven(3, 9);
    let mut spec = broken(&mut cluster);
    spec.update.max_failure_permille = 250;
    spec.update.parallelism = 4;
    roll(&mut cluster, spec, |_| {});
    cluster.run(30_000);
    assert_eq!(updated(&cluster).len(), 4, "three of nine are too many");
    let mut cluster = proven(3, 4);
    let mut spec = broken(&mut cluster);
    spec.update.failure_action = FailureAction::Continue;
    roll(&mut cluster, spec, |_| {});
    cluster.run(60_000);
    assert_eq!(updated(&cluster).len(), 4, "it goes on whatever happens");
}

#[test]
fn a_failed_update_asks_for_the_specification_before() {
    let mut cluster = proven(3, 6);
    let mut spec = broken(&mut cluster);
    spec.update.failure_action = FailureAction::Rollback;
    let bad = service(spec.clone(), 6).revision;
    roll(&mut cluster, spec, |_| {});
    let asked = |f: &TestCluster| !f.proposed.is_empty();
    assert!(cluster.run_until(20_000, asked).is_some());
    let Command::Rollout {
        revision, change, ..
    } = &cluster.proposed[0]
    else {
        panic!("{:?}", cluster.proposed)
    };
    assert_eq!(revision.as_ref(), Some(&bad));
    assert!(
        matches!(change, RolloutChange::Rollback { reason: Some(r) } if r.starts_with("1 of 6 slots failed; slot "))
    );
    // The previous specification fails too, so a rollback is impossible.
    cluster.proposed.clear();
    steer(&mut cluster, |r| r.is_rollback = true);
    assert!(cluster.run_until(20_000, asked).is_some());
    let pause = |c: &Command| {
        matches!(
            c,
            Command::Rollout {
                change: RolloutChange::Pause { .. },
                ..
            }
        )
    };
    assert!(cluster.proposed.iter().all(pause), "{:?}", cluster.proposed);
}

#[test]
fn a_node_without_the_right_to_undo_an_update_is_no_obstacle() {
    let mut cluster = proven(8, 1);
    let mut spec = broken(&mut cluster);
    spec.update.failure_action = FailureAction::Rollback;
    roll(&mut cluster, spec, |_| {});
    assert!(
        cluster
            .run_until(20_000, |f| !f.proposed.is_empty())
            .is_some()
    );
    assert_eq!(cluster.proposers.len(), 1, "others give it time");
    // The proposals have no effect. Most of the other nodes neither hold the service nor auction it.
    let all = cluster.run_until(20_000, |f| f.proposers.len() == 8);
    assert!(all.is_some(), "{:?}", cluster.proposers);
}

#[test]
fn a_paused_rollout_goes_no_further_and_a_resumed_one_forgives() {
    let mut cluster = proven(3, 6);
    let spec = broken(&mut cluster);
    roll(&mut cluster, spec, |_| {});
    cluster.run(10_000);
    assert!(trials(&cluster).contains(&Trial::Failed(0)));
    steer(&mut cluster, |r| r.paused = true);
    cluster.broken.clear();
    cluster.run(10_000);
    assert_eq!(updated(&cluster).len(), 1, "it is paused");
    steer(&mut cluster, |r| {
        r.paused = false;
        r.round += 1;
    });
    assert!(cluster.run_until(400_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn a_canary_keeps_the_others_as_they_are_also_when_they_move() {
    let mut cluster = proven(3, 6);
    roll(&mut cluster, version(2), |r| r.canary = Some(2));
    cluster.run(10_000);
    let two = [Slot::Replica(0), Slot::Replica(1)];
    assert_eq!(updated(&cluster), two);
    let (node, _) = cluster
        .claims()
        .find(|(_, c)| c.slot.slot == Slot::Replica(5))
        .unwrap();
    cluster.kill(node);
    let served = |f: &TestCluster| f.served().len() == 6;
    assert!(cluster.run_until(60_000, served).is_some());
    cluster.run(2_000);
    assert_eq!(updated(&cluster), two, "what moves keeps its specification");
    steer(&mut cluster, |r| r.canary = None);
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
}

/// Regression found by the simulator: previously empty slots moved from node to node, and took the failure with them.
#[test]
fn a_canary_that_fails_in_slots_that_were_empty_is_seen() {
    let mut cluster = proven(3, 3);
    let scale = |cluster: &mut TestCluster, replicas| {
        cluster.edit(|desired| desired.services.get_mut(&key("web")).unwrap().replicas = replicas);
    };
    scale(&mut cluster, 0);
    assert!(
        cluster
            .run_until(10_000, |f| f.claims().next().is_none())
            .is_some()
    );
    let spec = broken(&mut cluster);
    roll(&mut cluster, spec, |r| r.canary = Some(1));
    scale(&mut cluster, 3);
    cluster.run(20_000);
    assert_eq!(updated(&cluster), [Slot::Replica(0)]);
    assert!(
        trials(&cluster).contains(&Trial::Failed(0)),
        "{:?}",
        trials(&cluster)
    );
}

#[test]
fn started_first_there_are_never_fewer_ready_than_wanted() {
    let mut cluster = proven(3, 6);
    let mut spec = version(2);
    spec.update.order = UpdateOrder::StartFirst;
    spec.update.parallelism = 2;
    roll(&mut cluster, spec, |_| {});
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
    assert_eq!(cluster.lowest, 6);
}

#[test]
fn a_node_that_is_alone_starts_first_beside_those_that_serve() {
    for replicas in [1, 2_usize] {
        let mut cluster = proven(1, u32::try_from(replicas).unwrap());
        let mut spec = version(2);
        spec.update.order = UpdateOrder::StartFirst;
        roll(&mut cluster, spec, |_| {});
        let all = |f: &TestCluster| updated(f).len() == replicas && f.is_exact("web");
        assert!(cluster.run_until(60_000, all).is_some());
        assert_eq!(cluster.lowest, replicas);
        cluster.run(10_000);
        assert_eq!(
            cluster.running().len(),
            replicas,
            "the one beside them is gone"
        );
    }
}

#[test]
fn where_there_is_no_room_beside_it_a_replica_stops_first() {
    let mut cluster = proven(1, 2);
    let mut spec = version(2);
    spec.update.order = UpdateOrder::StartFirst;
    spec.placement.max_per_node = Some(2);
    roll(&mut cluster, spec, |_| {});
    let all = |f: &TestCluster| updated(f).len() == 2 && f.is_exact("web");
    assert!(cluster.run_until(60_000, all).is_some());
    assert_eq!(cluster.lowest, 1);
}

#[test]
fn a_bad_specification_that_starts_first_touches_no_replica() {
    let mut cluster = proven(1, 1);
    let mut spec = broken(&mut cluster);
    spec.update.order = UpdateOrder::StartFirst;
    roll(&mut cluster, spec, |_| {});
    let asked = |f: &TestCluster| !f.proposed.is_empty();
    assert!(cluster.run_until(60_000, asked).is_some());
    steer(&mut cluster, |r| r.paused = true);
    cluster.run(10_000);
    assert_eq!((cluster.lowest, cluster.running().len()), (1, 1));
}

#[test]
fn the_only_node_that_matches_starts_first_too() {
    let mut cluster = TestCluster::new(3);
    let mut spec = version(1);
    let only = format!("node.id=={}", node_id(1));
    spec.placement.constraints = vec![only.parse().unwrap()];
    spec.update.order = UpdateOrder::StartFirst;
    cluster.deploy("web", spec.clone(), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.run(3_000);
    cluster.lowest = usize::MAX;
    spec.environment.insert("V".to_owned(), "2".to_owned());
    roll(&mut cluster, spec, |_| {});
    let all = |f: &TestCluster| updated(f).len() == 1 && f.is_exact("web");
    assert!(cluster.run_until(60_000, all).is_some());
    assert_eq!(cluster.lowest, 1);
}

#[test]
fn an_unplaceable_slot_does_not_stall_a_rollout() {
    let mut cluster = TestCluster::new(2);
    let mut first = version(1);
    first.placement.max_per_node = Some(1);
    cluster.deploy("web", first.clone(), 3);
    cluster.run(10_000);
    assert_eq!(cluster.served().len(), 2, "the third has no place");
    first.environment.insert("V".to_owned(), "2".to_owned());
    roll(&mut cluster, first, |_| {});
    let both = |f: &TestCluster| updated(f).len() == 2 && f.served().len() == 2;
    assert!(cluster.run_until(60_000, both).is_some());
}

#[test]
fn connections_get_their_time_before_a_replica_stops() {
    let mut cluster = proven(3, 3);
    let mut spec = version(2);
    spec.drain_ms = Some(700);
    roll(&mut cluster, spec.clone(), |_| {});
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
    cluster.run(1_000);
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 2);
    let draining = |f: &TestCluster| f.claims().any(|(_, c)| c.phase == Phase::Stopping);
    assert!(cluster.run_until(1_000, draining).is_some());
    cluster.run(500);
    assert_eq!(cluster.running().len(), 3, "it still runs");
    assert_eq!(cluster.served().len(), 2, "but gets no traffic");
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 3);
    cluster.run(50);
    assert_eq!(cluster.served().len(), 3, "wanted again, it goes on");
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 2);
    cluster.run(1_000);
    assert_eq!(cluster.running().len(), 2);
}

#[test]
fn a_rollout_that_is_over_is_not_undone_by_what_fails_later() {
    let mut cluster = proven(3, 2);
    let mut spec = version(2);
    spec.update.failure_action = FailureAction::Rollback;
    roll(&mut cluster, spec.clone(), |_| {});
    let asked = |f: &TestCluster| !f.proposed.is_empty();
    assert!(cluster.run_until(60_000, asked).is_some());
    assert!(cluster.is_exact("web"));
    let over = |command: &Command| {
        matches!(
            command,
            Command::Rollout {
                change: RolloutChange::Finish,
                ..
            }
        )
    };
    assert!(cluster.proposed.iter().all(over), "{:?}", cluster.proposed);
    steer(&mut cluster, |r| r.done = true);
    cluster.proposed.clear();
    let run = |cluster: &mut TestCluster, running| {
        cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().running = running);
        cluster.run(30_000);
    };
    run(&mut cluster, false);
    // Its prerequisites are not available yet when it is started again.
    cluster.broken.insert(spec.image);
    run(&mut cluster, true);
    assert!(cluster.proposed.is_empty(), "{:?}", cluster.proposed);
    cluster.broken.clear();
    assert!(cluster.run_until(400_000, |f| f.is_exact("web")).is_some());
    assert_eq!(updated(&cluster).len(), 2);
}

#[test]
fn replicas_stop_first_when_every_node_has_its_maximum() {
    let mut cluster = proven(2, 2);
    let mut spec = version(2);
    spec.update.order = UpdateOrder::StartFirst;
    spec.placement.max_per_node = Some(1);
    roll(&mut cluster, spec, |_| {});
    let all = |f: &TestCluster| updated(f).len() == 2 && f.is_exact("web");
    assert!(cluster.run_until(60_000, all).is_some());
    assert_eq!(cluster.lowest, 1);
}

#[test]
fn a_crash_during_the_delay_fails_the_update() {
    let mut cluster = proven(2, 2);
    let mut spec = version(2);
    spec.update.delay_ms = 20_000;
    roll(&mut cluster, spec, |_| {});
    assert!(
        cluster
            .run_until(60_000, |f| updated(f).len() == 1)
            .is_some()
    );
    cluster.run(8_000);
    let first = updated(&cluster);
    let (node, workload) = cluster
        .running()
        .into_iter()
        .find(|(_, id)| id.slot.slot == first[0])
        .unwrap();
    cluster.exit(node, workload, 1);
    assert!(
        cluster
            .run_until(5_000, |f| trials(f)
                .iter()
                .any(|trial| matches!(trial, Trial::Failed(..))))
            .is_some()
    );
    // This cluster only records proposals, so the test writes the pause.
    let is_pause = |command: &Command| {
        matches!(
            command,
            Command::Rollout {
                change: RolloutChange::Pause { .. },
                ..
            }
        )
    };
    assert!(
        cluster
            .run_until(10_000, |f| f.proposed.iter().any(is_pause))
            .is_some()
    );
    steer(&mut cluster, |rollout| rollout.paused = true);
    cluster.run(60_000);
    assert_eq!(updated(&cluster), first);
}
