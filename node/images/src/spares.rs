//! Keeps a spare copy of a service's image on a second node while only one node runs the service.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_core::images::spares::wanted;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::Images;

const LOOK: Duration = Duration::from_secs(60);

/// Interval for checking that a copy still exists.
const RECHECK: Duration = Duration::from_secs(3_600);

/// Fetches the spare images that this node should have, for as long as it is polled.
pub(crate) async fn follow(server: &Images) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the first tick, because placement may still change right after startup.
    ticks.tick().await;
    let (mut seen, mut since) = (BTreeSet::new(), Instant::now());
    loop {
        ticks.tick().await;
        if since.elapsed() > RECHECK {
            (seen, since) = (BTreeSet::new(), Instant::now());
        }
        let Ok(wanted) = server.engine.ask(wanted).await else {
            return;
        };
        for (image, slot) in wanted {
            if !seen.insert(image.clone()) {
                continue;
            }
            match server.runtimes.keep_image(&image, &slot).await {
                Ok(true) => tracing::info!(image, "keeping a copy of an image for another node"),
                Ok(false) => {}
                Err(reason) => {
                    tracing::debug!(image, reason, "no copy of an image could be got");
                    seen.remove(&image);
                }
            }
        }
    }
}
