//! Keeps a spare copy of a service's image on a second node while only one node runs the service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_base::clock::background_period;
use dunlin_core::images::spares::wanted;
use dunlin_state::model::ImageRef;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::Images;

const LOOK: Duration = Duration::from_secs(5);

/// Images that a registry has, and failed fetches, wait for every twelfth look.
const LOOKS_PER_ROUND: u64 = 12;

/// Interval for checking that a copy still exists. It has no tag and no container, so `docker image prune` deletes it.
const RECHECK: Duration = Duration::from_secs(60);

/// The round in which a failure becomes an event.
const REPORTED: u32 = 2;

/// Fetches the spare images that this node should have, for as long as it is polled.
pub(crate) async fn follow(server: &Images) {
    let mut ticks = interval(background_period(LOOK));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the first tick, because placement may still change right after startup.
    ticks.tick().await;
    let (mut seen, mut since) = (BTreeSet::new(), Instant::now());
    let mut rounds: BTreeMap<String, u32> = BTreeMap::new();
    for look in 1..=u64::MAX {
        ticks.tick().await;
        let urgent = !look.is_multiple_of(LOOKS_PER_ROUND);
        if since.elapsed() > background_period(RECHECK) {
            (seen, since) = (BTreeSet::new(), Instant::now());
        }
        let Ok(wanted) = server
            .engine
            .ask(move |engine| wanted(engine, urgent))
            .await
        else {
            return;
        };
        let wanted = BTreeMap::from_iter(
            wanted
                .into_iter()
                .filter(|(image, _)| !seen.contains(image)),
        );
        rounds.retain(|image, _| urgent || wanted.contains_key(image));
        for (image, slot) in wanted {
            let round = rounds.entry(image.clone()).or_default();
            if urgent && *round >= REPORTED {
                continue;
            }
            *round += 1;
            // An attempt may count against a registry's rate limit.
            if !round.is_power_of_two() && !round.is_multiple_of(32) {
                continue;
            }
            seen.insert(image.clone());
            match server.runtimes.keep_image(&image, &slot).await {
                Ok(true) => tracing::info!(image, "keeping a copy of an image for another node"),
                Ok(false) => {}
                Err(reason) => {
                    if *round == REPORTED {
                        let (node, image) = (&server.name, ImageRef::shown(&image));
                        let text = format!("{node} cannot keep a spare copy of {image}: {reason}");
                        server.events.note(server.node, true, text);
                    }
                    seen.remove(&image);
                }
            }
        }
    }
}
