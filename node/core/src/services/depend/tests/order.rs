//! The order and the patience of updates and boots, with programs that take long to become healthy.

use dunlin_state::desired::{Command, RolloutChange, preview};
use dunlin_state::model::{
    Condition, Constraint, ConstraintOp, FailureAction, HealthCheck, HealthTest, ServiceSpec,
    Trial, UpdateOrder,
};

use super::{wait_of, waiting};
use crate::engine::controller::tests::test_cluster::{TestCluster, key, node_id, process_spec};

const NEVER_MS: u64 = 100_000_000;

/// A program whose check passes `start_ms` after each start, and allows it 300 s.
fn slow(cluster: &mut TestCluster, start_ms: u64) -> ServiceSpec {
    let image = format!("starts-in-{start_ms}");
    cluster.exposes.insert(image.clone(), (80, start_ms));
    ServiceSpec {
        image,
        health: Some(HealthCheck {
            test: HealthTest::Exec(vec!["check".to_owned()]),
            interval_ms: 10_000,
            timeout_ms: 5_000,
            retries: 30,
            ..HealthCheck::default()
        }),
        ..process_spec()
    }
}

fn worker(version: &str) -> ServiceSpec {
    let mut spec = waiting("web", Condition::ServiceHealthy);
    spec.environment.insert("V".to_owned(), version.to_owned());
    spec
}

fn deploy(name: &str, spec: ServiceSpec, replicas: u32) -> Command {
    Command::Deploy {
        service: key(name),
        spec: Box::new(spec),
        replicas: Some(replicas),
    }
}

fn steer(name: &str, change: RolloutChange) -> Command {
    Command::Rollout {
        service: key(name),
        revision: None,
        change,
    }
}

fn apply(cluster: &mut TestCluster, commands: &[Command]) {
    cluster.edit(|desired| *desired = preview(desired, commands).unwrap());
}

/// Runs for some seconds, and writes what the nodes propose about rollouts.
fn run_steered(cluster: &mut TestCluster, seconds: u32) {
    for _ in 0..seconds {
        cluster.run(1_000);
        for command in std::mem::take(&mut cluster.proposed) {
            if matches!(command, Command::Rollout { .. }) {
                apply(cluster, &[command]);
            }
        }
    }
}

fn has_newest(cluster: &TestCluster, name: &str) -> bool {
    let revision = &cluster.desired.services[&key(name)].revision;
    let mut claims = cluster.claims();
    claims.any(|(_, claim)| claim.slot.service == key(name) && claim.revision == *revision)
}

fn runs(cluster: &TestCluster, name: &str) -> bool {
    let mut all = cluster.running().into_iter();
    all.any(|(_, id)| id.slot.service == key(name))
}

/// `web` and `worker` in their first version.
fn shop(nodes: usize, replicas: u32) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    let web = slow(&mut cluster, 1_000);
    let first = [
        deploy("web", web, replicas),
        deploy("worker", worker("1"), 1),
    ];
    apply(&mut cluster, &first);
    run_steered(&mut cluster, 20);
    assert!(cluster.is_exact("web") && cluster.is_exact("worker"));
    cluster
}

struct Update {
    replicas: u32,
    order: UpdateOrder,
    canary: Option<u32>,
}

#[test]
fn a_new_worker_waits_for_a_new_replica_of_its_dependency() {
    let update = |replicas, order, canary| Update {
        replicas,
        order,
        canary,
    };
    for (number, case) in [
        update(1, UpdateOrder::StopFirst, None),
        update(2, UpdateOrder::StopFirst, None),
        update(1, UpdateOrder::StartFirst, None),
        update(2, UpdateOrder::StopFirst, Some(1)),
    ]
    .into_iter()
    .enumerate()
    {
        let mut cluster = shop(2, case.replicas);
        let mut web = slow(&mut cluster, 20_000);
        web.update.order = case.order;
        let mut commands = vec![
            deploy("web", web, case.replicas),
            deploy("worker", worker("2"), 1),
            deploy("added", worker("2"), 1),
        ];
        let canary = case.canary.map(RolloutChange::Canary);
        commands.extend(canary.map(|change| steer("web", change)));
        apply(&mut cluster, &commands);
        run_steered(&mut cluster, 18);
        assert!(!has_newest(&cluster, "worker"), "case {number}");
        assert!(!has_newest(&cluster, "added"), "case {number}");
        assert!(runs(&cluster, "worker"), "case {number}");
        run_steered(&mut cluster, 15);
        assert!(cluster.is_exact("worker"), "case {number}");
        assert!(cluster.is_exact("added"), "case {number}");
    }
}

