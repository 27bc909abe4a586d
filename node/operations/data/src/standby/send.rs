//! Updates standby copies on other nodes.

mod attachments;
mod listings;
mod scan;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::{CopyAct, Destination, Stream, StreamRequest, Streams};
use dunlin_core::engine::Engine;
use dunlin_runtime::RuntimesHandle;
use dunlin_state::model::{HeldVolume, NodeId, VolumeId, VolumeKind};
use dunlin_storage::VolumeRoot;
use dunlin_storage::archive::{PieceReader, pieces};
use dunlin_storage::transfer::{Copies, CopyState, Source};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use self::listings::{Listing, Listings};
pub(super) use self::scan::Order;
use self::wire::{answer, next};
use super::turns::Turns;
use super::{Listed, folders};
use crate::Data;
use crate::progress::{self, Counter};
use crate::volume::{failed, unanswered};

/// Time to wait for another transfer to end, and the poll interval.
const BUSY: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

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
    listings: Listings,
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
        let order = Order::new(volumes, pace, limit);
        loop {
            let listings = &self.transfers.listings;
            let is_known = volumes
                .iter()
                .any(|volume| listings.state(volume, to.node).is_some());
            match self.try_bring(to, order).await {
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
        order: Order<'_>,
    ) -> Result<u64, ErrorBody> {
        let mut bytes = 0;
        for delivery in self.scan(std::slice::from_ref(to), order).await? {
            bytes += self.deliver(delivery, order).await?;
        }
        Ok(bytes)
    }

    /// Whether the copies of a set need only their differences, so that they can share a scan with those of other nodes.
    pub(super) fn is_ready(&self, node: NodeId, volumes: &[VolumeId]) -> bool {
        volumes.iter().all(|volume| {
            let state = self.transfers.listings.state(volume, node);
            state.is_some_and(|state| state.at.is_some())
                && self.transfers.turns.is_free(volume, node)
        })
    }

    /// Ends the kernel's reports about all other volumes than these.
    pub(super) fn watch_only(&self, volumes: &BTreeSet<VolumeId>) {
        self.transfers.listings.watch_only(volumes);
    }

    /// Whether a copy may be updated while services are stopping. A consistent copy must stay consistent, which would
    /// require freezing them.
    pub(crate) fn may_send_any_time(&self, to: &Destination, volume: &VolumeId) -> bool {
        let state = self.transfers.listings.state(volume, to.node);
        state.is_some_and(|state| state.at.is_none())
    }

    /// Drops the cached listings of a volume that has moved to the node `to`, and stores that node's for a move back.
    pub(crate) async fn forget(&self, volume: &VolumeId, to: NodeId) {
        let given = self.transfers.listings.take(volume, &[to]).pop();
        self.transfers.listings.forget(volume, |_| true);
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

    async fn list(&self, to: &Destination, volume: &VolumeId) -> Result<Listing, ErrorBody> {
        let held = self.held(volume).await?;
        let mut named = self.state(&held);
        named.progress = Some(progress::current(&self.engine).await?);
        let source = match volume.kind() {
            VolumeKind::PlainBind => {
                let folder = folders::find(&self.engine, &self.volumes, volume).await?;
                Source::of_entry(folder.path())
            }
            VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::Folder | VolumeKind::File => {
                Source::of_volume(&self.volumes.path(volume))
            }
        };
        let mut source = source.map_err(|error| failed(&error))?;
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
            state, as_given, ..
        } = listed;
        if as_given.is_some_and(|given| given.checked_add(1) == Some(held.generation)) {
            source.set_arrived(held.since);
        }
        // An update of a consistent copy may be replayed after a crash, so it must not use renames.
        source.set_renames(state.at.is_none());
        Ok(Listing {
            volume: volume.clone(),
            source,
            copies: [(to.node, state)].into(),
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
}
