use dunlin_state::model::Slot;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::hour::Minute;
use super::*;

fn slot(index: u32) -> SlotId {
    SlotId {
        service: "shop/web".parse().unwrap(),
        slot: Slot::Replica(index),
    }
}

fn used(cpu_millis: u64) -> Minute {
    Minute {
        cpu_millis,
        memory: 1 << 20,
        received: 2_048,
        sent: 1_024,
    }
}

/// An hour with `disk` MiB in use, and a replica with a load that rises each minute.
fn hour(number: u64, disk: u64) -> Hour {
    let start = number * HOUR_MS;
    let mut hour = Hour::at(start);
    hour.volumes = vec![(slot(0), disk)];
    for minute in 0..60 {
        let now = start + minute * 60_000;
        hour.add_host(now, used(500), (1_000 << 20, disk << 20));
        hour.add_replica(now, &slot(0), used(minute));
        hour.add_requests(now, &slot(0).service, 2);
    }
    hour
}

#[test]
fn a_day_is_there_by_the_minute_and_a_month_by_the_hour() {
    let dir = tempfile::tempdir().unwrap();
    let history = History::open(dir.path());
    for number in 1_000..1_100 {
        history.write(&hour(number, number - 900)).unwrap();
    }
    let now = 1_100 * HOUR_MS;
    let since = |since| PastQuery {
        since,
        ..PastQuery::default()
    };
    let minutes = history.look_back(&since(now - 10 * 60_000), now);
    let (_, Used { totals, trend, .. }) = &minutes.replicas[0];
    assert_eq!(*trend, (50..60).collect::<Vec<_>>());
    assert_eq!(minutes.requests[0].1, 20);
    assert_eq!(
        (totals.minutes, totals.cpu_peak, totals.cpu()),
        (10, 59, 54)
    );
    assert_eq!((totals.received, totals.memory()), (20, 1 << 20));
    let month = history.look_back(&since(0), now);
    assert_eq!(month.replicas[0].1.totals.minutes, 6_000);
    assert_eq!(month.host.totals.cpu(), 500);
    assert_eq!(month.replicas[0].1.volumes, Some((100 << 10, 199 << 10)));
    assert_eq!(month.host.trend.len(), 24);
    // 199 of 1000 MiB are in use, and one more each hour.
    let full_in = Some(801);
    assert_eq!(month.disk.full_in.map(|ms| ms / HOUR_MS), full_in);
    assert_eq!(history.disk_full_in(now).map(|ms| ms / HOUR_MS), full_in);
    let other = PastQuery {
        namespace: Some("blog".to_owned()),
        ..PastQuery::default()
    };
    assert!(history.look_back(&other, now).replicas.is_empty());
    History::forget(dir.path());
    assert_eq!(history.look_back(&since(0), now).replicas.len(), 0);
}

/// Simulates a busy host, because varying values compress worse than those of an idle one.
#[test]
fn a_month_of_a_hundred_replicas_fits() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut hour = Hour::at(1_000 * HOUR_MS);
    for minute in 0..60 {
        let now = 1_000 * HOUR_MS + minute * 60_000;
        hour.add_host(now, used(500), (1_000 << 20, 1 << 20));
        for index in 0..100_u64 {
            let used = Minute {
                cpu_millis: random.random_range(0..100),
                memory: (200 + index + random.random_range(0..2)) << 20,
                received: random.random_range(0..100_000),
                sent: random.random_range(0..100_000),
            };
            hour.add_replica(now, &slot(index as u32), used);
        }
    }
    let (minutes, all) = (line(&hour).len() as u64, line(&hour.summary()).len() as u64);
    assert!(minutes * 24 < MINUTES_BYTES, "{minutes}");
    assert!(all * 720 < HOURS_BYTES, "{all}");
}

#[test]
fn a_disk_that_does_not_fill_is_never_full() {
    let hours: Vec<_> = (0..10).map(|number| hour(number, 50).summary()).collect();
    assert_eq!(disk(&hours, 10 * HOUR_MS).full_in, None);
    assert_eq!(disk(&hours[..2], 2 * HOUR_MS).full_in, None);
    assert_eq!(disk(&[], 0), Disk::default());
}
