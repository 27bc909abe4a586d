//! Containers that do not match their names: restarted by other programs, or left from an earlier run of the daemon or
//! an earlier service.

use std::time::Duration;

use axum::Router;
use axum::http::Uri;
use dunlin_state::model::RuntimeKind;
use dunlin_workloads::{RuntimeCommand, RuntimeEvent, WorkloadId};
use tokio::net::TcpListener;

use super::support::{Lab, node};
use super::{CleanUp, Way, container, containers_of, docker, lab, lab_over, wait_for_offer};

async fn expect_outside_stop(lab: &mut Lab, id: &WorkloadId) {
    let event = lab.next().await;
    let is_expected = matches!(&event, RuntimeEvent::StoppedOutside(found) if found == id);
    assert!(is_expected, "{event:?}");
}

/// The container's address may have changed, so its start is reported again.
#[tokio::test]
async fn a_container_that_others_restart_is_taken_over() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let spec = container("date >> /tmp/starts; cat /tmp/starts | wc -l; exec sleep 1000");
    let running = lab.start(0, spec).await;
    docker(&["restart", "--time", "0", &running.workload]);
    expect_outside_stop(&mut lab, &running.id).await;
    let RuntimeEvent::Started(next) = lab.next().await else {
        panic!("the start is not reported");
    };
    assert_eq!(next.id, running.id);
    assert_eq!(next.workload, running.workload);
    let starts = docker(&["exec", &next.workload, "cat", "/tmp/starts"]);
    assert_eq!(starts.lines().count(), 2, "it was not started again");
    assert_eq!(containers_of(lab.config.node).len(), 1);
    docker(&["kill", &next.workload]);
    lab.expect_exit(&next.id, 137).await;
}

/// A slow adoption is requested again while the containers from the first request are already being watched.
#[tokio::test]
async fn adopting_twice_reports_the_end_of_the_right_epoch() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let lasting = lab.start(0, container("exec sleep 1000")).await;
    let mut lab = lab.restart().await;
    for _ in 0..2 {
        assert_eq!(lab.adopt().await[0].running, lasting);
    }
    docker(&["kill", &lasting.workload]);
    lab.expect_exit(&lasting.id, 137).await;
}

/// Epochs begin again when a service is removed and deployed anew, and so do names of containers.
#[tokio::test]
async fn what_is_left_of_a_removed_service_is_not_taken_for_the_new_one() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let old = lab.start(0, container("exec sleep 1000")).await;
    docker(&["kill", &old.workload]);
    let mut lab = lab.restart().await;
    lab.revision = "r2".to_owned();
    let new = lab.start(0, container("exec sleep 2000")).await;
    assert_eq!(new.id, old.id);
    assert_ne!(new.workload, old.workload);
    assert_eq!(containers_of(lab.config.node).len(), 1);
}

/// The engine was unavailable, so the container was never stopped. A slot must never run twice.
#[tokio::test]
async fn what_still_runs_of_another_specification_is_stopped_first() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let polite = "trap 'exit 0' TERM; while :; do sleep 0.05; done";
    let old = lab.start(0, container(polite)).await;
    let mut lab = lab.restart().await;
    lab.revision = "r2".to_owned();
    let new = lab.start_attempt(0, 1, container("exec sleep 1000")).await;
    assert_ne!(new.workload, old.workload);
    let state = ["inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}"];
    let ended = docker(&[state[0], state[1], state[2], &old.workload]);
    assert_eq!(ended, "exited 0");
}

/// The restart policy must know that a container stopped from outside has not completed its work.
#[tokio::test]
async fn an_orderly_end_counts_only_when_it_came_by_itself() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let polite = container("trap 'exit 0' TERM; echo up; while :; do sleep 0.05; done");
    let stopped = lab.start(0, polite.clone()).await;
    lab.wait_for_line(&stopped.id, "up").await;
    docker(&["stop", &stopped.workload]);
    expect_outside_stop(&mut lab, &stopped.id).await;
    // The core answers like this for a service that does not stay stopped.
    let stop = RuntimeCommand::Stop {
        id: stopped.id.clone(),
        signal: None,
        grace_ms: 5_000,
    };
    lab.send(stop).await;
    lab.expect_exit(&stopped.id, 143).await;

    let asked = lab.start(1, polite.clone()).await;
    lab.wait_for_line(&asked.id, "up").await;
    lab.stop_all().await;
    let done = lab.start(2, container("exit 0")).await;
    lab.expect_exit(&done.id, 0).await;

    // No daemon saw the exit, so a host shutdown may have caused it.
    let unseen = lab.start(3, polite).await;
    lab.wait_for_line(&unseen.id, "up").await;
    let mut lab = lab.restart().await;
    docker(&["stop", &unseen.workload]);
    let adopted = lab.adopt().await;
    let found = adopted.iter().find(|a| a.running.id == unseen.id);
    assert_eq!(found.unwrap().exited, Some((143, false)));
}

