//! Operations on a local volume's data, for the client at the other end of a stream.
//!
//! An archive is streamed in frames, so only a few chunks are in memory at a time. An incoming archive is unpacked next
//! to the volumes, and moved into place only when it is complete.

use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::slice::from_ref;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, SILENCE};
use dunlin_base::handle::Unanswered;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Stream, VolumeAct};
use dunlin_core::data::switch::Content;
use dunlin_core::io::VolumeEvent;
use dunlin_state::model::{Cause, HostVolume, MAX_VOLUMES, VolumeId, VolumeKind};
use dunlin_storage::archive::{
    PIECE, Piece, PieceReader, PieceWriter, discard, pack_as, pieces, scratch, set_aside, sync,
    unpack,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::backup::patiently;
use crate::paths::checks;
use crate::switch::{self, Change, Incoming, Replaced};
use crate::{Data, copies, older, standby};

pub struct Order {
    pub volume: VolumeId,
    pub act: VolumeAct,
    pub author: String,
}

/// Serves the request until it is done, the client disconnects or the daemon stops.
pub async fn serve(server: &Data, stream: Stream, order: Order, stop: CancellationToken) {
    let (from, mut to) = tokio::io::split(stream);
    let allowed = allows(server, &order).await;
    let last = match allowed {
        Err(body) => ExecFrame::Failed(body),
        Ok(()) => {
            // The first ping signals that the request is accepted.
            if frames::write(&mut to, &ExecFrame::Ping).await.is_err() {
                return;
            }
            let done = tokio::select! {
                done = act(server, &order, from, &mut to) => done,
                () = stop.cancelled() => Err(failed(&"the daemon stops")),
            };
            match done {
                Ok(()) => ExecFrame::Exit(0),
                Err(body) => ExecFrame::Failed(body),
            }
        }
    };
    record_event(server, &order, &last);
    // The other side may have gone.
    let _gone = frames::write(&mut to, &last).await;
    let _gone = to.shutdown().await;
}

pub(crate) fn failed(why: &(impl std::fmt::Display + ?Sized)) -> ErrorBody {
    ErrorBody::new(ErrorCode::Refused, why.to_string())
}

pub(crate) fn unanswered(error: Unanswered) -> ErrorBody {
    ErrorBody::new(ErrorCode::Unavailable, error.to_string())
}

/// Runs work on files. `outcome` says what an error means for the user.
pub(crate) async fn blocking<T: Send + 'static>(
    outcome: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ErrorBody> {
    let done = spawn_blocking(work).await.map_err(|panic| failed(&panic))?;
    done.map_err(|error| failed(&format!("{outcome}: {error}")))
}

/// Checks that this node has the requested data, and that no replica uses data that would be replaced or deleted.
pub(crate) async fn allows(server: &Data, order: &Order) -> Result<(), ErrorBody> {
    let (volume, me) = (order.volume.clone(), server.node);
    let asked = server.engine.ask(move |engine| {
        let copies = engine.volumes().into_iter();
        let mine: Vec<_> = copies.filter(|c| c.node == me).collect();
        let here = mine.iter().any(|c| c.held.volume == volume);
        let full = mine.len() >= MAX_VOLUMES;
        (here, full, engine.volume_users(&volume))
    });
    let (here, full, users) = asked.await.map_err(unanswered)?;
    let (volume, name) = (&order.volume, &server.name);
    match order.act {
        VolumeAct::Export if here => Ok(()),
        VolumeAct::ExportAside { .. } | VolumeAct::RemoveAside => Ok(()),
        // It may be active already, as part of a set, and in use.
        VolumeAct::Promote | VolumeAct::Adopt => Ok(()),
        VolumeAct::Remove if !here && server.copies.state(volume).is_some() => Ok(()),
        VolumeAct::Export | VolumeAct::Remove if !here => {
            let text = format!("{name} has no data of volume {volume}");
            Err(ErrorBody::new(ErrorCode::NoSuchItem, text))
        }
        VolumeAct::Import { force: false } if here => {
            let text = format!("{name} has data of volume {volume}, which would be lost");
            let hint = "use --force to take the archive in its place";
            Err(ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint))
        }
        VolumeAct::Create if here && !volume.kind().is_host_volume() => {
            let text = format!("{name} has data of volume {volume} already");
            let hint = format!("`dunlin volume rm --node {name} {volume}` deletes it");
            Err(ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint))
        }
        VolumeAct::Import { .. } | VolumeAct::Create if full && !here => {
            let text =
                format!("{name} has the data of {MAX_VOLUMES} volumes, and takes no further one");
            let hint = "`dunlin volume rm` deletes unused ones, or name another node";
            Err(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
        }
        VolumeAct::Import { .. } | VolumeAct::Create | VolumeAct::Remove | VolumeAct::Export => {
            match users.first() {
                Some(user) => {
                    let text = format!("{user} runs on {name} with volume {volume}");
                    let hint = format!("stop it first: `dunlin stop {}`", user.service);
                    Err(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
                }
                None => Ok(()),
            }
        }
    }
}

async fn act(
    server: &Data,
    order: &Order,
    from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    match order.act {
        VolumeAct::Export => export(server, &order.volume, to).await,
        VolumeAct::ExportAside { at } => older::export(server, &order.volume, at, to).await,
        VolumeAct::RemoveAside => patiently(to, older::remove(server, &order.volume)).await,
        VolumeAct::Remove => patiently(to, remove(server, &order.volume)).await,
        VolumeAct::Import { .. } => import(server, order, from, to).await,
        VolumeAct::Adopt => patiently(to, crate::adoption::link(server, &order.volume)).await,
        VolumeAct::Create => patiently(to, create(server, &order.volume)).await,
        VolumeAct::Promote => patiently(to, standby::promote(server, &order.volume)).await,
    }
}

/// Sends a point-in-time view of the data. That needs a snapshot if replicas write to it.
async fn export(
    server: &Data,
    volume: &VolumeId,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    checks::current(server, from_ref(volume)).await?;
    let path = server.volumes.path(volume);
    // Only its snapshot gives a single file a folder of its own.
    if volume.kind() != VolumeKind::File
        && copies::writers(&server.engine, from_ref(volume))
            .await?
            .is_empty()
    {
        send(Path::new(""), path, to).await?;
        // The volume was read in place, so check that no writer has started.
        return match copies::writers(&server.engine, from_ref(volume))
            .await?
            .first()
        {
            None => Ok(()),
            Some(id) => {
                let text = format!(
                    "{} was started meanwhile, and may have written to the volume",
                    id.slot
                );
                Err(failed(&text).with_hint("export it again"))
            }
        };
    }
    let copy = copies::take_one(server, volume, &path, to).await?;
    send(Path::new(""), copy.directory().to_owned(), to).await
}

/// Sends a directory as an archive under `name`, with pings while a large file is read.
pub(crate) async fn send(
    name: &Path,
    path: PathBuf,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let name = name.to_owned();
    send_packed(move |out| pack_as(&name, &path, out), to).await
}

/// Sends what `pack` writes. It returns the number of entries that it has skipped.
pub(crate) async fn send_packed(
    pack: impl FnOnce(BufWriter<PieceWriter>) -> io::Result<u64> + Send + 'static,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let (sender, mut archive) = pieces();
    let packing =
        spawn_blocking(move || pack(BufWriter::with_capacity(PIECE, PieceWriter(sender))));
    loop {
        let frame = match timeout(PING_EVERY, archive.recv()).await {
            Ok(Some(piece)) => ExecFrame::Output(piece.map_err(|e| failed(&e))?),
            Ok(None) => break,
            Err(_elapsed) => ExecFrame::Ping,
        };
        // Dropping the receiver ends the packing.
        frames::write(to, &frame).await.map_err(|e| failed(&e))?;
    }
    let packed = packing.await.map_err(|panic| failed(&panic))?;
    let skipped = packed.map_err(|e| failed(&format!("the archive is incomplete: {e}")))?;
    if skipped > 0 {
        let text = format!("{skipped} sockets or devices are not in the archive");
        frames::note(to, text).await.map_err(|e| failed(&e))?;
    }
    Ok(())
}

async fn import(
    server: &Data,
    order: &Order,
    from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let replaced = Replaced::now(server, vec![order.volume.clone()]).await?;
    let (sender, archive) = pieces();
    let root = server.volumes.root().to_owned();
    let mut unpacking = spawn_blocking(move || {
        let new = scratch(&root)?;
        let unpacked = unpack(PieceReader::new(archive), &new).map_err(io::Error::other);
        match unpacked.and_then(|()| sync(&new)) {
            Ok(()) => Ok(new),
            Err(error) => {
                discard(&new)?;
                Err(error)
            }
        }
    });
    let mut taking = std::pin::pin!(take(from, sender));
    let mut takes = true;
    let unpacked = loop {
        tokio::select! {
            done = &mut unpacking => break done,
            () = &mut taking, if takes => takes = false,
            () = tokio::time::sleep(PING_EVERY) => {
                frames::write(to, &ExecFrame::Ping).await.map_err(|e| failed(&e))?;
            }
        }
    };
    let new = unpacked.map_err(|panic| failed(&panic))?;
    let new = new.map_err(|e| failed(&format!("nothing was changed: {e}")))?;
    // A replica may have started meanwhile.
    if let Err(body) = allows(server, order).await {
        delete(new, &order.volume).await;
        return Err(body);
    }
    let new = Incoming {
        volume: order.volume.clone(),
        data: new,
        parent: None,
    };
    patiently(
        to,
        switch::activate(server, vec![new], Cause::Import, replaced),
    )
    .await
    .map(drop)
}

/// Deletes data that is not a volume's current data. Leftovers are deleted at the next start.
pub(crate) async fn delete(data: PathBuf, volume: &VolumeId) {
    let deleted = spawn_blocking(move || discard(&data)).await;
    if !matches!(deleted, Ok(Ok(()))) {
        tracing::warn!("old or refused data of volume {volume} is left until the next start");
    }
}

/// Creates an empty volume directory, which becomes the current copy. If the volume is a folder or file of the host and
/// its path exists, the files at that path become the volume's data.
async fn create(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let (root, id) = (server.volumes.root().to_owned(), volume.clone());
    let made = spawn_blocking(move || {
        use std::os::unix::fs::PermissionsExt as _;
        let new = scratch(&root)?;
        std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o755))?;
        match id.kind() {
            VolumeKind::File => std::fs::write(new.join(HostVolume::SEED), "")?,
            VolumeKind::Folder => std::fs::create_dir(new.join(HostVolume::SEED))?,
            VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::PlainBind => {}
        }
        sync(&new)?;
        Ok::<_, io::Error>(new)
    });
    let made = made.await.map_err(|panic| failed(&panic))?;
    let new = made.map_err(|e| failed(&format!("nothing was changed: {e}")))?;
    let new = Incoming {
        volume: volume.clone(),
        data: new,
        parent: None,
    };
    switch::activate(server, vec![new], Cause::Create, Replaced::default())
        .await
        .map(drop)
}

