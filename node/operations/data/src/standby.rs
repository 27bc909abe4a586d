//! This node's standby copies of volumes that are active on other nodes.
//!
//! The node with the active data lists the copy here, sends the differences, and hands the volume over once its
//! replicas have stopped. That node controls the data anyway, so it needs no further permission.

mod disks;
pub(crate) mod folders;
mod keep;
mod listed;
mod send;
mod turns;

use crate::paths::checks;
use crate::pause::lost;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, SILENCE};
use dunlin_base::Failure;
use dunlin_base::streams::{CopyAct, Stream, frames};
use dunlin_core::data::promote::locally;
use dunlin_core::data::switch::Content;
use dunlin_core::engine::Engine;
use dunlin_core::io::{Expected, VolumeEvent};
use dunlin_state::model::previous_release::CopyAbilities;
use dunlin_state::model::{HeldVolume, NodeId, Slot, SlotId, VolumeId, VolumeKind};
use dunlin_storage::archive::{PieceReader, PieceWriter, discard, pieces, put_in_place, set_aside};
use dunlin_storage::transfer::{CopyError, CopyState, InUse};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Data;
use crate::backup::patiently;
use crate::switch::{self, Change};
use crate::volume::{blocking, failed, take, unanswered};
pub(crate) use keep::{join, report, run as keep};
use listed::Listed;
pub(crate) use send::{Pace, Sender, Transfers, destination};

/// Time for the record of newly received data to reach the disk.
const SAVED: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

pub struct Order {
    pub from: NodeId,
    pub volume: VolumeId,
    pub act: CopyAct,
}

pub async fn serve(server: &Data, stream: Stream, order: Order, stop: CancellationToken) {
    let (from, mut to) = tokio::io::split(stream);
    let done = match allows(server, &order).await {
        Err(body) => Err(body),
        Ok(seed) => tokio::select! {
            done = act(server, &order, seed, from, &mut to) => done,
            body = disks::ends(server, &order) => Err(body),
            () = stop.cancelled() => {
                Err(ErrorBody::new(ErrorCode::Unavailable, "the daemon stops"))
            }
        },
    };
    if !matches!(order.act, CopyAct::Prepare | CopyAct::Attach)
        && let Err(error) = report(&server.engine, &server.copies).await
    {
        tracing::warn!(%error, "the engine could not be notified of a copy");
    }
    let last = match done {
        Ok(()) => ExecFrame::Exit(0),
        Err(body) => ExecFrame::Failed(body),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut to, &last).await;
    let _gone = to.shutdown().await;
}

/// Checks that the requesting node has the active data, and that this node has none that would be lost. Returns the
/// record of this node's data from an earlier move, which is older than all of the requester's.
async fn allows(server: &Data, order: &Order) -> Result<Option<HeldVolume>, ErrorBody> {
    if let CopyAct::List(state) | CopyAct::Update { next: state, .. } = &order.act
        && state.from != order.from
    {
        let text = "it is a copy in the name of another node";
        return Err(ErrorBody::new(ErrorCode::Forbidden, text));
    }
    let (me, name) = (server.node, server.name.clone());
    let (from, volume) = (order.from, order.volume.clone());
    let taking = matches!(order.act, CopyAct::Take { .. });
    let asked = server.engine.ask(move |engine| {
        let copies = engine.data().into_iter();
        let copies: Vec<_> = copies.filter(|copy| copy.held.volume == volume).collect();
        let own = copies.iter().find(|copy| copy.node == me);
        let home = copies.iter().find(|copy| copy.counts).map(|copy| copy.node);
        if home == Some(me) && taking {
            // The copy was already made active, and the reply was lost.
            return Ok(None);
        }
        if home != Some(from) {
            let text = format!(
                "as far as {name} knows, the sender does not have the data of volume {volume}"
            );
            return Err(ErrorBody::new(ErrorCode::Forbidden, text));
        }
        match own {
            None => Ok(None),
            // The files of the host show whether their place is free.
            Some(_) if volume.kind() == VolumeKind::PlainBind => Ok(None),
            Some(own) if own.held.given.is_some() => Ok(Some(own.held.clone())),
            Some(own) if !own.held.used => Ok(None),
            Some(_) => {
                let text =
                    format!("{name} has older data of volume {volume} that it did not give away");
                let hint = format!(
                    "save what you need of it, then `dunlin volume rm --node {name} {volume}`"
                );
                Err(ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint))
            }
        }
    });
    asked.await.map_err(unanswered)?
}

