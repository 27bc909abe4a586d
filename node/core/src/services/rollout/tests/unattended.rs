use dunlin_state::model::VolumeMount;

use super::*;

fn goes_back(unattended: bool, adjust: impl Fn(&mut ServiceSpec)) -> bool {
    let mut cluster = proven(1, 1);
    let mut spec = broken(&mut cluster);
    adjust(&mut spec);
    roll(&mut cluster, spec, |rollout| {
        rollout.unattended = unattended
    });
    assert!(
        cluster
            .run_until(20_000, |f| !f.proposed.is_empty())
            .is_some()
    );
    match &cluster.proposed[0] {
        Command::Rollout {
            change: RolloutChange::Rollback { .. },
            ..
        } => true,
        Command::Rollout {
            change: RolloutChange::Pause { .. },
            ..
        } => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_failed_unattended_update_goes_back_unless_the_file_or_data_forbid_it() {
    let mount = |source: &'static str, read_only| {
        move |spec: &mut ServiceSpec| {
            spec.volumes.push(VolumeMount {
                source: source.to_owned(),
                target: "/data".to_owned(),
                read_only,
                ..VolumeMount::default()
            });
        }
    };
    assert!(goes_back(true, |_| {}));
    assert!(!goes_back(false, |_| {}));
    assert!(!goes_back(true, |spec| spec.policy.pauses_on_failure = true));
    assert!(!goes_back(true, mount("data", false)));
    assert!(goes_back(true, mount("data", true)));
    assert!(goes_back(true, mount("/etc/localtime", false)));
    assert!(goes_back(true, |spec| {
        mount("data", false)(spec);
        spec.update.failure_action = FailureAction::Rollback;
    }));
}

#[test]
fn an_update_does_not_count_as_a_restart() {
    let mut cluster = proven(1, 1);
    roll(&mut cluster, version(2), |_| {});
    let done = |f: &TestCluster| updated(f).len() == 1 && trials(f) == [Trial::Proven];
    assert!(cluster.run_until(20_000, done).is_some());
    let (_, claim) = cluster.claims().next().unwrap();
    assert_eq!((claim.restarts, claim.restarts_since_update()), (1, 0));
}

#[test]
fn the_last_lines_of_a_bad_version_outlast_its_rollback() {
    let mut cluster = proven(1, 1);
    let mut bad = version(2);
    bad.update.monitor_ms = 60_000;
    roll(&mut cluster, bad, |rollout| rollout.unattended = true);
    cluster.run(20_000);
    let (node, workload) = cluster.running().remove(0);
    cluster.exit(node, workload, 78);
    cluster.run(10_000);
    let Command::Rollout {
        change: RolloutChange::Rollback { reason },
        ..
    } = cluster.proposed[0].clone()
    else {
        panic!("{:?}", cluster.proposed);
    };
    roll(&mut cluster, version(1), |rollout| {
        (rollout.unattended, rollout.is_rollback) = (true, true);
        rollout.reason.clone_from(&reason);
    });
    cluster.run(20_000);
    let status = cluster.controller(0).status(None, cluster.now());
    assert_eq!(status.incidents[0].last_lines, ["bad setting"]);
}

#[test]
fn quick_updates_that_start_first_end_without_a_gap() {
    for (nodes, pause) in [(2, 50), (2, 500), (3, 5), (3, 200), (3, 900)] {
        let mut cluster = proven(nodes, 1);
        for number in 2..9 {
            let mut spec = version(number);
            (spec.policy.starts_first, spec.drain_ms) = (true, Some(5_000));
            roll(&mut cluster, spec, |rollout| rollout.unattended = true);
            let newest = cluster.desired.services[&key("web")].revision.clone();
            let serves = |f: &TestCluster| {
                f.claims()
                    .any(|(_, claim)| claim.ready && claim.revision == newest)
            };
            assert!(
                cluster.run_until(60_000, serves).is_some(),
                "{nodes} nodes, {pause} ms, version {number}"
            );
            cluster.run(pause);
        }
        assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
        assert_eq!(cluster.lowest, 1);
    }
}
