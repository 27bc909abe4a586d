//! Tells the user of a deploy which anonymous volumes are data, and when the volumes have their first standby copies.

use std::time::Duration;

use dunlin_api::{DeployRequest, DeployService, Volume, VolumeQuery};
use tokio::time::{Instant, sleep};

use crate::context::Context;
use crate::failure::Failure;

/// A pipeline should not wait for the copy of a large volume.
const PATIENCE: Duration = Duration::from_secs(30);
/// A default copy must not slow the deploy down, so the deploy waits only as long as a small volume takes.
const DEFAULT_PATIENCE: Duration = Duration::from_secs(3);
/// Milliseconds in which a node notices what a replica writes to a new anonymous volume at its start.
const FIRST_WRITES_MS: u64 = 2_000;
const LOOK_AGAIN: Duration = Duration::from_millis(100);

pub(in crate::commands) async fn report(
    request: &DeployRequest,
    timeout: Duration,
    context: &mut Context,
) -> Result<(), Failure> {
    let asks = |one: &DeployService| !one.spec.policy.standby.is_empty();
    let patience = if request.services.iter().any(asks) {
        PATIENCE
    } else {
        DEFAULT_PATIENCE
    };
    let until = Instant::now() + timeout.min(patience);
    let volumes = loop {
        // The deploy has succeeded, even if the caller may not list volumes.
        let listed = context.client.volumes(&VolumeQuery::default()).await;
        let mut volumes = listed.unwrap_or_default();
        volumes.retain(|volume| {
            let mut services = request.services.iter();
            services.any(|one| volume.used_by.contains(&one.service))
        });
        let now = context.out.now();
        let is_awaited = |volume: &Volume| is_copying(volume) || is_new(volume, now);
        if until <= Instant::now() || !volumes.iter().any(is_awaited) {
            break volumes;
        }
        sleep(LOOK_AGAIN).await;
    };
    volumes
        .iter()
        .try_for_each(|volume| describe(volume, context))
}

fn is_copying(volume: &Volume) -> bool {
    let protection = volume.protection.as_ref();
    protection.is_some_and(|known| known.is_copying)
}

fn is_new(volume: &Volume, now: u64) -> bool {
    let mut copies = volume.copies.iter();
    volume.is_watched && copies.any(|copy| now < copy.since + FIRST_WRITES_MS)
}

fn describe(volume: &Volume, context: &mut Context) -> Result<(), Failure> {
    let id = volume.shown();
    if volume.is_written || volume.is_watched {
        context.out.note(format!(
            "{id}: what its service writes to this anonymous volume is data, unless the file calls it 'disposable'"
        ))?;
    }
    if is_copying(volume) {
        context.out.note(format!(
            "{id}: the first standby copy is not complete yet; `dunlin volume ls` lists it when it is"
        ))?;
        return Ok(());
    }
    for standby in volume.standbys.iter().filter(|standby| standby.reachable) {
        context.out.note(format!(
            "{id}: the standby copy on {} is complete, and {} old",
            standby.node_name,
            context.out.age(standby.at)
        ))?;
    }
    for lapse in volume.protection.iter().flat_map(|known| &known.lapses) {
        context.out.note(format!("{id}: {lapse}"))?;
    }
    Ok(())
}
