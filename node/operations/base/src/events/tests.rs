use super::*;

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
    let log = EventLog::in_memory();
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
        ..EventLog::in_memory()
    };
    anew.push(event(4, "d"));
    assert_eq!(texts(&anew.read(next(&second)).await), ["d"]);
}

#[tokio::test]
async fn what_is_kept_and_what_is_answered_is_bounded() {
    let log = EventLog::in_memory();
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
