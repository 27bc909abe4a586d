//! Runs the due backups one after the other, retries failed ones later, and verifies backups when that is due.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{Backup, ErrorBody};
use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::host::night::is_night;
use dunlin_core::data::backups::{BackupRetries, Retention, due_verifications, expired};
use dunlin_core::services::backups::DueBackup;
use dunlin_state::model::Lineage;
use dunlin_state::model::{VolumeId, Wanted};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::relay::{self, Request};
use super::save::{Reason, lines_here, save, set_of};
use super::{Listing, commands, mark, names, record, state, verify};
use crate::{Data, removed};

/// Pause before each look for due work. A node that has just started may not know yet that another copy of its data
/// took over meanwhile.
const LOOK: Duration = Duration::from_secs(20);

/// Runs until `stop` is cancelled.
pub(crate) async fn follow(server: Data, stop: CancellationToken) {
    let all = async {
        tokio::join!(
            back_up(&server),
            verify_due(&server),
            commands::resume(&server),
            state::follow(&server),
            removed::follow(&server)
        )
    };
    stop.run_until_cancelled(all).await;
}

async fn back_up(server: &Data) {
    let (clock, mut retries) = (Clock::start(), BackupRetries::default());
    loop {
        sleep(LOOK).await;
        let due = server
            .engine
            .ask(|engine| engine.due_backups(wall_millis()))
            .await
            .unwrap_or_default();
        let mut due = retries.ready(due, clock.now().mono);
        while let Some(DueBackup { volume, policy, .. }) = due.first().cloned() {
            let Ok(set) = set_of(server, &volume).await else {
                break;
            };
            let together = due.extract_if(.., |due| {
                set.contains(&due.volume) && due.policy.to == policy.to
            });
            let times: BTreeMap<_, _> = together.map(|due| (due.volume, due.at)).collect();
            let text = format!("the schedule backs up {}", names(&set));
            let is_ok = match server.backups.choose(policy.to.as_deref()).await {
                Ok(target) if waits_for_night(server, &target).await => continue,
                Ok(target) => {
                    let made = make(server, &set, &target, &times).await;
                    record(server, &format!("{text} to {target}"), &made);
                    if made.is_ok()
                        && let failure @ Err(_) = tidy(server, &set, &target).await
                    {
                        record(
                            server,
                            &format!("old backups of {} are removed from {target}", names(&set)),
                            &failure,
                        );
                    }
                    made.is_ok()
                }
                failure => {
                    record(server, &text, &failure);
                    false
                }
            };
            for volume in times.into_keys() {
                retries.finish(volume, is_ok, clock.now().mono);
            }
        }
    }
}

async fn waits_for_night(server: &Data, target: &str) -> bool {
    let is_far = |engine: &dunlin_core::engine::Engine| {
        relay::gateway(engine).is_some_and(|to| {
            engine.distance(to.node) == Some(dunlin_gossip::membership::Distance::Metered)
        })
    };
    let is_metered = match relay::is_needed(server) {
        true => server.engine.ask(is_far).await.unwrap_or(false),
        false => server.backups.is_metered(target).await,
    };
    is_metered && !is_night(wall_millis())
}

async fn make(
    server: &Data,
    set: &[VolumeId],
    target: &str,
    times: &BTreeMap<VolumeId, u64>,
) -> Result<(), ErrorBody> {
    let listing = Listing::read(server, Some(target)).await?;
    let (lines, cluster) = (
        lines_here(server, set).await?,
        server.info.cluster.to_string(),
    );
    let made = set.iter().zip(&lines).filter_map(|(volume, line)| {
        let wanted = Wanted {
            active: Some(line),
            cluster: Some(&cluster),
            ..Wanted::default()
        };
        listing
            .catalog
            .already_made(volume, *times.get(volume)?, &wanted)
    });
    let made = listing.backups_of(&made.collect::<Vec<_>>());
    if made.len() < times.len() {
        let reason = Reason::Schedule(times.clone());
        return save(server, set, target, &reason, &mut tokio::io::sink())
            .await
            .map(drop);
    }
    for backup in &made {
        mark(server, backup).await?;
    }
    Ok(())
}

/// Removes old backups. After a failure, the next backup removes them.
async fn tidy(server: &Data, set: &[VolumeId], target: &str) -> Result<(), ErrorBody> {
    let set = Vec::from_iter(set.iter().cloned().zip(lines_here(server, set).await?));
    match relay::is_needed(server) {
        true => relay::ask(server, target, Request::Tidy(set)).await,
        false => prune(server, set, target, wall_millis()).await,
    }
}

/// Applies `keep` to the backups that were made up to a time.
pub(super) async fn prune(
    server: &Data,
    set: Vec<(VolumeId, Lineage)>,
    target: &str,
    until: u64,
) -> Result<(), ErrorBody> {
    let listing = Listing::read(server, Some(target)).await?;
    let mut volumes = Retention::new();
    for (volume, line) in set {
        let policy = server.backups.policy(&volume).await?;
        let policy = policy.filter(|policy| policy.to.as_ref().is_none_or(|to| to == target));
        volumes.insert(volume, (line, policy.map(|policy| policy.keep)));
    }
    let old = expired(
        &listing.catalog,
        &volumes,
        &server.info.cluster.to_string(),
        until,
    );
    let ids = listing
        .backups_of(&old)
        .into_iter()
        .map(|Backup { full_id, .. }| full_id);
    server.backups.remove(target, ids.collect()).await
}

async fn verify_due(server: &Data) {
    sleep(LOOK).await;
    server.runtimes.end_abandoned_trial().await;
    let due = || {
        server
            .engine
            .ask(|engine| due_verifications(engine, wall_millis()))
    };
    loop {
        for volume in due().await.unwrap_or_default() {
            let target = server
                .backups
                .target_of(std::slice::from_ref(&volume))
                .await
                .ok();
            // Another volume of its set may have been verified with it.
            let is_due = due().await.is_ok_and(|due| due.contains(&volume));
            if is_due && !waits_for_night(server, target.as_deref().unwrap_or_default()).await {
                verify::scheduled(server, &volume, target.as_deref()).await;
            }
        }
        sleep(LOOK).await;
    }
}