#[test]
fn a_failed_update_holds_the_waiting_one_until_the_next_deploy() {
    for action in [FailureAction::Pause, FailureAction::Rollback] {
        let mut cluster = shop(2, 2);
        let mut web = slow(&mut cluster, NEVER_MS);
        web.update.failure_action = action;
        let commands = [deploy("web", web, 2), deploy("worker", worker("2"), 1)];
        apply(&mut cluster, &commands);
        run_steered(&mut cluster, 400);
        let rollout = &cluster.desired.services[&key("worker")].rollout;
        let why = rollout.failure().unwrap();
        assert!(why.starts_with("it waits for default/web, whose"), "{why}");
        assert!(!has_newest(&cluster, "worker") && runs(&cluster, "worker"));

        let mended = slow(&mut cluster, 2_000);
        let resume = steer("worker", RolloutChange::Resume);
        apply(&mut cluster, &[deploy("web", mended, 2), resume]);
        run_steered(&mut cluster, 30);
        assert!(cluster.is_exact("worker"), "{action:?}");
    }
}

#[test]
fn a_restart_does_not_wait_for_the_update_of_its_dependency() {
    let mut cluster = shop(2, 2);
    let web = slow(&mut cluster, NEVER_MS);
    let restarted = ServiceSpec {
        restarts: 1,
        ..worker("1")
    };
    let commands = [deploy("web", web, 2), deploy("worker", restarted, 1)];
    apply(&mut cluster, &commands);
    run_steered(&mut cluster, 10);
    assert_eq!(wait_of(&cluster, "worker"), None);
    assert!(cluster.is_exact("worker"));
}

#[test]
fn a_rollback_does_not_wait() {
    let mut cluster = shop(2, 1);
    apply(&mut cluster, &[deploy("worker", worker("2"), 1)]);
    run_steered(&mut cluster, 20);
    let stop = Command::SetRunning {
        service: key("web"),
        running: false,
    };
    let back = steer("worker", RolloutChange::Rollback { reason: None });
    apply(&mut cluster, &[stop, back]);
    run_steered(&mut cluster, 10);
    assert!(cluster.desired.services[&key("worker")].rollout.is_rollback);
    assert!(cluster.is_exact("worker"));
}

#[test]
fn an_update_fails_only_when_its_check_has_used_up_its_retries() {
    let has_failed = |cluster: &TestCluster| {
        let mut claims = cluster.claims();
        claims.any(|(_, claim)| matches!(claim.trial, Trial::Failed(_)))
    };
    for (start_ms, fails) in [(150_000, false), (295_000, false), (NEVER_MS, true)] {
        let mut cluster = shop(1, 1);
        let web = slow(&mut cluster, start_ms);
        apply(&mut cluster, &[deploy("web", web, 1)]);
        cluster.run(100_000);
        let said = cluster.claims().find_map(|(_, claim)| claim.message);
        assert!(said.unwrap().starts_with("starting, and its health check"));
        let failed = cluster.run_until(210_000, has_failed);
        assert_eq!(failed.is_some(), fails, "{start_ms}");
        assert!(failed.is_none_or(|after| after >= 200_000), "{failed:?}");
        assert_eq!(cluster.is_exact("web"), !fails);
    }
}

fn on_node(mut spec: ServiceSpec, index: usize) -> ServiceSpec {
    let pin = Constraint::new("node.id", ConstraintOp::Equal, node_id(index).to_string());
    spec.placement.constraints.push(pin);
    spec
}

struct PowerCut {
    /// The node of the dependency. The worker is on the first.
    node: usize,
    /// After how many milliseconds the second node boots.
    late_ms: Option<u64>,
    max_attempts: Option<u32>,
    /// After how many seconds the worker starts.
    starts: std::ops::Range<u64>,
}

#[test]
fn after_a_power_cut_a_service_waits_for_its_dependency_but_not_for_ever() {
    let cut = |node, late_ms, max_attempts, starts| PowerCut {
        node,
        late_ms,
        max_attempts,
        starts,
    };
    let cases = [
        cut(0, Some(0), Some(3), 200..210),
        cut(0, Some(0), None, 200..210),
        cut(1, Some(0), None, 200..210),
        cut(1, Some(60_000), Some(3), 260..270),
        cut(1, None, None, 0..30),
        cut(1, None, Some(3), 180..210),
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let mut cluster = TestCluster::new(2);
        let web = on_node(slow(&mut cluster, 200_000), case.node);
        let mut waiting = on_node(worker("1"), 0);
        waiting.restart.max_attempts = case.max_attempts;
        let first = [deploy("web", web, 1), deploy("worker", waiting, 1)];
        apply(&mut cluster, &first);
        cluster.run(220_000);
        assert!(cluster.is_exact("worker"));
        cluster.kill(node_id(0));
        cluster.kill(node_id(1));
        cluster.run(5_000);
        let booted = cluster.now;
        cluster.boot(node_id(0));
        if let Some(late_ms) = case.late_ms {
            cluster.run(late_ms);
            cluster.boot(node_id(1));
        }
        cluster.run_until(600_000, |cluster| runs(cluster, "worker"));
        let after = (cluster.now - booted) / 1_000;
        assert!(case.starts.contains(&after), "case {number}: {after} s");
    }
}
