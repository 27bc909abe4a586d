//! Runs the due backups one after the other, retries failed ones later, and verifies backups when that is due.

use dunlin_base::streams::BackupReason;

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
use super::save::{due, lines_here, project_of, save_project};
use super::{Listing, commands, continuity, mark, names, record, state, verify};
use crate::operations::backups::keep_automatic;
use crate::{Data, removed};

/// Pause before each look for due work. A node that has just started may not know yet that another copy of its data
/// took over meanwhile.
const LOOK: Duration = Duration::from_secs(20);

/// Runs until `stop` is cancelled.
pub(crate) async fn follow(server: Data, stop: CancellationToken) {
    let all = async {
        tokio::join!(
            back_up(&server),
            Box::pin(continuity::follow(&server)),
            verify_due(&server),
            commands::resume(&server),
            state::follow(&server),
            super::forecast::follow(&server),
            removed::follow(&server)
        )
    };
    stop.run_until_cancelled(all).await;
}

async fn back_up(server: &Data) {
    let (clock, mut retries) = (Clock::start(), BackupRetries::default());
    let mut is_failing = false;
    loop {
        sleep(LOOK).await;
        let kept = Box::pin(keep_automatic(server))
            .await
            .map_err(|failure| failure.0);
        // The next look tries again, and only the first failure is reported.
        if !std::mem::replace(&mut is_failing, kept.is_err()) && is_failing {
            record(
                server,
                "this host gets a target for the default backups",
                &kept,
            );
        }
        let due = server
            .engine
            .ask(|engine| engine.due_backups(wall_millis()))
            .await
            .unwrap_or_default();
        let due = retries.ready(due, clock.now().mono);
        for DueBackup { volume, policy, .. } in due {
            let text = format!("the schedule backs up volume {volume}");
            let is_ok = match server.backups.named_or_first(policy.to.as_deref()).await {
                Ok(target) if waits_for_night(server, &target).await => continue,
                Ok(target) => match make(server, &volume, &target).await {
                    Ok(set) if set.is_empty() => true,
                    Ok(set) => {
                        record(
                            server,
                            &format!("the schedule backs up {} to {target}", names(&set)),
                            &Ok(()),
                        );
                        if let failure @ Err(_) = tidy(server, &volume, &target).await {
                            record(
                                server,
                                &format!(
                                    "old backups of {} are removed from {target}",
                                    names(&set)
                                ),
                                &failure,
                            );
                        }
                        true
                    }
                    failure => {
                        record(server, &format!("{text} to {target}"), &failure);
                        false
                    }
                },
                failure => {
                    record(server, &text, &failure);
                    false
                }
            };
            retries.finish(volume, is_ok, clock.now().mono);
        }
    }
}

async fn waits_for_night(server: &Data, target: &str) -> bool {
    let is_far = |engine: &dunlin_core::engine::Engine| {
        relay::gateway(engine).is_some_and(|to| {
            engine.distance(to.node) == Some(dunlin_gossip::membership::Distance::Metered)
        })
    };
    let is_metered = match relay::is_needed(server, target) {
        true => server.engine.ask(is_far).await.unwrap_or(false),
        false => server.backups.is_metered(target).await,
    };
    is_metered && !is_night(wall_millis())
}

/// Returns the volumes that were saved; none if the backup of another volume has included this one.
async fn make(server: &Data, volume: &VolumeId, target: &str) -> Result<Vec<VolumeId>, ErrorBody> {
    let times = due(server, &project_of(server, volume).await?.volumes(), target).await?;
    if !times.contains_key(volume) {
        return Ok(Vec::new());
    }
    let set = &Vec::from_iter(times.keys().cloned());
    let listing = Listing::read(server, Some(target)).await?;
    continuity::compare(server, &listing).await?;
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
        let saved = save_project(
            server,
            volume,
            (target, &BackupReason::Schedule),
            false,
            &mut tokio::io::sink(),
        )
        .await?;
        return Ok(saved.into_iter().map(|backup| backup.volume).collect());
    }
    for backup in &made {
        mark(server, backup).await?;
    }
    Ok(set.clone())
}

/// Removes old backups. After a failure, the next backup removes them.
async fn tidy(server: &Data, volume: &VolumeId, target: &str) -> Result<(), ErrorBody> {
    let mut lines = server
        .engine
        .ask(super::catalog::active_lines)
        .await
        .map_err(crate::volume::unanswered)?;
    let set = Vec::from_iter(
        project_of(server, volume)
            .await?
            .volumes()
            .iter()
            .filter_map(|volume| lines.remove_entry(volume)),
    );
    match relay::is_needed(server, target) {
        true => relay::ask(server, target, Request::Tidy(set)).await,
        false => prune(server, (&server.name, set), target, wall_millis()).await,
    }
}

/// Applies `keep` to the backups that were made up to a time.
pub(super) async fn prune(
    server: &Data,
    (node, set): (&str, Vec<(VolumeId, Lineage)>),
    target: &str,
    until: u64,
) -> Result<(), ErrorBody> {
    let listing = Listing::read(server, Some(target)).await?.of_node(node);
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