async fn act(
    server: &Data,
    order: &Order,
    given: Option<HeldVolume>,
    from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    if let CopyAct::List(next) | CopyAct::Update { next, .. } = &order.act {
        keep::check_continues(server, &order.volume, next).await?;
    }
    match &order.act {
        CopyAct::Prepare => prepare(server, order, to).await,
        CopyAct::Attach => folders::attach(server, &order.volume, from).await,
        CopyAct::List(named) => list(server, order, named, given, to).await,
        CopyAct::Update { base, next } => update(server, order, (base, next), from, to).await,
        CopyAct::Confirm { marks, at } => {
            let (copies, from, marks, at) = (server.copies.clone(), order.from, marks.clone(), *at);
            let confirmed = spawn_blocking(move || copies.confirm(from, &marks, at)).await;
            let confirmed = confirmed.map_err(|panic| failed(&panic))?;
            confirmed.map_err(|error| refusal(&error))
        }
        CopyAct::Take { generations } => put_all(server, order.from, generations, to).await,
    }
}

/// Fetches the images of the services that will move here, so that they start without delay.
async fn prepare(
    server: &Data,
    order: &Order,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let (asked, from) = (order.volume.clone(), order.from);
    folders::check_read(server, &asked, from).await?;
    folders::check_volumes(server, &asked, from).await?;
    let slots = server
        .engine
        .ask(move |engine| users(engine, &asked, from))
        .await;
    for replica in slots.map_err(unanswered)? {
        let name = replica.slot.service.clone();
        let fetching = server.runtimes.fetch(replica);
        let mut fetching = std::pin::pin!(fetching);
        let fetched = loop {
            match timeout(PING_EVERY, &mut fetching).await {
                Ok(fetched) => break fetched,
                Err(_elapsed) => frames::write(to, &ExecFrame::Ping)
                    .await
                    .map_err(|error| failed(&error))?,
            }
        };
        let text = |why| format!("{name} cannot be started on {}: {why}", server.name);
        fetched.map_err(|why| failed(&text(why)))?;
    }
    Ok(())
}

/// One slot of each running service that uses the volume.
fn users(engine: &Engine, volume: &VolumeId, from: NodeId) -> Vec<Expected> {
    let of_files = match volume.kind() {
        VolumeKind::PlainBind => folders::users(engine, volume, from),
        VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::Folder | VolumeKind::File => {
            BTreeSet::new()
        }
    };
    let services = engine.desired().services.iter();
    let slots = services
        .filter(|(_, service)| service.running)
        .filter_map(|(key, service)| {
            let mut slots = (0..service.replicas.max(1)).map(|index| SlotId {
                service: key.clone(),
                slot: Slot::Replica(index),
            });
            let uses = |slot: &SlotId| {
                let mut mounts = service.spec.volumes.iter();
                of_files.contains(key)
                    || mounts.any(|mount| mount.volume(slot).as_ref() == Some(volume))
            };
            Some(Expected {
                addresses: Vec::new(),
                slot: slots.find(uses)?,
                revision: service.revision.clone(),
                spec: std::sync::Arc::clone(&service.spec),
            })
        });
    slots.collect()
}

