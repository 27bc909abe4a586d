//! Finds out in time whether a backup would need a longer pause, or more room, than it can get.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_base::clock::background_period;
use dunlin_core::data::pauses::saved_sets;
use dunlin_core::io::Measured;
use dunlin_storage::transfer::forecast;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::Data;
use crate::copies::{millis, note};

const LOOK_EVERY: Duration = Duration::from_secs(20);
/// Forecasts take one part in this many of the time, but come at least hourly.
const SHARE: u32 = 1_000;
/// The share while room is lacking, so that the risk ends soon after a user has freed some.
const SHARE_WITHOUT_ROOM: u32 = 20;
const LONGEST_WAIT: Duration = Duration::from_secs(3_600);

pub(super) async fn follow(server: &Data) {
    let mut due = BTreeMap::new();
    loop {
        sleep(LOOK_EVERY).await;
        let sets = server.engine.ask(saved_sets).await.unwrap_or_default();
        due.retain(|set, at| sets.contains(set) && Instant::now() < *at);
        for set in sets {
            if due.contains_key(&set) {
                continue;
            }
            let (volumes, asked, begun) = (server.volumes.clone(), set.clone(), Instant::now());
            let found = spawn_blocking(move || {
                forecast(
                    volumes.root(),
                    &Vec::from_iter(asked.iter().map(|volume| volumes.path(volume))),
                )
            });
            let found = found.await.ok();
            let share = match found.is_some_and(|found| !found.has_room) {
                true => SHARE_WITHOUT_ROOM,
                false => SHARE,
            };
            if let Some(found) = found {
                let (pause_ms, has_room) = (millis(found.pause), found.has_room);
                note(
                    &server.engine,
                    &set,
                    Measured::Forecast { pause_ms, has_room },
                );
            }
            let wait = (begun.elapsed() * share).min(background_period(LONGEST_WAIT));
            due.insert(set, Instant::now() + wait);
        }
    }
}
