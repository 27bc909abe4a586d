//! User commands for hooks and jobs.

use super::*;
use crate::model::{Hook, Hooks, Job, RunId};

fn hooked(before: &str, after: &str) -> ServiceSpec {
    let hook = |command: &str| {
        Some(Hook {
            command: vec![command.to_owned()],
            ..Hook::default()
        })
    };
    ServiceSpec {
        hooks: Some(Box::new(Hooks {
            pre_deploy: hook(before),
            post_deploy: hook(after),
        })),
        ..spec("web")
    }
}

fn tries(document: &Document) -> (u32, u32) {
    let web = service(document, "web").unwrap();
    let (pre, post) = (web.pre_hook().unwrap(), web.post_hook().unwrap());
    let Tries { pre: a, post: b } = web.rollout.hooks;
    let revision = web.revision;
    assert_eq!(pre, RunId::Pre(revision.clone(), a));
    assert_eq!(post, RunId::Post(revision, b));
    (a, b)
}

/// Records the outcome of each hook's run.
fn end(document: &mut Document, outcomes: (Outcome, Outcome)) {
    let web = service(document, "web").unwrap();
    let state = |outcome| RunState {
        result: Some(RunResult {
            outcome,
            at: 5,
            reason: None,
        }),
        ..RunState::default()
    };
    let (pre, post) = (web.pre_hook().unwrap(), web.post_hook().unwrap());
    let record = RunRecord {
        runs: [(pre, state(outcomes.0)), (post, state(outcomes.1))].into(),
        ..RunRecord::default()
    };
    let service = key("web");
    write(document, Command::RecordRuns { service, record }, 5);
}

fn steer(change: RolloutChange) -> Command {
    Command::Rollout {
        service: key("web"),
        revision: None,
        change,
    }
}

#[test]
fn a_hook_that_failed_is_tried_again_with_the_next_word_and_one_that_succeeded_is_not() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", hooked("a", "b")), 1);
    assert_eq!(tries(&document), (0, 0));
    // A user resumes the rollout while its hooks are still running.
    write(&mut document, steer(RolloutChange::Resume), 2);
    assert_eq!(tries(&document), (0, 0));
    end(&mut document, (Outcome::Succeeded, Outcome::Cancelled));
    write(&mut document, steer(RolloutChange::Resume), 6);
    assert_eq!(tries(&document), (0, 1));
    end(&mut document, (Outcome::Succeeded, Outcome::Succeeded));
    write(&mut document, steer(RolloutChange::Promote), 7);
    assert_eq!(tries(&document), (0, 1));
    assert_reads_the_same_from_disk(&document);
}

#[test]
fn a_hook_that_was_corrected_is_tried_though_the_revision_is_the_same() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", hooked("typo", "b")), 1);
    let before = service(&document, "web").unwrap().revision;
    end(&mut document, (Outcome::Failed, Outcome::Succeeded));
    write(&mut document, deploy("web", hooked("a", "b")), 6);
    assert_eq!(tries(&document), (1, 0));
    end(&mut document, (Outcome::Succeeded, Outcome::Succeeded));
    write(&mut document, deploy("web", hooked("a", "c")), 7);
    assert_eq!(tries(&document), (1, 1));
    assert_eq!(service(&document, "web").unwrap().revision, before);
    // A new revision resets the retry numbers.
    let mut next = hooked("a", "c");
    next.image = "web:2".to_owned();
    write(&mut document, deploy("web", next), 8);
    assert_eq!(tries(&document), (0, 0));
}

#[test]
fn the_longest_name_with_hooks_leaves_room_for_all_their_runs() {
    let mut document = Document::new(actor(1));
    let name = "x".repeat(crate::model::MAX_HOOKED_NAME);
    write(&mut document, deploy(&name, hooked("a", "b")), 1);
    let last = RunId::Post("0123456789abcdef".to_owned(), crate::model::MAX_TRIES - 1);
    let run = last.service(&key(&name)).unwrap();
    assert_eq!(RunId::of_service(&run), Some((key(&name), last)));
    let longer = deploy(&format!("{name}x"), hooked("a", "b"));
    let rejection = document.propose(&[longer], "ada", at(2)).unwrap_err();
    assert!(matches!(rejection, Rejection::BadJobName { .. }));
}