async fn list(
    server: &Data,
    order: &Order,
    named: &CopyState,
    given: Option<HeldVolume>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let volume = order.volume.clone();
    let place = server.volumes.place(&volume);
    let has_given = given.is_some();
    if volume.kind() == VolumeKind::PlainBind {
        patiently(to, folders::receive(server, &volume, order.from)).await?;
    }
    patiently(to, crate::removed::keep_last_copies(server)).await?;
    if let Some(moved) = given.as_ref().and_then(|held| held.given) {
        release_moved(server, &volume, moved.at).await?;
    }
    let seed: Option<PathBuf> = has_given.then_some(place);
    let (sender, mut list) = pieces();
    let (copies, mut named) = (server.copies.clone(), named.clone());
    let seed = seed.filter(|seed| seed.exists());
    if let Some(held) = given
        .as_ref()
        .filter(|_| seed.is_some() && !copies.has_data(&volume))
    {
        // It stays complete, so that it can be promoted if the sender is lost during the transfer.
        named.at = held.given.map(|given| given.at);
        (named.from, named.generation) = (server.node, held.generation);
        (named.lineage, named.progress) = (Some(held.lineage_on(server.node)), None);
    }
    let listing =
        spawn_blocking(move || copies.list(&volume, &named, seed.as_deref(), PieceWriter(sender)));
    loop {
        let frame = match timeout(PING_EVERY, list.recv()).await {
            Ok(Some(piece)) => ExecFrame::Output(piece.map_err(|error| failed(&error))?),
            Ok(None) => break,
            Err(_elapsed) => ExecFrame::Ping,
        };
        frames::write(to, &frame)
            .await
            .map_err(|error| failed(&error))?;
    }
    let listed = listing.await.map_err(|panic| failed(&panic))?;
    let is_unchanged = listed.map_err(|error| refusal(&error))?;
    let to_sender = |held: &HeldVolume| held.given.is_some_and(|given| given.to == order.from);
    let as_given = given.filter(|held| is_unchanged && to_sender(held));
    let as_given = as_given.map(|held| held.generation);
    // The state says whether the copy is consistent, which determines how it may be updated.
    let state = server.copies.state(&order.volume).map(|state| {
        serde_json::to_vec(&Listed {
            state,
            as_given,
            abilities: CopyAbilities::default(),
        })
    });
    let state = state
        .transpose()
        .map_err(|error| failed(&error))?
        .unwrap_or_default();
    let last = ExecFrame::Error(Bytes::from(state));
    frames::write(to, &last)
        .await
        .map_err(|error| failed(&error))
}

/// Drops the record of data that moved away at this time, so that a standby copy can take its place.
async fn release_moved(server: &Data, volume: &VolumeId, at: u64) -> Result<(), ErrorBody> {
    if volume.kind().is_host_volume() {
        // The old files stay on this host. Without the time at which they moved away, the next copy round or a
        // repeated move would take them for unrelated files, and refuse to continue.
        let (copies, volume) = (server.copies.clone(), volume.clone());
        let saved = spawn_blocking(move || copies.save_left_at(&volume, at)).await;
        let saved = saved.map_err(|panic| failed(&panic))?;
        saved.map_err(|error| refusal(&error))?;
    }
    let place = server.volumes.place(volume);
    if place.is_symlink() {
        // A standby copy must not be written into the container engine's volume, or into a folder of the host.
        std::fs::remove_file(&place).map_err(|error| failed(&error))?;
    }
    let event = VolumeEvent::Dropped(volume.clone());
    server.engine.volume(event).map_err(unanswered)
}

fn refusal(error: &CopyError) -> ErrorBody {
    let code = match error {
        CopyError::Busy => ErrorCode::Busy,
        CopyError::Unknown => ErrorCode::Conflict,
        CopyError::Io(_) => ErrorCode::Refused,
    };
    ErrorBody::new(code, error.to_string())
}

async fn update(
    server: &Data,
    order: &Order,
    (base, next): (&str, &CopyState),
    from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let (sender, differences) = pieces();
    let (copies, volume) = (server.copies.clone(), order.volume.clone());
    let (base, next, is_live) = (base.to_owned(), next.clone(), next.at.is_none());
    let mut updating =
        spawn_blocking(move || copies.update(&volume, &base, &next, PieceReader::new(differences)));
    let mut taking = std::pin::pin!(async {
        tokio::select! {
            () = take(from, sender.clone()) => {}
            // A failover needs the copy long before the stream times out.
            () = lost(server, order.from) => {
                let _ended = sender.send(Err(io::ErrorKind::UnexpectedEof.into())).await;
            }
        }
        drop(sender);
    });
    let mut takes = true;
    let updated = loop {
        tokio::select! {
            done = &mut updating => break done,
            () = &mut taking, if takes => takes = false,
            () = sleep(PING_EVERY) => {
                frames::write(to, &ExecFrame::Ping).await.map_err(|error| failed(&error))?;
            }
        }
    };
    let updated = updated.map_err(|panic| failed(&panic))?;
    updated.map_err(|error| refusal(&error))?;
    if is_live {
        patiently(to, folders::check_room(server, &order.volume)).await?;
    }
    Ok(())
}