/// Forwards the archive's chunks until it is complete or the client disconnects.
pub(crate) async fn take(from: impl AsyncRead + Unpin, to: mpsc::Sender<Piece>) {
    let mut frames = Frames::new(from);
    loop {
        let piece = match timeout(SILENCE, frames.next()).await {
            Ok(Ok(Some(ExecFrame::Input(bytes)))) => Ok(bytes),
            Ok(Ok(Some(ExecFrame::Ping))) => continue,
            Ok(Ok(Some(ExecFrame::InputEnd))) => return,
            Ok(Ok(_) | Err(_)) | Err(_) => Err(io::ErrorKind::UnexpectedEof.into()),
        };
        let last = piece.is_err();
        if to.send(piece).await.is_err() || last {
            return;
        }
    }
}

/// Moves the data out of the volume at once, and keeps it for a day. A standby copy is deleted.
pub(crate) async fn remove(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let change = Change {
        volume: volume.clone(),
        content: Content::Nothing,
        data: None,
    };
    if !switch::perform(server, vec![change]).await? {
        standby::remove(server, volume).await?;
    }
    server.runtimes.forget_volume(volume).await;
    server.copies.forget_given(volume);
    Ok(())
}

/// Moves the data out of the volume at once, and deletes it after this node has reported that it has none.
pub(crate) async fn erase(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let (root, place) = (
        server.volumes.root().to_owned(),
        server.volumes.place(volume),
    );
    let aside = blocking("nothing was deleted", move || set_aside(&root, &place)).await?;
    switch::tell(server, VolumeEvent::Dropped(volume.clone())).await?;
    server.runtimes.forget_volume(volume).await;
    server.copies.forget_given(volume);
    blocking("not all of it could be deleted", move || {
        aside.map_or(Ok(()), |data| discard(&data))
    })
    .await
}

fn record_event(server: &Data, order: &Order, last: &ExecFrame) {
    let Order { volume, author, .. } = order;
    let word = match order.act {
        VolumeAct::Export => "exports",
        VolumeAct::ExportAside { .. } => "exports an older copy of",
        VolumeAct::RemoveAside => "removes the older copies of",
        VolumeAct::Import { .. } => "imports",
        VolumeAct::Remove => "removes",
        VolumeAct::Create => "creates",
        VolumeAct::Adopt => "takes over Docker's data as",
        VolumeAct::Promote => "continues with a copy of",
    };
    let how = match last {
        ExecFrame::Failed(body) => format!(", which failed: {}", body.message),
        _ => String::new(),
    };
    let text = format!("{author} {word} volume {volume}{how}");
    server
        .events
        .note(server.node, matches!(last, ExecFrame::Failed(_)), text);
}