/// A database may take longer to stop than a daemon takes to restart.
#[tokio::test]
async fn the_next_daemon_learns_which_containers_were_asked_to_stop() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let slow = container("trap 'echo asked' TERM; echo up; while :; do sleep 0.05; done");
    let asked = lab.start(0, slow.clone()).await;
    lab.start(1, slow).await;
    lab.wait_for_line(&asked.id, "up").await;
    let stop = RuntimeCommand::Stop {
        id: asked.id.clone(),
        signal: None,
        grace_ms: 600_000,
    };
    lab.send(stop).await;
    lab.wait_for_line(&asked.id, "asked").await;
    let mut lab = lab.restart().await;
    let adopted = lab.adopt().await;
    let stopped = adopted.iter().filter(|found| found.was_stopped);
    let stopped: Vec<_> = stopped.map(|found| &found.running.id).collect();
    assert_eq!((adopted.len(), stopped), (2, vec![&asked.id]));
}

/// The kernel shows the exit at once, but only the engine knows the exit code.
#[tokio::test]
async fn an_engine_that_tells_late_how_a_container_has_ended_is_waited_for() {
    let Some(first) = lab().await else { return };
    drop(first);
    let way = Way::with_late_events(Duration::from_secs(4));
    let mut lab = lab_over(&way).await;
    let _clean = CleanUp(lab.config.node);
    wait_for_offer(&lab, true).await;
    let running = lab.start(0, container("sleep 1; exit 7")).await;
    lab.expect_exit(&running.id, 7).await;
}

/// Without a daemon, a separate process kills the container.
#[tokio::test]
async fn a_container_dies_with_its_lease_though_no_daemon_lives() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let sleeping = || container("exec sleep 1000");
    // If the order below is lost with the daemon, the test takes this long.
    let running = lab.start_leased(0, sleeping(), 15_000).await;
    let lasting = lab.start_leased(1, sleeping(), 3_600_000).await;
    let (id, lease_ms) = (running.id.clone(), 500);
    lab.send(RuntimeCommand::Extend { id, lease_ms }).await;
    let mut lab = lab.restart().await;
    let state = ["inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}"];
    let state = |workload: &str| docker(&[state[0], state[1], state[2], workload]);
    lab.wait_until(|_| state(&running.workload) == "exited 137")
        .await;
    assert_eq!(state(&lasting.workload), "running 0");
    let adopted = lab.adopt().await;
    let end = |id| adopted.iter().find(|a| a.running.id == id).unwrap().exited;
    assert_eq!(end(running.id), Some((137, false)));
}

#[tokio::test]
async fn an_engine_at_a_tcp_address_gets_no_strict_singleton() {
    let empty_engine =
        Router::new().fallback(async |uri: Uri| match uri.path().rsplit('/').next() {
            Some("version") => r#"{"ApiVersion": "1.41", "Version": "20.10.24"}"#,
            Some("info" | "volumes") => "{}",
            Some("events") => std::future::pending().await,
            _ => "[]",
        });
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, empty_engine).await });
    let mut lab = Lab::with_socket(RuntimeKind::Docker, node(), Some(address)).await;
    wait_for_offer(&lab, true).await;
    let mut spec = container("true");
    spec.policy.voters = vec![lab.config.node];
    lab.send_start(0, spec).await;
    match lab.next().await {
        RuntimeEvent::StartFailed { reason, .. } => {
            let reason = reason.for_log_readers();
            assert!(reason.contains("could outlive its votes"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
}
