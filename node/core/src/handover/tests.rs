use super::*;

fn order() -> Order {
    Order {
        id: 1,
        volumes: BTreeSet::from(["shop/data".parse().unwrap()]),
        to: NodeId::from_bytes([2; 32]),
    }
}

fn copied(took_ms: u64) -> Event {
    let round = Round::Live;
    Event::Copied { round, took_ms }
}

fn copied_in(round: Round) -> Event {
    let took_ms = 200;
    Event::Copied { round, took_ms }
}

#[test]
fn the_data_is_given_away_only_after_all_that_writes_has_ended() {
    let mut handover = Handover::new(order());
    let again = Action::Copy(Round::Live);
    assert_eq!(handover.handle(copied(30_000), 0), again);
    assert_eq!(handover.handle(copied(5_000), 0), again);
    assert!(handover.lets_run());
    assert_eq!(handover.handle(copied(500), 0), Action::Stop);
    assert!(!handover.lets_run());
    let stopping = copied_in(Round::Stopping);
    let goes_on = Action::Copy(Round::Stopping);
    assert_eq!(handover.handle(stopping.clone(), 0), goes_on);
    let last = Action::Copy(Round::Last);
    assert_eq!(handover.handle(Event::Stopped, 0), last);
    // That round may have missed the last writes.
    assert_eq!(handover.handle(stopping, 0), Action::Wait);
    assert_eq!(handover.handle(copied_in(Round::Last), 0), Action::Give);
    assert_eq!(handover.handle(Event::Cancelled, 0), Action::Wait);
    assert_eq!(handover.handle(Event::Saved, 0), Action::Hand);
    assert_eq!(handover.handle(Event::Failed("?".into()), 0), Action::Wait);
    assert_eq!(handover.handle(Event::Unanswered, 10), Action::Wait);
    assert_eq!(handover.handle(Event::Due, 11), Action::Wait, "too early");
    let due = handover.due().unwrap();
    assert_eq!(handover.handle(Event::Due, due), Action::Hand);
    assert_eq!(handover.handle(Event::Taken, due), Action::Done);
}

#[test]
fn before_that_every_failure_lets_the_service_go_on() {
    for steps in 0..3 {
        for failure in [Event::Failed("lost".into()), Event::Cancelled] {
            let mut handover = Handover::new(order());
            let path = [copied(1), Event::Stopped];
            for event in path.into_iter().take(steps) {
                handover.handle(event, 0);
            }
            let action = handover.handle(failure, 0);
            assert!(matches!(action, Action::Return(_)), "at step {steps}");
        }
    }
    let mut late = Handover::new(order());
    late.handle(copied(1), 0);
    late.allow_grace(600_000);
    assert_eq!(late.handle(Event::Due, 600_000 + STOP_MS - 1), Action::Wait);
    assert!(matches!(
        late.handle(Event::Due, 600_000 + STOP_MS),
        Action::Return(_)
    ));
}

#[test]
fn what_changes_too_fast_stays() {
    let mut handover = Handover::new(order());
    assert_eq!(
        handover.handle(copied(60_000), 0),
        Action::Copy(Round::Live)
    );
    assert!(matches!(
        handover.handle(copied(60_000), 0),
        Action::Return(_)
    ));
}
