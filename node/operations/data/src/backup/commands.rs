//! Runs the `before` and `after` commands of backups.
//!
//! The journal records each `after` that is owed, so that the next daemon runs it. The record names no command: the rights of
//! its author are checked against the replica that runs then.

use std::time::Duration;

use dunlin_api::ErrorBody;
use dunlin_base::Caller;
use dunlin_base::operations::{Entry, Left, Recorded, left};
use dunlin_core::engine::Engine;
use dunlin_core::io::WorkloadId;
use dunlin_core::services::backups::commands_in;
use dunlin_state::model::{SlotId, UnfinishedOperation, VolumeId};
use dunlin_storage::Snapshot;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWrite;

use super::{COMMAND, patiently, record};
use crate::volume::{failed, unanswered};
use crate::{Data, copies, migration};

/// Interval between looks for the replica that an earlier daemon owes a command.
const LOOK: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct Owed(VolumeId, SlotId);

impl Recorded for Owed {
    const KIND: &'static str = "after-backup";

    fn summary(&self) -> Option<UnfinishedOperation> {
        None
    }
}

#[derive(PartialEq)]
struct Commands {
    replica: WorkloadId,
    before: Vec<String>,
    after: Vec<String>,
}

fn declared(
    engine: &Engine,
    replica: WorkloadId,
    volume: &VolumeId,
) -> Result<Option<Commands>, ErrorBody> {
    let running = engine.running_spec(&replica.slot);
    let policy = commands_in(
        engine.desired(),
        &replica.slot.service,
        running.as_deref(),
        volume,
    );
    let policy = policy.map_err(|outdated| failed(&outdated))?;
    Ok(policy.map(|policy| Commands {
        replica,
        before: policy.before.clone(),
        after: policy.after.clone(),
    }))
}

/// Takes snapshots of volumes that are in use, between their services' commands. Equal commands run once.
pub(super) async fn take_between(
    server: &Data,
    set: &[VolumeId],
    others: Option<&dyn dunlin_storage::Barrier>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Snapshot>, ErrorBody> {
    let mut all: Vec<(&VolumeId, Commands)> = Vec::new();
    for volume in set {
        patiently(to, catch_up(server, volume)).await;
        let writers = patiently(
            to,
            copies::writers(&server.engine, std::slice::from_ref(volume)),
        )
        .await?;
        let asked = volume.clone();
        let found = server.engine.ask(move |engine| {
            writers
                .into_iter()
                .find_map(|writer| declared(engine, writer, &asked).transpose())
        });
        let found = found.await.map_err(unanswered)?.transpose()?;
        let new = found.filter(|found| all.iter().all(|(_, known)| known != found));
        all.extend(new.map(|commands| (volume, commands)));
    }
    let (mut begun, mut taken) = (Vec::new(), Ok(()));
    for (volume, commands) in &all {
        let (mut entry, owed) = (
            Entry::new(server),
            Owed((*volume).clone(), commands.replica.slot.clone()),
        );
        taken = entry
            .save(&Caller::member(), &owed)
            .await
            .map_err(|failure| failure.0);
        if taken.is_ok() {
            begun.push((entry, commands));
            taken = patiently(to, run(server, &commands.replica, &commands.before)).await;
        }
        if taken.is_err() {
            break;
        }
    }
    let mut taken = match taken {
        Ok(()) => copies::take(server, set, others, to).await,
        Err(body) => Err(body),
    };
    for (mut entry, commands) in begun.into_iter().rev() {
        let after = patiently(to, run(server, &commands.replica, &commands.after)).await;
        entry.close().await;
        taken = taken.and_then(|snapshots| after.map(|()| snapshots));
    }
    taken
}

async fn run(server: &Data, beside: &WorkloadId, command: &[String]) -> Result<(), ErrorBody> {
    let Some(program) = command.first() else {
        return Ok(());
    };
    let ran = server.runtimes.execute(beside, command, COMMAND).await;
    ran.map_err(|why| failed(&format!("'{program}' has failed in {}: {why}", beside.slot)))
}

/// Runs the `after` that an interrupted backup owes. Returns false while its replica does not run.
async fn catch_up(server: &Data, volume: &VolumeId) -> bool {
    let Some(Left {
        mut entry,
        work: Owed(asked, slot),
        ..
    }) = left(server, |owed: &Owed| owed.0 == *volume).pop()
    else {
        return true;
    };
    let found = server
        .engine
        .ask(move |engine| match engine.running(&slot) {
            Some(replica) => declared(engine, replica, &asked).ok(),
            None => (!engine.desired().services.contains_key(&slot.service)).then_some(None),
        });
    let Ok(Some(found)) = found.await else {
        return false;
    };
    if let Some(commands) = found.filter(|found| !found.after.is_empty()) {
        let done = run(server, &commands.replica, &commands.after).await;
        record(
            server,
            &format!("the daemon runs `after` for an interrupted backup of volume {volume}"),
            &done,
        );
    }
    entry.close().await;
    true
}

/// Runs the commands that an earlier daemon owes, each as soon as its replica runs.
pub(super) async fn resume(server: &Data) {
    migration::journal_owed_commands::<Owed>(server).await;
    let volumes = Vec::from_iter(
        left(server, |_: &Owed| true)
            .into_iter()
            .map(|owed| owed.work.0),
    );
    let each = volumes.into_iter().map(|volume| async move {
        loop {
            tokio::time::sleep(LOOK).await;
            let _turn = server
                .backups
                .turns
                .wait(std::slice::from_ref(&volume))
                .await;
            if catch_up(server, &volume).await {
                return;
            }
        }
    });
    join_all(each).await;
}
