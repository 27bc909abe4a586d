//! Sends this node's volumes of a project to the leader, as they were in the pause that all nodes share.

use std::path::PathBuf;
use std::sync::Arc;

use dunlin_api::{ErrorBody, ExecFrame};
use dunlin_base::streams::{ArchivePart, frames};
use dunlin_core::data::project::running_users;
use dunlin_state::model::{Lineage, VolumeId, VolumeKind};
use dunlin_storage::archive::pack_part;
use dunlin_storage::{Snapshot, wait_out_pause};

use super::inbox::Inbox;
use crate::backup::lines_here;
use crate::paths::checks;
use crate::pause::{Peer, SharedPause};
use crate::volume::{failed, send_packed, unanswered};
use crate::{Data, copies};

struct Moment {
    lines: Vec<Lineage>,
    /// Empty if nothing can write, so that the volumes are read in place.
    snapshots: Vec<Snapshot>,
}

pub(super) async fn serve(
    server: &Data,
    leader: Peer,
    parts: &[ArchivePart],
    is_shared: bool,
    inbox: Option<Arc<Inbox>>,
) {
    let volumes: Vec<_> = parts.iter().map(|part| part.volume.clone()).collect();
    let pause = SharedPause::led_by(server, &volumes, leader);
    let inbox = inbox.filter(|inbox| parts.iter().any(|part| inbox.wants(&part.directory)));
    // Only its snapshot gives a single file a folder of its own.
    let needs_snapshots =
        inbox.is_some() || volumes.iter().any(|one| one.kind() == VolumeKind::File);
    let moment = match take(server, &pause, is_shared, needs_snapshots).await {
        Ok(moment) => moment,
        Err(body) => return pause.end(Err(body)).await,
    };
    if let Some(mut leader) = pause.into_peers().pop() {
        let sent = send(server, &mut leader, parts, moment, inbox.as_deref()).await;
        leader.end(server, &sent).await;
    }
}

async fn take(
    server: &Data,
    pause: &SharedPause<'_>,
    is_shared: bool,
    needs_snapshots: bool,
) -> Result<Moment, ErrorBody> {
    let volumes = pause.volumes;
    let lines = lines_here(server, volumes).await?;
    checks::current(server, volumes).await?;
    pause.accept().await?;
    let others = pause.barrier().filter(|_| is_shared);
    let snapshots = if !needs_snapshots && is_idle(server, volumes).await? {
        let waited = wait_out_pause(others).await;
        waited.map_err(|error| failed(&error))?;
        Vec::new()
    } else {
        copies::take(server, volumes, others, &mut tokio::io::sink()).await?
    };
    let paused = snapshots.first().map(Snapshot::paused).unwrap_or_default();
    pause.step(&paused).await?;
    Ok(Moment { lines, snapshots })
}

async fn is_idle(server: &Data, volumes: &[VolumeId]) -> Result<bool, ErrorBody> {
    let asked = volumes.to_vec();
    let are_stopped = server.engine.ask(move |engine| {
        asked
            .iter()
            .all(|one| running_users(engine, one).is_empty())
    });
    Ok(are_stopped.await.map_err(unanswered)?
        && copies::writers(&server.engine, volumes).await?.is_empty())
}

/// Sends the entries of each volume, and `Exit` after each.
async fn send(
    server: &Data,
    leader: &mut Peer,
    parts: &[ArchivePart],
    moment: Moment,
    inbox: Option<&Inbox>,
) -> Result<(), ErrorBody> {
    // The leader reads one node after the other, and the network ends a stream whose data stays unread.
    leader.receive::<()>(server).await?;
    let volumes: Vec<_> = parts.iter().map(|part| part.volume.clone()).collect();
    let mut snapshots = moment.snapshots.into_iter();
    for part in parts {
        let inbox = inbox.filter(|inbox| inbox.wants(&part.directory));
        match (snapshots.next(), inbox) {
            (Some(snapshot), Some(inbox)) => inbox.put(&part.directory, snapshot),
            (Some(snapshot), None) => pack(part, snapshot.directory().to_owned(), leader).await?,
            (None, _) => {
                pack(part, server.volumes.path(&part.volume), leader).await?;
                let lines = lines_here(server, &volumes).await?;
                if lines != moment.lines || !is_idle(server, &volumes).await? {
                    let text = format!("{} may have changed while it was read", part.volume);
                    return Err(failed(&text).with_hint("try again"));
                }
            }
        }
        let ended = frames::write(&mut leader.into, &ExecFrame::Exit(0)).await;
        ended.map_err(|error| failed(&error))?;
    }
    Ok(())
}

async fn pack(part: &ArchivePart, path: PathBuf, leader: &mut Peer) -> Result<(), ErrorBody> {
    let name = PathBuf::from(&part.directory);
    send_packed(move |out| pack_part(&name, &path, out), &mut leader.into).await
}
