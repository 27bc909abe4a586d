//! Tests of waiting, against a fake daemon.

use std::sync::Mutex;

use dunlin_api::fake::{Answer, FakeDaemon};
use dunlin_api::{
    ChangeResponse, Convergence, ErrorBody, ErrorCode, PortProblem, ReplicaList, ServiceList,
};
use dunlin_state::model::{PortFault, Protocol};

use super::*;
use crate::testing::dunlin;

fn progress(ready: u32, wanted: u32) -> ServiceProgress {
    ServiceProgress {
        per_site: None,
        idle: false,
        service: "web".parse().unwrap(),
        revision: "r1".into(),
        wanted,
        ready,
        updated: ready,
        converged: ready == wanted,
        settled: ready == wanted,
        proven: ready == wanted,
        reason: None,
        halted: None,
        stuck: None,
        undone: None,
        follows: false,
        closed_ports: Vec::new(),
        notes: Vec::new(),
        unconfirmed: None,
        is_canary: false,
        awaits_hook: false,
        starting: false,
    }
}

/// A daemon that gives these progress answers in order, and then repeats the last.
fn answering(answers: Vec<Answer>) -> FakeDaemon {
    let answers = Mutex::new(answers);
    FakeDaemon::start(move |asked| {
        if asked.line.starts_with("POST") {
            return Answer::json(&ChangeResponse { changed: true });
        }
        // The lookup finds no service, so the name resolves to `default`.
        if asked.line.split('?').next() == Some("GET /v1/services") {
            return Answer::json(&ServiceList {
                services: Vec::new(),
            });
        }
        if asked.line.starts_with("GET /v1/replicas") {
            return Answer::json(&ReplicaList::default());
        }
        let mut answers = answers.lock().unwrap();
        if answers.len() > 1 {
            answers.remove(0)
        } else {
            answers[0].clone()
        }
    })
    .unwrap()
}

fn answer(progress: ServiceProgress) -> Answer {
    Answer::json(&Convergence {
        services: vec![progress],
    })
}

#[tokio::test]
async fn an_answer_from_before_the_change_does_not_count() {
    let daemon = answering(vec![answer(progress(1, 1)), answer(progress(3, 3))]);
    let ran = dunlin(&daemon, &["scale", "web=3"]).await;
    assert_eq!(ran.exit, Exit::Ok);
    assert_eq!(ran.err, "web: 1/1 ready, settling\nweb: 3/3 ready\n");
}

#[tokio::test]
async fn what_runs_for_a_moment_only_does_not_count() {
    let mut ended = progress(0, 1);
    ended.reason = Some("exited with code 3".into());
    let daemon = answering(vec![answer(progress(1, 1)), answer(ended)]);
    let ran = dunlin(&daemon, &["scale", "web=1", "--timeout", "10ms"]).await;
    assert_eq!(ran.exit, Exit::TimedOut);
    assert!(ran.err.contains("exited with code 3"), "{}", ran.err);
}

#[tokio::test]
async fn what_is_stopped_needs_no_time_to_settle() {
    let daemon = answering(vec![answer(progress(0, 0)), answer(progress(5, 5))]);
    let ran = dunlin(&daemon, &["scale", "web=0"]).await;
    assert_eq!(ran.exit, Exit::Ok);
    assert_eq!(ran.err, "web: 0/0 ready\n");
}

#[tokio::test]
async fn giving_up_says_why_and_exits_with_its_own_code() {
    let mut stuck = progress(1, 3);
    stuck.reason = Some("no node has 4GiB free".into());
    let daemon = answering(vec![answer(stuck.clone())]);
    let ran = dunlin(&daemon, &["scale", "web=3", "--timeout", "10ms"]).await;
    assert_eq!(ran.exit, Exit::TimedOut);
    assert!(
        ran.err.contains("web: 1/3 ready: no node has 4GiB free\n"),
        "{}",
        ran.err
    );
    assert!(ran.err.contains("see `dunlin explain web`"), "{}", ran.err);
    assert!(
        ran.err.ends_with("the cluster keeps working on it\n"),
        "{}",
        ran.err
    );

    let words = ["scale", "web=3", "--timeout", "10ms", "--json"];
    let ran = dunlin(&answering(vec![answer(stuck)]), &words).await;
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::TimedOut, ""));
    let json: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(json["converged"], false);
    assert_eq!(json["services"][0]["reason"], "no node has 4GiB free");
}