/// Makes the copies active. Once the first is in place, any further error is reported as transient.
async fn put_all(
    server: &Data,
    from: NodeId,
    generations: &[(VolumeId, u64)],
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let me = server.node;
    let copies = server.engine.ask(|engine| engine.data()).await;
    let copies = copies.map_err(unanswered)?;
    let has = |volume: &VolumeId, generation: u64| {
        let mut own = copies.iter().filter(|copy| copy.node == me);
        own.any(|copy| copy.held.volume == *volume && copy.held.generation > generation)
    };
    let mut missing = generations.to_vec();
    missing.retain(|(volume, generation)| !has(volume, *generation));
    let some_are_here = missing.len() < generations.len();
    let all = generations
        .iter()
        .map(|(volume, _)| volume.clone())
        .collect();
    let copied = server
        .engine
        .ask(move |engine| folders::copied(engine, &all));
    let copied = copied.await.map_err(unanswered)?;
    // Files that are part of other files arrive with those.
    missing.sort_by_key(|(volume, _)| !copied.contains(volume));
    for (volume, generation) in &missing {
        let mut theirs = copies
            .iter()
            .filter(|copy| copy.node == from && copy.counts);
        let checked = match copied.contains(volume) {
            true => patiently(to, check_copy(server, (volume, *generation), from)).await,
            false if theirs.any(|copy| copy.held.volume == *volume) => Ok(()),
            false => Err(failed(&format!("the sender does not have {volume}"))),
        };
        checked.map_err(|mut body| {
            body.code = match some_are_here {
                true => ErrorCode::Unavailable,
                false => ErrorCode::Refused,
            };
            body
        })?;
    }
    for (volume, generation) in missing {
        let put = match copied.contains(&volume) {
            true => patiently(to, put_moved(server, &volume, generation)).await,
            false => {
                record(
                    server,
                    &volume,
                    VolumeEvent::Taken(volume.clone(), generation),
                )
                .await
            }
        };
        put.map_err(|mut body| {
            body.code = ErrorCode::Unavailable;
            body
        })?;
        frames::write(to, &ExecFrame::Ping)
            .await
            .map_err(|error| failed(&error))?;
    }
    Ok(())
}

/// Checks that this node has a complete copy of this generation from the node `from`, and can put it in place.
async fn check_copy(
    server: &Data,
    (volume, generation): (&VolumeId, u64),
    from: NodeId,
) -> Result<(), ErrorBody> {
    let is_it = |state: CopyState| {
        state.at.is_some() && state.generation == generation && state.from == from
    };
    if !server.copies.state(volume).is_some_and(is_it) {
        let name = &server.name;
        return Err(failed(&format!(
            "the copy of volume {volume} on {name} is incomplete"
        )));
    }
    if volume.kind() == VolumeKind::PlainBind && server.copies.has_data(volume) {
        folders::check_free(server, volume).await?;
    }
    if server.copies.has_data(volume) {
        checks::arrival(server, volume).await?;
    }
    Ok(())
}

/// Makes this node's standby copies of a volume's set active, or else its older data of them.
pub(crate) async fn promote(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let asked = volume.clone();
    let planned = server.engine.ask(move |engine| locally(engine, &asked));
    let planned = planned
        .await
        .map_err(unanswered)?
        .map_err(|error| Failure::from(error).0)?;
    let (mut claims, mut changes) = (Vec::new(), Vec::new());
    for (volume, mut content) in planned {
        let mut data = None;
        if let Content::Active(_, Some((line, at))) = &mut content {
            let (claim, state) = claim(server, &volume).await?;
            // A refresh may have ended since the plan.
            *at = state.at;
            state
                .lineage
                .iter()
                .for_each(|known| line.clone_from(known));
            // An automatic failover that was given up has left the copy in the volume's directory.
            data = Some(claim.data())
                .filter(|data| data.exists() || !server.volumes.path(&volume).exists());
            claims.push((volume.clone(), claim));
        }
        changes.push(Change {
            volume,
            content,
            data,
        });
    }
    switch::perform(server, changes).await?;
    for (volume, claim) in claims {
        drop(claim);
        remove(server, &volume).await?;
    }
    Ok(())
}

