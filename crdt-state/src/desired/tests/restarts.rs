//! A restart is no version.

use super::*;

fn steer(change: RolloutChange) -> Command {
    Command::Rollout {
        service: key("web"),
        revision: None,
        change,
    }
}

fn undo() -> Command {
    steer(RolloutChange::Undo { reason: None })
}

fn web(document: &Document) -> Service {
    service(document, "web").unwrap()
}

/// Writes a change, and lets its rollout succeed.
fn roll_out(document: &mut Document, command: Command) {
    write(document, command, 1);
    write(document, steer(RolloutChange::Finish), 1);
}

fn restart(document: &Document) -> Command {
    let mut spec = ServiceSpec::clone(&web(document).spec);
    spec.restarts += 1;
    deploy("web", spec)
}

fn restarted(images: &[&str], restarts: usize) -> Document {
    let mut document = Document::new(actor(1));
    for image in images {
        roll_out(&mut document, deploy("web", spec(image)));
    }
    for _ in 0..restarts {
        let command = restart(&document);
        roll_out(&mut document, command);
    }
    assert_reads_the_same_from_disk(&document);
    document
}

fn has_no_earlier_version(document: &mut Document) -> bool {
    let refusal = document.propose(&[undo()], "ada", at(1));
    matches!(refusal, Err(Rejection::NothingBefore(_)))
}

#[test]
fn a_rollback_goes_past_restarts_as_far_as_the_history_reaches() {
    for restarts in 0..MAX_REVISIONS - 1 {
        let mut document = restarted(&["old", "good", "bad"], restarts);
        write(&mut document, undo(), 2);
        assert_eq!(web(&document).spec.image, "good", "{restarts}");
        assert!(web(&document).rollout.is_rollback);
    }
    let mut document = restarted(&["good", "bad"], MAX_REVISIONS);
    assert!(has_no_earlier_version(&mut document));
}

#[test]
fn a_rollback_after_a_restart_skips_the_version_that_was_never_proven() {
    let mut document = restarted(&["good"], 0);
    write(&mut document, deploy("web", spec("broken")), 2);
    roll_out(&mut document, deploy("web", spec("bad")));
    let command = restart(&document);
    roll_out(&mut document, command);
    write(&mut document, undo(), 3);
    assert_eq!(web(&document).spec.image, "good");
}

#[test]
fn restarts_alone_leave_nothing_to_roll_back() {
    assert!(has_no_earlier_version(&mut restarted(&["only"], 2)));

    let mut document = restarted(&["good", "bad"], 0);
    roll_out(&mut document, undo());
    let command = restart(&document);
    roll_out(&mut document, command);
    assert!(has_no_earlier_version(&mut document));
}

#[test]
fn a_failed_restart_ends_on_its_own_version_and_keeps_the_way_back() {
    let mut document = restarted(&["good", "bad"], 0);
    let (before, command) = (web(&document).revision, restart(&document));
    write(&mut document, command, 2);
    let reason = Some("1 of 1 slots failed".to_owned());
    write(&mut document, steer(RolloutChange::Rollback { reason }), 3);
    assert_eq!(web(&document).revision, before);
    write(&mut document, undo(), 4);
    assert_eq!(web(&document).spec.image, "good");
}

#[test]
fn a_removed_namesake_is_no_earlier_version() {
    let mut document = restarted(&["good", "bad"], 0);
    write(&mut document, remove("web"), 2);
    roll_out(&mut document, deploy("web", spec("bad")));
    let command = restart(&document);
    roll_out(&mut document, command);
    assert!(has_no_earlier_version(&mut document));
}

#[test]
fn a_canary_cannot_take_the_replicas_of_an_open_update_back() {
    let mut document = restarted(&["v1"], 0);
    write(&mut document, scale("web", 3), 2);
    write(&mut document, deploy("web", spec("v2")), 3);
    let canary = [deploy("web", spec("v3")), steer(RolloutChange::Canary(1))];
    let refusal = document.propose(&canary, "ada", at(4)).unwrap_err();
    assert!(refusal.to_string().contains("is not complete"), "{refusal}");

    write(&mut document, steer(RolloutChange::Finish), 5);
    document.propose(&canary, "ada", at(6)).unwrap();
    let held = web(&document);
    assert_eq!(held.target(crate::model::Slot::Replica(2)).1.image, "v2");
}
