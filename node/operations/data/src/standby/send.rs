//! Updates standby copies on other nodes.

use crate::paths::checks;
mod attachments;

use crate::pause::SharedPause;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, SILENCE};
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{CopyAct, Destination, Stream, StreamRequest, Streams};
use dunlin_core::engine::Engine;
use dunlin_runtime::{Rate, RuntimesHandle};
use dunlin_state::model::{HeldVolume, NodeId, VolumeId, VolumeKind};
use dunlin_storage::VolumeRoot;
use dunlin_storage::archive::{PIECE, Piece, PieceReader, PieceWriter, pieces};
use dunlin_storage::transfer::{Copies, CopyState, LastClose, Source};
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::turns::Turns;
use super::{Listed, folders};
use crate::progress::{self, Counter};
use crate::volume::{failed, unanswered};
use crate::{Data, copies};

/// Maximum copies for which this node caches the listing. A listing takes about 100 bytes per file and 24 per 16 KiB
/// block.
const MAX_KEPT: usize = 64;

/// Time to wait for another transfer to end, and the poll interval.
const BUSY: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Time for the answer of a peer that has ended a transfer.
const REASON: Duration = Duration::from_secs(2);

type Spooled = (File, LastClose);

/// How the data is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Read while the data changes, which leaves the copy inconsistent. A copy that was consistent is kept so, with a
    /// short pause.
    Live,
    /// Read a point-in-time snapshot, with a short pause of the writers.
    Paused,
    /// There are no writers.
    Still,
}

/// The cached listing and state of a copy.
#[derive(Debug)]
struct Kept {
    volume: VolumeId,
    source: Source,
    state: CopyState,
    /// Whether its node can rename files.
    renames: bool,
}

#[derive(Clone)]
pub(crate) struct Sender {
    node: NodeId,
    name: String,
    streams: Streams,
    engine: EngineHandle,
    runtimes: RuntimesHandle,
    volumes: VolumeRoot,
    copies: Copies,
    counter: Counter,
    transfers: Arc<Transfers>,
}

/// What all senders of a node share.
#[derive(Default)]
pub(crate) struct Transfers {
    kept: Mutex<BTreeMap<(VolumeId, NodeId), Kept>>,
    /// The hash of the attachment that each copy has got.
    attached: Mutex<BTreeMap<(VolumeId, NodeId), blake3::Hash>>,
    turns: Turns,
}

pub(crate) fn destination(engine: &Engine, node: NodeId) -> Destination {
    dunlin_base::nodes::place(engine, node, &node.short())
}

impl Sender {
    pub(crate) fn new(server: &Data, streams: Streams) -> Self {
        Self {
            node: server.node,
            name: server.name.clone(),
            streams,
            engine: server.engine.clone(),
            runtimes: server.runtimes.clone(),
            volumes: server.volumes.clone(),
            copies: server.copies.clone(),
            counter: server.counter.clone(),
            transfers: Arc::clone(&server.transfers),
        }
    }

    pub(crate) async fn ask(
        &self,
        to: &Destination,
        volume: &VolumeId,
        act: CopyAct,
    ) -> Result<(), ErrorBody> {
        let mut frames = self.open(to, volume, act).await?.1;
        answer(&mut frames).await
    }

    /// Updates the copies of a set at no more than `limit` bytes per second. It may first wait for another transfer.
    /// Returns the bytes sent.
    pub(crate) async fn bring(
        &self,
        to: &Destination,
        volumes: &[VolumeId],
        pace: Pace,
        limit: Option<u64>,
    ) -> Result<u64, ErrorBody> {
        let until = Instant::now() + BUSY;
        loop {
            let is_known = volumes
                .iter()
                .any(|volume| self.lock().contains_key(&(volume.clone(), to.node)));
            match self.try_bring(to, volumes, pace, limit, None).await {
                // A copy has changed since it was listed.
                Err(body) if is_known && body.code == ErrorCode::Conflict => {}
                Err(body) if body.code == ErrorCode::Busy && Instant::now() < until => {
                    sleep(LOOK_AGAIN).await;
                }
                brought => return brought,
            }
        }
    }

    pub(super) async fn try_bring(
        &self,
        to: &Destination,
        volumes: &[VolumeId],
        pace: Pace,
        limit: Option<u64>,
        shared: Option<&SharedPause<'_>>,
    ) -> Result<u64, ErrorBody> {
        tokio::select! {
            sent = Box::pin(self.transfer(to, volumes, pace, limit, shared)) => sent,
            body = super::disks::broken(&self.engine, (self.node, to.node), volumes) => Err(body),
        }
    }

