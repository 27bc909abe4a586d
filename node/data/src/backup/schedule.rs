//! Runs the due backups one after the other, and retries failed ones later.

use std::time::Duration;

use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::host::night::is_night;
use dunlin_core::data::backups::BackupRetries;
use dunlin_core::services::backups::DueBackup;
use dunlin_state::model::{KeepBackups, VolumeId};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use super::{record, save, state};
use crate::targets::name_of;
use crate::{Data, removed};

/// Interval between checks for due backups.
const LOOK: Duration = Duration::from_secs(20);

/// Runs until `stop` is cancelled.
pub(crate) async fn follow(server: Data, stop: CancellationToken) {
    // A node that has just started may not know yet that another copy of its data took over meanwhile.
    let mut ticks = interval_at(Instant::now() + LOOK, LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (clock, mut retries) = (Clock::start(), BackupRetries::default());
    let looking = async {
        loop {
            ticks.tick().await;
            let now = wall_millis();
            let due = server.engine.ask(move |engine| engine.due_backups(now));
            let due = due.await.unwrap_or_default();
            for due in retries.ready(due, clock.now().mono) {
                if !waits_for_night(&server, &due).await {
                    let is_ok = make(&server, &due).await;
                    retries.finish(due.volume, is_ok, clock.now().mono);
                }
            }
        }
    };
    tokio::select! {
        () = looking => {}
        () = state::follow(&server) => {}
        () = removed::follow(&server) => {}
        () = stop.cancelled() => {}
    }
}

async fn waits_for_night(server: &Data, due: &DueBackup) -> bool {
    let Ok(target) = server.backups.choose(due.policy.to.as_deref()).await else {
        return false;
    };
    server.backups.is_metered(&target).await && !is_night(wall_millis())
}

async fn make(server: &Data, due: &DueBackup) -> bool {
    let DueBackup { volume, policy, at } = due;
    let target = match server.backups.choose(policy.to.as_deref()).await {
        Ok(target) => target,
        Err(body) => {
            record::<()>(
                server,
                &format!("the schedule backs up volume {volume}"),
                &Err(body),
            );
            return false;
        }
    };
    let saved = save(server, volume, &target, Some(*at), &mut tokio::io::sink()).await;
    let text = format!("the schedule backs up volume {volume} to {target}");
    record(server, &text, &saved);
    if saved.is_err() {
        return false;
    }
    tidy(server, volume, &target, &policy.keep).await;
    true
}

/// Prunes old backups. After a failure, the next backup prunes them.
async fn tidy(server: &Data, volume: &VolumeId, target: &str, keep: &KeepBackups) {
    let keep = dunlin_backup::Keep {
        last: keep.last,
        hourly: keep.hourly,
        daily: keep.daily,
        weekly: keep.weekly,
        monthly: keep.monthly,
        yearly: keep.yearly,
    };
    let Ok(opened) = server.backups.target(target) else {
        return;
    };
    let name = name_of(volume);
    let tidied = server
        .backups
        .with(&opened, move |open| open.tidy(&name, &keep))
        .await;
    if tidied.is_err() {
        let text = format!("old backups of volume {volume} are removed from {target}");
        record(server, &text, &tidied);
    }
}
