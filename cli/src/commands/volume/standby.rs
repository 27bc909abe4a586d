//! Tells the user of a deploy when its volumes have their first standby copies.

use std::time::Duration;

use dunlin_api::{DeployRequest, Volume, VolumeQuery};
use tokio::time::{Instant, sleep};

use crate::context::Context;
use crate::failure::Failure;

/// A pipeline should not wait for the copy of a large volume.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

pub(in crate::commands) async fn report(
    request: &DeployRequest,
    timeout: Duration,
    context: &mut Context,
) -> Result<(), Failure> {
    let copied: Vec<_> = request
        .services
        .iter()
        .filter(|one| !one.spec.policy.standby.is_empty())
        .collect();
    if copied.is_empty() {
        return Ok(());
    }
    let is_copying = |volume: &Volume| {
        volume
            .protection
            .as_ref()
            .is_some_and(|known| known.is_copying)
    };
    let until = Instant::now() + timeout.min(PATIENCE);
    let volumes = loop {
        let mut volumes = context.client.volumes(&VolumeQuery::default()).await?;
        volumes.retain(|volume| {
            copied
                .iter()
                .any(|one| volume.used_by.contains(&one.service))
        });
        if until <= Instant::now() || !volumes.iter().any(is_copying) {
            break volumes;
        }
        sleep(LOOK_AGAIN).await;
    };
    for volume in &volumes {
        let id = volume.shown();
        if is_copying(volume) {
            context.out.note(format!("{id}: the first standby copy is not complete yet; `dunlin volume ls` lists it when it is"))?;
            continue;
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
    }
    Ok(())
}