#[test]
fn a_job_that_is_stopped_is_not_asked_to_run() {
    let mut document = Document::new(actor(1));
    let job = ServiceSpec {
        job: Some(Box::new(Job::default())),
        ..spec("batch")
    };
    write(&mut document, deploy("batch", job), 1);
    write(&mut document, stop("batch"), 2);
    let ask = Command::AskRun {
        ask: Box::default(),
        service: key("batch"),
        run: RunId::Asked(1),
    };
    let rejection = document.propose(&[ask], "ada", at(3)).unwrap_err();
    let text = rejection.to_string();
    assert!(text.contains("'dunlin start default/batch'"), "{text}");
}

/// Deploying the same file again also retries a failed hook: the cause may have been the database.
#[test]
fn the_same_deploy_tries_a_hook_again_that_has_failed_and_so_does_a_start() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", hooked("a", "b")), 1);
    end(&mut document, (Outcome::Failed, Outcome::Succeeded));
    write(&mut document, deploy("web", hooked("a", "b")), 6);
    assert_eq!(tries(&document), (1, 0));
    let again = [deploy("web", hooked("a", "b"))];
    assert_eq!(document.propose(&again, "ada", at(7)).unwrap(), None);
    end(&mut document, (Outcome::Cancelled, Outcome::Succeeded));
    write(&mut document, stop("web"), 8);
    let start = Command::SetRunning {
        service: key("web"),
        running: true,
    };
    write(&mut document, start, 9);
    assert_eq!(tries(&document), (2, 0));
}

/// Hook results are discarded once a revision without hooks has replaced their revision. Otherwise a migration that was
/// undone in between would be skipped.
#[test]
fn a_revision_that_comes_back_has_its_hooks_again() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", hooked("a", "b")), 1);
    end(&mut document, (Outcome::Succeeded, Outcome::Failed));
    write(&mut document, deploy("web", spec("plain")), 6);
    write(&mut document, deploy("web", hooked("a", "b")), 7);
    let web = service(&document, "web").unwrap();
    assert!(web.jobs.runs.is_empty(), "{:?}", web.jobs.runs);
}

/// A revision must never be its own rollback target: its failure would trigger rollbacks forever.
#[test]
fn a_deploy_of_what_a_rollback_brought_back_cannot_be_rolled_back() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", hooked("a", "b")), 1);
    write(&mut document, deploy("web", spec("bad")), 2);
    let back = || steer(RolloutChange::Rollback { reason: None });
    write(&mut document, back(), 3);
    write(
        &mut document,
        steer(RolloutChange::Pause { reason: None }),
        4,
    );
    write(&mut document, deploy("web", hooked("c", "b")), 5);
    let rollout = service(&document, "web").unwrap().rollout;
    assert_eq!(rollout.previous, None);
    assert!(!rollout.paused && !rollout.is_rollback && rollout.round > 0);
    let refused = document.propose(&[back()], "ada", at(6)).unwrap_err();
    assert!(matches!(refused, Rejection::NothingBefore(_)));
}

#[test]
fn runs_that_were_asked_for_do_not_outlive_the_job() {
    let mut document = Document::new(actor(1));
    let job = || ServiceSpec {
        job: Some(Box::new(Job::default())),
        ..spec("backup")
    };
    write(&mut document, deploy("backup", job()), 1);
    let ask = Command::AskRun {
        ask: Box::default(),
        service: key("backup"),
        run: RunId::Asked(1),
    };
    write(&mut document, ask, 2);
    write(&mut document, deploy("backup", spec("plain")), 3);
    write(&mut document, deploy("backup", job()), 4);
    let backup = service(&document, "backup").unwrap();
    assert!(backup.jobs.asks.is_empty(), "{:?}", backup.jobs.asks);
}

#[test]
fn a_hook_that_is_added_later_keeps_down_nothing_that_is_out() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", spec("web")), 1);
    let proven = Command::Proven {
        service: key("web"),
    };
    let deploys = [proven, deploy("web", hooked("a", "b"))];
    assert!(document.propose(&deploys, "ada", at(2)).unwrap().is_some());
    let web = service(&document, "web").unwrap();
    assert!(web.rollout.done && web.pre_hook().is_some());
    assert_reads_the_same_from_disk(&document);
}
