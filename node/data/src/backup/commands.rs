//! Runs the `before` and `after` commands of backups.
//!
//! A file records each `after` that is owed, so that the next daemon runs it. The file names no command: the rights of
//! its author are checked against the replica that runs then.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::ErrorBody;
use dunlin_core::engine::Engine;
use dunlin_core::io::WorkloadId;
use dunlin_core::services::backups::commands_in;
use dunlin_runtime::Snapshot;
use dunlin_runtime::durable::write_durably;
use dunlin_state::model::{SlotId, VolumeId};
use futures::future::join_all;
use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::{COMMAND, patiently, record};
use crate::volume::{failed, unanswered};
use crate::{Data, copies};

/// The folder of the records, in the data directory.
const OWED: &str = "backup-commands";
/// Interval between looks for the replica that an earlier daemon owes a command.
const LOOK: Duration = Duration::from_secs(1);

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
    others: Option<&dyn dunlin_runtime::Barrier>,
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
        taken = owe(server, volume, &commands.replica.slot).await;
        if taken.is_ok() {
            begun.push((volume, commands));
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
    for (volume, commands) in begun.into_iter().rev() {
        let after = patiently(to, run(server, &commands.replica, &commands.after)).await;
        settle(server, volume).await;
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

fn file(server: &Data, volume: &VolumeId) -> PathBuf {
    let name = blake3::hash(volume.to_string().as_bytes()).to_hex();
    server.info.data_dir.join(OWED).join(&name[..32])
}

fn read(file: PathBuf) -> Option<(VolumeId, SlotId)> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

async fn owe(server: &Data, volume: &VolumeId, slot: &SlotId) -> Result<(), ErrorBody> {
    let text = serde_json::to_vec(&(volume, slot)).map_err(|error| failed(&error))?;
    let (folder, file) = (server.info.data_dir.join(OWED), file(server, volume));
    let written = spawn_blocking(move || {
        fs::create_dir_all(folder).map_err(|error| failed(&error))?;
        write_durably(&file, &text).map_err(|error| failed(&error))
    });
    written.await.map_err(|panic| failed(&panic))?
}

async fn settle(server: &Data, volume: &VolumeId) {
    let file = file(server, volume);
    // A record that stays only repeats the command.
    let _left = spawn_blocking(move || fs::remove_file(file)).await;
}

/// Runs the `after` that an interrupted backup owes. Returns false while its replica does not run.
async fn catch_up(server: &Data, volume: &VolumeId) -> bool {
    let file = file(server, volume);
    let Ok(Some((asked, slot))) = spawn_blocking(move || read(file)).await else {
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
    settle(server, volume).await;
    true
}

/// Runs the commands that an earlier daemon owes, each as soon as its replica runs.
pub(super) async fn resume(server: &Data) {
    let folder = server.info.data_dir.join(OWED);
    let owed = spawn_blocking(move || {
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        files
            .filter_map(|file| read(file.path()))
            .collect::<Vec<_>>()
    });
    let each = owed
        .await
        .unwrap_or_default()
        .into_iter()
        .map(|(volume, _)| async move {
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