/// Holds a complete copy, after a transfer to it has ended.
async fn claim(server: &Data, volume: &VolumeId) -> Result<(InUse, CopyState), ErrorBody> {
    let until = Instant::now() + 2 * SILENCE;
    loop {
        let (copies, volume) = (server.copies.clone(), volume.clone());
        match spawn_blocking(move || copies.claim(&volume))
            .await
            .map_err(|panic| failed(&panic))?
        {
            Err(CopyError::Busy) if Instant::now() < until => sleep(10 * LOOK_AGAIN).await,
            claimed => return claimed.map_err(|error| refusal(&error)),
        }
    }
}

pub(crate) async fn remove(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let (copies, volume) = (server.copies.clone(), volume.clone());
    blocking("the standby copy stays", move || {
        copies.remove(&volume).map_err(io::Error::other)
    })
    .await?;
    report(&server.engine, &server.copies)
        .await
        .map_err(unanswered)
}

/// Makes this node's copy active in place of the data on a lost node, if the engine still wants that.
pub(crate) async fn take_over(server: &Data, volume: &VolumeId, generation: u64) {
    // The check reads the other copies of the set, which their own takeovers rename.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    // The node may have been lost in the middle of a refresh.
    let put = async {
        drop(claim(server, volume).await?);
        let turn = TURN.lock().await;
        folders::check_takeover(server, volume).await?;
        put_volume(server, volume).await?;
        drop(turn);
        let taken = VolumeEvent::TakenOver(volume.clone(), generation);
        record(server, volume, taken).await
    };
    if let Err(body) = put.await {
        tracing::warn!("the copy of volume {volume} is not used: {}", body.message);
    }
    if let Err(error) = report(&server.engine, &server.copies).await {
        tracing::warn!(%error, "the engine could not be notified of a copy");
    }
}

/// Makes the copy of a move the volume's active data, in place of an original of this generation.
async fn put_moved(server: &Data, volume: &VolumeId, generation: u64) -> Result<(), ErrorBody> {
    match volume.kind() {
        VolumeKind::PlainBind => folders::put(server, volume).await?,
        VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::Folder | VolumeKind::File => {
            put_volume(server, volume).await?
        }
    }
    // The sender has given the data up, so the move must end. The next start tries again, and reports the reason.
    if let Err(body) = folders::publish(server, volume, "move-").await {
        tracing::warn!("{}", body.message);
    }
    record(
        server,
        volume,
        VolumeEvent::Taken(volume.clone(), generation),
    )
    .await
}

async fn put_volume(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let (root, place) = (
        server.volumes.root().to_owned(),
        server.volumes.place(volume),
    );
    let (copies, taken) = (server.copies.clone(), volume.clone());
    let put = spawn_blocking(move || {
        copies.take(&taken, |data| {
            // Any data in place is superseded. Do not swap the two: after a crash here, the retry would swap them back.
            let aside = set_aside(&root, &place)?;
            put_in_place(&root, data, &place)?;
            aside.map_or(Ok(()), |aside| discard(&aside))
        })
    });
    let put = put.await.map_err(|panic| failed(&panic))?;
    put.map_err(|error| refusal(&error))
}

/// Records on disk that the data is here, and deletes what is left of its copy.
async fn record(server: &Data, volume: &VolumeId, event: VolumeEvent) -> Result<(), ErrorBody> {
    server.engine.volume(event).map_err(unanswered)?;
    let until = Instant::now() + SAVED;
    loop {
        let asked = volume.clone();
        let saved = server
            .engine
            .ask(move |engine| engine.is_volume_saved(&asked));
        if saved.await.map_err(unanswered)? {
            break;
        }
        if until <= Instant::now() {
            return Err(failed(&"the volume could not be recorded on disk"));
        }
        sleep(LOOK_AGAIN).await;
    }
    let (copies, volume) = (server.copies.clone(), volume.clone());
    let removed = spawn_blocking(move || copies.remove(&volume)).await;
    let removed = removed
        .map_err(io::Error::other)
        .map(|removed| removed.map_err(io::Error::other));
    if let Err(error) | Ok(Err(error)) = removed {
        tracing::warn!(%error, "what a copy has left could not be deleted");
    }
    Ok(())
}