    async fn transfer(
        &self,
        to: &Destination,
        volumes: &[VolumeId],
        pace: Pace,
        limit: Option<u64>,
        shared: Option<&SharedPause<'_>>,
    ) -> Result<u64, ErrorBody> {
        let Some(_turn) = self.transfers.turns.take(volumes, to.node) else {
            let text = "another transfer is still updating this copy";
            return Err(ErrorBody::new(ErrorCode::Busy, text));
        };
        checks::readable(&self.volumes, volumes).await?;
        // Read first, so that no ledger is newer than the data that it describes.
        let attachments = self.attachments(to, volumes).await?;
        let cached: Vec<_> = volumes
            .iter()
            .map(|volume| self.lock().remove(&(volume.clone(), to.node)))
            .collect();
        let (mut all, mut bytes) = (Vec::new(), 0);
        for (volume, known) in volumes.iter().zip(cached) {
            let mut one = vec![match known {
                Some(known) => known,
                None => self.list(to, volume).await?,
            }];
            // Send most of a new copy live, so that it need not be staged on this disk.
            if pace != Pace::Still && one[0].state.at.is_none() {
                bytes += self.send(to, &mut one, Pace::Live, limit, None).await?;
            }
            all.append(&mut one);
        }
        // The receiver applies a new copy's differences at once, so they come last.
        all.sort_by_key(|known| known.state.at.is_none());
        let live: Vec<_> = all
            .extract_if(.., |known| pace == Pace::Live && known.state.at.is_none())
            .collect();
        if !all.is_empty() {
            let pace = if pace == Pace::Live {
                Pace::Paused
            } else {
                pace
            };
            bytes += self.send(to, &mut all, pace, limit, shared).await?;
        }
        if let Some(shared) = shared {
            // The receiver drops these differences unless all nodes have sent theirs.
            shared.step(&()).await?;
        }
        for (volume, text) in attachments {
            self.attach(to, volume, &text).await?;
        }
        let mut kept = self.lock();
        for known in all.into_iter().chain(live) {
            while kept.len() >= MAX_KEPT {
                kept.pop_first();
            }
            kept.insert((known.volume.clone(), to.node), known);
        }
        Ok(bytes)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<(VolumeId, NodeId), Kept>> {
        self.transfers
            .kept
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a copy may be updated while services are stopping. A consistent copy must stay consistent, which would
    /// require freezing them.
    pub(crate) fn may_send_any_time(&self, to: &Destination, volume: &VolumeId) -> bool {
        let kept = self.lock();
        let kept = kept.get(&(volume.clone(), to.node));
        kept.is_some_and(|kept| kept.state.at.is_none())
    }

    /// Drops the cached listings of a volume that has moved to the node `to`, and stores that node's for a move back.
    pub(crate) async fn forget(&self, volume: &VolumeId, to: NodeId) {
        let given = self.lock().remove(&(volume.clone(), to));
        self.lock().retain(|(other, _), _| other != volume);
        self.attached().retain(|(other, _), _| other != volume);
        let Some(given) = given.filter(|_| volume.kind() != VolumeKind::PlainBind) else {
            return;
        };
        let (copies, volume) = (self.copies.clone(), volume.clone());
        let saved = spawn_blocking(move || copies.save_given(&volume, &given.source)).await;
        if let Ok(Err(error)) = saved {
            tracing::debug!(%error, "a move back will have to read all files");
        }
    }

    async fn open(
        &self,
        to: &Destination,
        volume: &VolumeId,
        act: CopyAct,
    ) -> Result<(WriteHalf<Stream>, Frames<ReadHalf<Stream>>), ErrorBody> {
        let request = StreamRequest::Copy {
            volume: volume.clone(),
            act,
        };
        let stream = self.streams.open(to, request).await;
        let (from, into) = tokio::io::split(stream.map_err(|failure| failure.0)?);
        Ok((into, Frames::new(from)))
    }

    async fn list(&self, to: &Destination, volume: &VolumeId) -> Result<Kept, ErrorBody> {
        let held = self.held(volume).await?;
        let mut named = self.state(&held);
        named.progress = Some(progress::current(&self.engine).await?);
        let mut source = match volume.kind() {
            VolumeKind::PlainBind => {
                let folder = folders::find(&self.engine, &self.volumes, volume).await?;
                Source::of_entry(folder.path()).map_err(|error| failed(&error))?
            }
            VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::Folder | VolumeKind::File => {
                match self.volumes.path(volume) {
                    file if file.is_file() => {
                        Source::of_entry(&file).map_err(|error| failed(&error))?
                    }
                    folder => Source::new(&folder),
                }
            }
        };
        let (_input, mut frames) = self.open(to, volume, CopyAct::List(named)).await?;
        let (sender, list) = pieces();
        let learning =
            spawn_blocking(move || source.learn(PieceReader::new(list)).map(|()| source));
        let mut listed: Option<Listed> = None;
        loop {
            match next(&mut frames).await? {
                ExecFrame::Output(piece) => {
                    // The receiver ends early if the listing is malformed.
                    let _ended = sender.send(Ok(piece)).await;
                }
                ExecFrame::Error(text) => listed = serde_json::from_slice(&text).ok(),
                ExecFrame::Exit(_) => break,
                _ => {}
            }
        }
        drop(sender);
        let source = learning.await.map_err(|panic| failed(&panic))?;
        let mut source = source.map_err(|error| failed(&error))?;
        let listed = listed.ok_or_else(|| failed(&"the other node does not describe its copy"))?;
        let Listed {
            state,
            renames,
            as_given,
            is_exact,
        } = listed;
        source.set_for_older(!is_exact);
        if as_given.is_some_and(|given| given.checked_add(1) == Some(held.generation)) {
            source.set_arrived(held.since);
        }
        Ok(Kept {
            volume: volume.clone(),
            source,
            state,
            renames,
        })
    }

    async fn held(&self, volume: &VolumeId) -> Result<HeldVolume, ErrorBody> {
        let (asked, me) = (volume.clone(), self.node);
        let found = self.engine.ask(move |engine| {
            let mut copies = engine.data().into_iter();
            let own = copies.find(|copy| copy.node == me && copy.held.volume == asked);
            own.map(|own| own.held)
        });
        let found = found.await.map_err(unanswered)?;
        found.ok_or_else(|| failed(&format!("the data of volume {volume} is not here")))
    }

    fn state(&self, held: &HeldVolume) -> CopyState {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default().as_nanos();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        CopyState {
            mark: format!("{now:x}-{number:x}"),
            at: None,
            generation: held.generation,
            from: self.node,
            lineage: Some(held.lineage_on(self.node)),
            with: None,
            progress: None,
        }
    }

    /// Sends the differences of all these copies as of one moment, and updates their listings. Returns the bytes sent.
    async fn send(
        &self,
        to: &Destination,
        set: &mut Vec<Kept>,
        pace: Pace,
        limit: Option<u64>,
        shared: Option<&SharedPause<'_>>,
    ) -> Result<u64, ErrorBody> {
        let volumes: Vec<_> = set.iter().map(|known| known.volume.clone()).collect();
        let (mut sources, mut updates) = (Vec::new(), Vec::new());
        for Kept {
            volume,
            mut source,
            state,
            renames,
        } in std::mem::take(set)
        {
            // An update of a consistent copy may be replayed after a crash, so it must not use renames.
            source.set_renames(renames && state.at.is_none());
            sources.push(source);
            updates.push((
                self.state(&self.held(&volume).await?),
                volume,
                state.mark,
                renames,
            ));
        }
        let (read, at) = self
            .read(
                &volumes,
                sources,
                pace,
                shared.and_then(SharedPause::barrier),
            )
            .await?;
        // The disk may have gone while it was read.
        checks::readable(&self.volumes, &volumes).await?;
        let at = shared.and_then(SharedPause::moment).unwrap_or(at);
        for (next, volume, ..) in &updates {
            if next.lineage != Some(self.held(volume).await?.lineage_on(self.node)) {
                return Err(failed(&format!(
                    "the data of volume {volume} was replaced meanwhile"
                )));
            }
        }
        let progress = self.counter.advance(&self.engine).await?;
        let all = shared.map_or(&volumes[..], |shared| shared.volumes);
        let ring = BTreeMap::from_iter(
            all.iter()
                .zip(all.iter().cycle().skip(1).cloned())
                .filter(|_| all.len() > 1),
        );
        let mut bytes = 0;
        for ((mut next, volume, base, renames), (source, spool)) in updates.into_iter().zip(read) {
            (next.at, next.with) = (
                (pace != Pace::Live).then_some(at),
                ring.get(&volume).cloned(),
            );
            next.progress = Some(progress.clone());
            let act = CopyAct::Update {
                base,
                next: next.clone(),
            };
            let stream = self.open(to, &volume, act).await?;
            let (source, sent) = transmit(stream, (source, spool), pace, limit).await?;
            bytes += sent;
            set.push(Kept {
                volume,
                source,
                state: next,
                renames,
            });
        }
        Ok(bytes)
    }

    /// Spools the differences if that takes a pause. Returns the point in time that the copies will represent.
    async fn read(
        &self,
        volumes: &[VolumeId],
        sources: Vec<Source>,
        pace: Pace,
        others: Option<&dyn dunlin_storage::Barrier>,
    ) -> Result<(Vec<(Source, Option<Spooled>)>, u64), ErrorBody> {
        if pace != Pace::Paused {
            return Ok((
                sources.into_iter().map(|source| (source, None)).collect(),
                wall_millis(),
            ));
        }
        let asked = || -> futures::future::BoxFuture<'_, _> {
            Box::pin(async {
                let writers = copies::writers(&self.engine, volumes).await;
                writers.map_err(|body| body.message)
            })
        };
        let spooled = self.runtimes.differences(sources, &asked, others).await;
        let (spools, at) =
            spooled.map_err(|error| failed(&format!("on {}, {error}", self.name)))?;
        Ok((
            spools
                .into_iter()
                .map(|spool| (spool.source, Some((spool.file, spool.last_close))))
                .collect(),
            at,
        ))
    }
}

/// Sends the differences of one copy. Returns its listing after them, and the bytes sent.
async fn transmit(
    (mut into, mut frames): (WriteHalf<Stream>, Frames<ReadHalf<Stream>>),
    (mut source, spool): (Source, Option<Spooled>),
    pace: Pace,
    limit: Option<u64>,
) -> Result<(Source, u64), ErrorBody> {
    let (sender, differences) = pieces();
    let source = spawn_blocking(move || {
        let to = PieceWriter(sender.clone());
        let read = match spool {
            Some((file, _last_close)) => pour(&file, to),
            None => source.send(pace == Pace::Still, to).map(drop),
        };
        ended(&sender, read.map(|()| source))
    });
    // The peer replies early only if it fails.
    let (sent, answered) = {
        let mut answered = std::pin::pin!(answer(&mut frames));
        tokio::select! {
            answered = &mut answered => (Ok(0), answered),
            sent = pass_on(differences, &mut into, limit) => match sent {
                Ok(sent) => (Ok(sent), answered.await),
                // A peer that has stopped reading says why.
                Err(error) => (Err(error), timeout(REASON, answered).await.unwrap_or(Ok(()))),
            },
        }
    };
    let source = source.await.map_err(|panic| failed(&panic))?;
    answered?;
    let bytes = sent.map_err(|error| failed(&error))?;
    Ok((source.map_err(|error| failed(&error))?, bytes))
}

/// Forwards a read error, so that the receiver does not mistake partial data for complete.
fn ended<T>(sender: &mpsc::Sender<Piece>, read: io::Result<T>) -> io::Result<T> {
    if let Err(error) = &read {
        let reported = io::Error::new(error.kind(), error.to_string());
        // The receiver is gone if that was what caused the error.
        let _gone = sender.blocking_send(Err(reported));
    }
    read
}

fn pour(mut file: &File, mut to: PieceWriter) -> io::Result<()> {
    let mut buffer = vec![0; PIECE];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            count => to.write_all(&buffer[..count])?,
        }
    }
}

