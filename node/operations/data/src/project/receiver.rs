//! Unpacks this node's volumes of a project beside their present data, and exchanges them when the leader says so.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use dunlin_api::{ErrorBody, ExecFrame};
use dunlin_base::streams::ArchivePart;
use dunlin_state::model::{Cause, Lineage, VolumeId};
use dunlin_storage::archive::{Piece, PieceReader, pieces, scratch, sync, unpack_selected};
use dunlin_storage::{NewData, VolumeRoot};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::inbox::Inbox;
use crate::Data;
use crate::backup::Scratch;
use crate::paths::checks;
use crate::pause::{Peer, lost};
use crate::switch::{Incoming, Replaced, activate};
use crate::volume::blocking;

/// The leader's last message. Volumes whose data stems from one moment are rolled back together.
#[derive(Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) at: u64,
    /// The line that each volume's new data is a copy of.
    pub(super) lines: BTreeMap<VolumeId, Lineage>,
}

/// If the stream ends before the leader's last message, nothing is changed.
pub(super) async fn serve(
    server: &Data,
    leader: &mut Peer,
    parts: &[ArchivePart],
    inbox: Arc<Inbox>,
) -> Result<(), ErrorBody> {
    for part in parts {
        checks::replacement(server, &part.volume, NewData::Expected(0)).await?;
    }
    let volumes = parts.iter().map(|part| part.volume.clone());
    let replaced = Replaced::now(server, volumes.collect()).await?;
    leader.send(&()).await?;
    let staged = stage(server, leader, parts, inbox).await?;
    for (part, data) in parts.iter().zip(&staged) {
        checks::replacement(server, &part.volume, NewData::At(data.0.clone())).await?;
    }
    leader.send(&()).await?;
    let mut origin: Origin = leader.receive(server).await?;
    let incoming = parts.iter().zip(staged).map(|(part, data)| Incoming {
        volume: part.volume.clone(),
        data: data.release(),
        parent: origin
            .lines
            .remove(&part.volume)
            .map(|line| (line, Some(origin.at))),
    });
    activate(server, incoming.collect(), Cause::Restore, replaced).await?;
    leader.send(&()).await
}

async fn stage(
    server: &Data,
    leader: &mut Peer,
    parts: &[ArchivePart],
    inbox: Arc<Inbox>,
) -> Result<Vec<Scratch>, ErrorBody> {
    let (sender, archive) = pieces();
    let root = server.volumes.root().to_owned();
    let parts = parts.to_vec();
    let unpacking = blocking("nothing was changed", move || {
        unpack(PieceReader::new(archive), &root, &parts, &inbox)
    });
    let node = leader.node.node;
    let taking = async {
        tokio::select! {
            () = take(leader, &sender) => {}
            // The archive then lacks its end marker.
            () = lost(server, node) => {}
        }
        drop(sender);
    };
    tokio::join!(unpacking, taking).0
}

/// Passes the archive on, until it ends or the unpacking has failed.
async fn take(leader: &mut Peer, to: &mpsc::Sender<Piece>) {
    loop {
        let frame = tokio::select! {
            frame = leader.frames.next() => frame,
            () = to.closed() => return,
        };
        let Ok(Some(ExecFrame::Input(bytes))) = frame else {
            return;
        };
        let _failed = to.send(Ok(bytes)).await;
    }
}

/// Gives each part a scratch directory of its own.
fn unpack(
    archive: PieceReader,
    root: &Path,
    parts: &[ArchivePart],
    inbox: &Inbox,
) -> io::Result<Vec<Scratch>> {
    let all = Scratch(scratch(root)?);
    let names: Vec<&str> = parts.iter().map(|part| &*part.directory).collect();
    unpack_selected(archive, &all.0, &names).map_err(io::Error::other)?;
    let mut staged = Vec::new();
    for part in parts {
        let snapshot = inbox.take(&part.directory);
        let unpacked = match &snapshot {
            Some(snapshot) => snapshot.directory().to_owned(),
            None => all.0.join(&part.directory),
        };
        // A link in a volume's place would give it any path of this host.
        if !unpacked
            .symlink_metadata()
            .is_ok_and(|found| found.is_dir())
        {
            let text = format!("the archive has no directory '{}'", part.directory);
            return Err(io::Error::other(text));
        }
        let own = Scratch(scratch(root)?);
        fs::rename(&unpacked, &own.0)?;
        if part.volume.kind().is_host_volume() {
            VolumeRoot::check_incoming(&own.0, &part.volume)?;
        }
        staged.push(own);
    }
    sync(&all.0)?;
    Ok(staged)
}