#[tokio::test]
async fn a_daemon_that_restarts_is_waited_for() {
    let away = ErrorBody::new(ErrorCode::Unavailable, "the node is starting");
    let daemon = answering(vec![
        answer(progress(1, 3)),
        Answer::error(&away),
        answer(progress(3, 3)),
    ]);
    let ran = dunlin(&daemon, &["scale", "web=3"]).await;
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
}

#[tokio::test]
async fn a_defect_ends_the_waiting() {
    let defect = ErrorBody::new(ErrorCode::Internal, "it broke");
    let daemon = answering(vec![Answer::error(&defect)]);
    let ran = dunlin(&daemon, &["start", "web"]).await;
    assert_eq!(
        (ran.exit, ran.err.as_str()),
        (Exit::Failed, "dunlin: it broke\n")
    );
}

#[test]
fn reports_the_change_of_another_user() {
    let target = Target::new("web".parse().unwrap()).of_revision("mine".into());
    let other = progress(3, 3);
    assert!(!target.is_reached(&other));
    let line = line(&target, &other, true);
    assert_eq!(
        line.reason.as_deref(),
        Some("another change has replaced this one")
    );
}

#[test]
fn questions_are_narrow() {
    let target = |name: &str| Target::new(name.parse().unwrap());
    let one = query(&[target("a/x")]);
    assert_eq!(one.service, Some("a/x".parse().unwrap()));
    let same = query(&[target("a/x"), target("a/y")]);
    assert_eq!((same.service, same.namespace.as_deref()), (None, Some("a")));
    let mixed = query(&[target("a/x"), target("b/y")]);
    assert_eq!((mixed.service, mixed.namespace), (None, None));
}

#[tokio::test]
async fn what_cannot_come_is_not_waited_for() {
    let mut stuck = progress(0, 1);
    stuck.stuck = Some("nosuch: no such program on a, b".into());
    let daemon = answering(vec![answer(stuck)]);
    let ran = dunlin(&daemon, &["start", "web"]).await;
    assert_eq!(ran.exit, Exit::Failed);
    let said = "web: nosuch: no such program on a, b\nsee `dunlin explain web`\n";
    assert!(ran.err.ends_with(said), "{}", ran.err);
}

#[tokio::test]
async fn a_service_behind_a_port_that_is_taken_is_not_there() {
    let mut deaf = progress(1, 1);
    (deaf.converged, deaf.settled) = (false, false);
    deaf.closed_ports = vec![PortProblem {
        port: 8099,
        protocol: Protocol::Tcp,
        fault: PortFault::InUse,
        nodes: vec!["a".into()],
        everywhere: true,
    }];
    let daemon = answering(vec![answer(deaf)]);
    let ran = dunlin(&daemon, &["scale", "web=1"]).await;
    assert_eq!(ran.exit, Exit::Failed);
    let said = "web runs, but cannot be reached: port 8099 is taken by another program on a\n";
    assert!(ran.err.contains(said), "{}", ran.err);
}

#[tokio::test]
async fn an_update_is_waited_for_until_it_is_proven() {
    let mut trial = progress(1, 1);
    trial.proven = false;
    let mut failed = progress(0, 1);
    failed.stuck = Some("it broke".into());
    // These answers last longer than the settle time.
    let mut answers = vec![answer(trial); 15];
    answers.push(answer(failed));
    let ran = dunlin(&answering(answers), &["start", "web"]).await;
    assert_eq!(ran.exit, Exit::Failed, "{}", ran.err);
}

#[tokio::test]
async fn reports_notes_on_a_service_that_runs() {
    let mut unwell = progress(1, 1);
    unwell.notes = vec!["slot 0 on a is unhealthy:\x1b it fails".into()];
    let ran = dunlin(&answering(vec![answer(unwell)]), &["start", "web"]).await;
    assert_eq!(ran.exit, Exit::Ok);
    let said = "web: slot 0 on a is unhealthy:  it fails\n";
    assert!(ran.err.ends_with(said), "{}", ran.err);
    assert!(ran.out.starts_with("web is up to date ("), "{}", ran.out);
}

#[test]
fn after_a_rollback_the_earlier_revision_is_awaited_and_no_other() {
    let mut progress = progress(1, 1);
    progress.undone = Some("rolled back: by root".into());
    let awaiting = |revision: &str| {
        let target = Target::new("web".parse().unwrap());
        target.of_revision(revision.into())
    };
    assert_eq!(awaiting("r1").why_in_vain(&progress), None);
    let why = progress.undone.as_ref();
    assert_eq!(awaiting("r2").why_in_vain(&progress), why);
}