/// Sends the chunks, with pings while there are none. Returns the bytes sent.
async fn pass_on(
    mut from: mpsc::Receiver<Piece>,
    to: &mut (impl AsyncWrite + Unpin),
    limit: Option<u64>,
) -> io::Result<u64> {
    let (rate, mut sent) = (Rate::new(limit), 0);
    loop {
        let frame = match timeout(PING_EVERY, from.recv()).await {
            Ok(Some(piece)) => ExecFrame::Input(piece?),
            Ok(None) => break,
            Err(_elapsed) => ExecFrame::Ping,
        };
        frames::write(to, &frame).await?;
        if let ExecFrame::Input(piece) = &frame {
            sent += piece.len() as u64;
            rate.wait_for(piece.len()).await;
        }
    }
    frames::write(to, &ExecFrame::InputEnd).await?;
    Ok(sent)
}

async fn next(frames: &mut Frames<impl AsyncRead + Unpin>) -> Result<ExecFrame, ErrorBody> {
    let lost = |why: &str| ErrorBody::new(ErrorCode::PeerUnreachable, why.to_owned());
    match timeout(SILENCE, frames.next()).await {
        Ok(Ok(Some(ExecFrame::Failed(body)))) => Err(body),
        Ok(Ok(Some(frame))) => Ok(frame),
        Ok(Ok(None)) => Err(lost("the other node has closed the stream")),
        Ok(Err(error)) => Err(lost(&error.to_string())),
        Err(_elapsed) => Err(lost("the other node has stopped answering")),
    }
}

async fn answer(frames: &mut Frames<impl AsyncRead + Unpin>) -> Result<(), ErrorBody> {
    while !matches!(next(frames).await?, ExecFrame::Exit(_)) {}
    Ok(())
}
