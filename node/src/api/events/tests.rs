use dunlin_state::model::ServiceKey;
use dunlin_trust::SecretKey;

use super::merged::{is_for, keep_newest};
use super::*;
use crate::api::Caller;

fn event(at: u64, text: &str) -> EventRecord {
    EventRecord {
        at,
        text: text.to_owned(),
        ..EventRecord::default()
    }
}

fn texts(past: &Past) -> Vec<&str> {
    past.records.iter().map(|r| r.text.as_str()).collect()
}

#[tokio::test]
async fn a_follower_gets_each_event_once_also_from_a_new_epoch() {
    let log = EventLog::new();
    log.push(event(1, "a"));
    let first = log.read(PastQuery::default()).await;
    assert_eq!(texts(&first), ["a"]);
    let next = |past: &Past| PastQuery {
        after: Some(past.read),
        since: 0,
    };
    assert_eq!(texts(&log.read(next(&first)).await), [""; 0]);
    log.push(event(2, "b"));
    log.push(event(3, "c"));
    let second = log.read(next(&first)).await;
    assert_eq!(texts(&second), ["b", "c"]);
    let anew = EventLog {
        epoch: log.epoch + 1,
        ..EventLog::new()
    };
    anew.push(event(4, "d"));
    assert_eq!(texts(&anew.read(next(&second)).await), ["d"]);
}

#[tokio::test]
async fn what_is_kept_and_what_is_answered_is_bounded() {
    let log = EventLog::new();
    for at in 0..=KEPT as u64 {
        log.push(event(at, &"x".repeat(10_000)));
    }
    assert_eq!(log.recent.lock().unwrap().records.len(), KEPT);
    let past = log.read(PastQuery::default()).await;
    assert!(line(&Ok::<_, String>(&past)).len() < PIECE + 1_000);
    assert_eq!(past.records.last().map(|r| r.at), Some(KEPT as u64));
    let since = PastQuery {
        after: None,
        since: KEPT as u64 - 1,
    };
    assert_eq!(log.read(since).await.records.len(), 2);
}

#[tokio::test]
async fn a_restart_forgets_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let before = EventLog::open(dir.path());
    before.push(event(1, "a"));
    before.push(event(2, "b\nc"));
    before.flush().await;
    before.push(event(3, "d"));
    let past = before.read(PastQuery::default()).await;
    assert_eq!(texts(&past), ["a", "b\nc", "d"]);
    before.flush().await;
    let after = EventLog::open(dir.path());
    after.push(event(4, "e"));
    let night = PastQuery {
        after: None,
        since: 2,
    };
    let past = after.read(night).await;
    assert_eq!(texts(&past), ["b\nc", "d", "e"]);
    assert!(
        after
            .read(PastQuery {
                after: Some(past.read),
                since: 0
            })
            .await
            .records
            .is_empty()
    );
    EventLog::forget(dir.path());
    assert_eq!(
        EventLog::open(dir.path())
            .read(PastQuery::default())
            .await
            .records
            .len(),
        0
    );
}

#[test]
fn of_many_nodes_the_newest_events_are_shown_in_the_order_of_their_time() {
    let mut merged: Vec<EventRecord> = (0..5_000).rev().map(|at| event(at, "")).collect();
    keep_newest(&mut merged);
    assert!(merged.is_sorted_by_key(|record| record.at));
    assert_eq!(merged.last().map(|record| record.at), Some(4_999));
    assert!(merged.len() < 5_000);
}

#[test]
fn events_of_other_namespaces_are_hidden() {
    let key = SecretKey::from_seed([1; 32]).public();
    let caller = |role: &str| Caller::certified(key, role.parse().unwrap());
    let of = |namespace: Option<&str>| EventRecord {
        service: namespace.map(|namespace| ServiceKey::new(namespace, "web").unwrap()),
        ..EventRecord::default()
    };
    let theirs = caller("operator:ab");
    assert!(is_for(&theirs, &of(Some("ab"))));
    assert!(!is_for(&theirs, &of(Some("a"))));
    assert!(!is_for(&theirs, &of(None)));
    assert!(is_for(&caller("viewer"), &of(Some("a"))));
    assert!(is_for(&caller("viewer"), &of(None)));
}
