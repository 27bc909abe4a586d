//! Transfers images that no registry has from a node that has one to a node that needs it for a replica.
//!
//! The serving node authorizes a request from its own state: the requester must hold a slot with a specification that
//! names the image. So an image goes only where its services go. The first frame says whether the image is private, and
//! the others carry its archive.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, SILENCE};
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest, Streams};
use dunlin_core::engine::Engine;
use dunlin_core::images::spares;
use dunlin_core::liveness::NodeHealth;
use dunlin_runtime::{
    BorrowedImage, ImageDescription, ImageNotLent, ImagePeers, ImagePiles, LentImage,
    RegistryAccess, SharedImage,
};
use dunlin_state::model::{Facts, NodeId, NodeRegister, ServiceSpec, SlotId};
use futures::StreamExt as _;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, BoxStream};
use tokio::io::{AsyncRead, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Images;
use crate::pulls::Pulls;

pub(crate) mod arriving;

/// Bytes of an archive in one frame.
const PIECE: usize = 32 * 1024;

/// Timeout for another node to say whether it has an image. A user is waiting.
const ASK: Duration = Duration::from_secs(2);

/// Nodes queried concurrently.
const AT_ONCE: usize = 32;

/// Maximum nodes asked to describe an image.
const MAX_ASKED: usize = 100;

/// First frame: whether the image is private to a namespace.
const PRIVATE: &[u8] = b"private";
const FOR_ALL: &[u8] = b"for all";

/// First frame of an archive that resumes after a broken connection.
const REST: &[u8] = b"rest";

/// Attempts to resume an archive, and the delay between them. The other node may be restarting.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);

pub struct Order {
    pub from: Option<NodeId>,
    pub slot: SlotId,
    pub image: String,
}

/// Sends the image until it is complete, the peer disconnects or the daemon stops.
pub async fn serve(
    server: &Images,
    mut stream: Stream,
    order: (Order, ImagePiles, u64),
    stop: CancellationToken,
) {
    let last = tokio::select! {
        sent = send(server, &mut stream, order) => match sent {
            Ok(()) => ExecFrame::Exit(0),
            Err(body) => ExecFrame::Failed(body),
        },
        () = stop.cancelled() => ExecFrame::Failed(stops()),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &last).await;
    let _gone = stream.shutdown().await;
}

/// Checks that the requesting node needs the image, and returns the namespace for which it does.
pub(crate) async fn check(server: &Images, order: &Order) -> Result<String, ErrorBody> {
    let Order { from, slot, image } = order;
    let (from, slot, image) = (*from, slot.clone(), image.clone());
    let namespace = slot.service.namespace().to_owned();
    let needs = server.engine.ask(move |engine| {
        let from = from.unwrap_or(engine.me().node);
        needs(engine, from, &slot, &image)
    });
    let needs = needs.await;
    let needs = needs.map_err(|e| ErrorBody::new(ErrorCode::Unavailable, e.to_string()))?;
    match needs {
        true => Ok(namespace),
        false => Err(ErrorBody::new(
            ErrorCode::NoSuchItem,
            "no replica of yours needs this image, as far as is known here",
        )),
    }
}

fn refused(not: ImageNotLent) -> ErrorBody {
    match not {
        ImageNotLent::Busy => ErrorBody::new(ErrorCode::Busy, "the image is on its way to others"),
        ImageNotLent::No => {
            ErrorBody::new(ErrorCode::NoSuchItem, "this node does not have the image")
        }
    }
}

/// Replies with an image's description.
pub async fn describe(server: &Images, mut stream: Stream, order: Order) {
    let described = async {
        let namespace = check(server, &order).await?;
        let described = server
            .runtimes
            .describe_image(&order.image, &namespace)
            .await;
        let described = described.map_err(refused)?;
        serde_json::to_vec(&described)
            .map_err(|error| ErrorBody::new(ErrorCode::Internal, error.to_string()))
    };
    let answer = match described.await {
        Ok(text) => ExecFrame::Output(text.into()),
        Err(body) => ExecFrame::Failed(body),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &answer).await;
    let _gone = stream.shutdown().await;
}

async fn send(
    server: &Images,
    stream: &mut Stream,
    (order, there, after): (Order, ImagePiles, u64),
) -> Result<(), ErrorBody> {
    let namespace = check(server, &order).await?;
    let gone = |error: io::Error| ErrorBody::new(ErrorCode::PeerUnreachable, error.to_string());
    let lending = server
        .runtimes
        .lend_image(&order.image, &namespace, (&there, after));
    let mut lending = std::pin::pin!(lending);
    let lent = loop {
        match timeout(PING_EVERY, &mut lending).await {
            Ok(lent) => break lent,
            Err(_elapsed) => frames::write(stream, &ExecFrame::Ping)
                .await
                .map_err(gone)?,
        }
    };
    let lent = lent.map_err(refused)?;
    let kind = match lent.private {
        _ if after > 0 => REST,
        true => PRIVATE,
        false => FOR_ALL,
    };
    let first = ExecFrame::Output(Bytes::from_static(kind));
    frames::write(stream, &first).await.map_err(gone)?;
    pass_on(stream, lent.pieces).await.map_err(gone)
}

/// Sends all pieces, and a ping whenever the next one is late.
pub(crate) async fn pass_on(
    stream: &mut Stream,
    mut pieces: BoxStream<'static, io::Result<Bytes>>,
) -> io::Result<()> {
    loop {
        let mut piece = match timeout(PING_EVERY, pieces.next()).await {
            Ok(Some(piece)) => piece?,
            Ok(None) => return Ok(()),
            Err(_elapsed) => {
                frames::write(stream, &ExecFrame::Ping).await?;
                continue;
            }
        };
        while !piece.is_empty() {
            let part = piece.split_to(piece.len().min(PIECE));
            let frame = ExecFrame::Output(part).encode();
            // No flush is needed: the frame after the last chunk flushes it.
            stream.write_all(&frame).await?;
        }
    }
}

/// Answers whether the engine has an image.
pub async fn find(server: &Images, mut stream: Stream, image: &str) {
    let answer = match server.runtimes.has_image(image).await {
        true => ExecFrame::Exit(0),
        false => ExecFrame::Exit(1),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &answer).await;
    let _gone = stream.shutdown().await;
}

/// What the other nodes say about an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Elsewhere {
    Yes,
    /// A node does not answer.
    Perhaps,
    No,
}

/// Whether another node has an image with this name.
pub(crate) async fn elsewhere(streams: &Streams, engine: &EngineHandle, image: &str) -> Elsewhere {
    let others = engine.ask(|engine| lenders(engine).map(destination).collect::<Vec<_>>());
    let Ok(others) = others.await else {
        return Elsewhere::Perhaps;
    };
    let answers = stream::iter(others).map(async |other| {
        let request = StreamRequest::HasImage {
            image: image.to_owned(),
        };
        let asked = async {
            let mut frames = Frames::new(streams.open(&other, request).await.ok()?);
            frames.next().await.ok()?
        };
        match timeout(ASK, asked).await {
            Ok(Some(ExecFrame::Exit(0))) => Elsewhere::Yes,
            Ok(Some(ExecFrame::Exit(1))) => Elsewhere::No,
            _ => Elsewhere::Perhaps,
        }
    });
    let mut answers = std::pin::pin!(answers.buffer_unordered(AT_ONCE));
    let mut all = Elsewhere::No;
    while let Some(answer) = answers.next().await {
        match answer {
            Elsewhere::Yes => return answer,
            Elsewhere::Perhaps => all = answer,
            Elsewhere::No => {}
        }
    }
    all
}

/// Loads the uploaded archive into the container engine until it is complete, the client disconnects or the daemon
/// stops.
pub async fn load(server: &Images, (stream, namespace): (Stream, String), stop: CancellationToken) {
    let (from, mut to) = tokio::io::split(stream);
    let loading = server
        .runtimes
        .load_image(offered(Frames::new(from)), &namespace);
    let mut loading = std::pin::pin!(loading);
    let last = loop {
        // The first ping signals the client to start sending.
        if frames::write(&mut to, &ExecFrame::Ping).await.is_err() {
            return;
        }
        tokio::select! {
        done = &mut loading => break match done {
            Ok(()) => ExecFrame::Exit(0),
            Err(why) => ExecFrame::Failed(ErrorBody::new(ErrorCode::Refused, why)),
        },
        () = tokio::time::sleep(PING_EVERY) => {}
        () = stop.cancelled() => break ExecFrame::Failed(stops()), }
    };
    // The other side may have gone.
    let _gone = frames::write(&mut to, &last).await;
    let _gone = to.shutdown().await;
}

pub(crate) fn stops() -> ErrorBody {
    ErrorBody::new(ErrorCode::Unavailable, "the daemon stops")
}

/// The image archive that a client uploads.
fn offered(
    frames: Frames<impl AsyncRead + Send + Unpin + 'static>,
) -> BoxStream<'static, io::Result<Bytes>> {
    let pieces = stream::unfold(Some(frames), async |frames| {
        let mut frames = frames?;
        let why = loop {
            match timeout(SILENCE, frames.next()).await {
                Ok(Ok(Some(ExecFrame::Input(piece)))) => return Some((Ok(piece), Some(frames))),
                Ok(Ok(Some(ExecFrame::InputEnd))) => return None,
                Ok(Ok(Some(_other))) => {}
                Ok(Ok(None)) | Err(_) => break "the sender has disconnected".to_owned(),
                Ok(Err(error)) => break error.to_string(),
            }
        };
        Some((Err(io::Error::other(why)), None))
    });
    pieces.boxed()
}

/// Whether a node holds this slot or may soon, and a specification of its service names the image.
fn needs(engine: &Engine, node: NodeId, slot: &SlotId, image: &str) -> bool {
    // Other nodes get ready for the replicas of a suspect, before one of them claims the slot.
    let holds = engine.observed().any(|register| {
        let counts = register.node == node || engine.health(register.node) == NodeHealth::Suspect;
        counts
            && register
                .report
                .claims
                .iter()
                .any(|claim| claim.slot == *slot)
    });
    let names = |spec: &ServiceSpec| spec.containers().any(|one| one.image == image);
    // A node that may read all secrets saves built images with the desired state.
    let saves = engine
        .desired()
        .trust
        .role_of(node)
        .may_write_in(dunlin_state::model::BACKUP_TARGETS);
    // The destination of a move gets the image before the replica stops here.
    (holds
        || saves
        || spares::stands_by(engine, node, &slot.service)
        || engine.gives_to(node)
        || spares::spare(engine, &slot.service) == Some(node))
        && engine
            .desired()
            .trust
            .may_know(node, slot.service.namespace())
        && engine
            .desired()
            .services
            .get(&slot.service)
            .is_some_and(|service| {
                let mut before = service.rollout.previous.iter();
                names(&service.spec) || before.any(|previous| names(&previous.spec))
            })
}

/// Asks the other nodes of the cluster for images.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(crate) streams: Streams,
    pub(crate) engine: EngineHandle,
    pub(crate) pulls: Arc<Pulls>,
}

impl ImagePeers for Peers {
    fn describe<'a>(
        &'a self,
        image: &'a str,
        slot: &'a SlotId,
    ) -> BoxFuture<'a, Vec<ImageDescription>> {
        self.describe(image, slot).boxed()
    }

    fn borrow<'a>(
        &'a self,
        image: &'a str,
        slot: &'a SlotId,
        here: &'a ImagePiles,
        failed: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, BorrowedImage> {
        self.find((image, slot), here, failed).boxed()
    }

    fn share<'a>(
        &'a self,
        image: &'a str,
        slot: &'a SlotId,
        access: RegistryAccess,
    ) -> BoxFuture<'a, Option<SharedImage>> {
        self.pull_together(image, slot, access).boxed()
    }
}

impl Peers {
    /// Pass the result to the runtimes, which then fetch images through it.
    pub(crate) fn new(streams: &Streams, engine: &EngineHandle, pulls: &Arc<Pulls>) -> Arc<Self> {
        Arc::new(Self {
            streams: streams.clone(),
            engine: engine.clone(),
            pulls: Arc::clone(pulls),
        })
    }

    /// Asks the nodes that may have an image, and returns their descriptions of it.
    async fn describe(&self, image: &str, slot: &SlotId) -> Vec<ImageDescription> {
        let wanted = slot.clone();
        let others = self.engine.ask(move |engine| {
            let like_this = alike(engine);
            let others = candidates(engine, &wanted, like_this);
            others.into_iter().take(MAX_ASKED).collect::<Vec<_>>()
        });
        let Ok(others) = others.await else {
            return Vec::new();
        };
        let answers = stream::iter(others).map(async |other| {
            let asked = self.ask_for_description(&other, image, slot);
            timeout(ASK, asked).await.ok().flatten()
        });
        let answers = answers.buffer_unordered(AT_ONCE);
        answers.filter_map(std::future::ready).collect().await
    }

    async fn ask_for_description(
        &self,
        other: &Destination,
        image: &str,
        slot: &SlotId,
    ) -> Option<ImageDescription> {
        let request = StreamRequest::DescribeImage {
            image: image.to_owned(),
            slot: slot.clone(),
        };
        let stream = self.streams.open(other, request).await.ok()?;
        match Frames::new(stream).next().await {
            Ok(Some(ExecFrame::Output(text))) => serde_json::from_slice(&text).ok(),
            _nothing => None,
        }
    }

    /// Asks the candidates one after the other. A node without the image says so at once.
    async fn find(
        &self,
        (image, slot): (&str, &SlotId),
        here: &ImagePiles,
        failed: &BTreeSet<NodeId>,
    ) -> BorrowedImage {
        let wanted = slot.clone();
        let others = self
            .engine
            .ask(move |engine| candidates(engine, &wanted, |_all| true));
        let Ok(others) = others.await else {
            return BorrowedImage::Nowhere("this daemon stops".to_owned());
        };
        let mut busy = false;
        for other in others.iter().filter(|other| !failed.contains(&other.node)) {
            match self.ask(other, (image, slot), here).await {
                Ok(image) => {
                    return BorrowedImage::Coming {
                        from: other.node,
                        name: other.name.clone(),
                        image,
                    };
                }
                Err(refused) => busy |= refused == Some(ErrorCode::Busy),
            }
        }
        match busy {
            true => BorrowedImage::Busy,
            false => {
                let text = "it was built or loaded on a node that does not answer now, or that has lost it; \
                            deploy it again where it is, or push it to a registry";
                BorrowedImage::Nowhere(text.to_owned())
            }
        }
    }

    /// The error is the code of a refusal.
    async fn ask(
        &self,
        other: &Destination,
        (image, slot): (&str, &SlotId),
        here: &ImagePiles,
    ) -> Result<LentImage, Option<ErrorCode>> {
        let asked = Arc::new((other.clone(), image.to_owned(), slot.clone(), here.encode()));
        let (kind, frames) = self.open(&asked, 0).await?;
        let peers = self.clone();
        let again = move |after| {
            let (peers, asked) = (peers.clone(), Arc::clone(&asked));
            async move { peers.rest(&asked, after).await }
        };
        Ok(LentImage {
            private: kind != FOR_ALL,
            pieces: arriving::archive(frames, again),
        })
    }

    /// Resumes the archive at byte `after`, as long as the other node is alive.
    async fn rest(&self, asked: &Asked, after: u64) -> Option<Frames<Stream>> {
        let node = asked.0.node;
        for _ in 0..TRIES {
            tokio::time::sleep(PAUSE).await;
            let lives = self
                .engine
                .ask(move |engine| engine.health(node) == NodeHealth::Alive);
            if !lives.await.ok()? {
                return None;
            }
            match self.open(asked, after).await {
                Ok((kind, frames)) => return (kind == REST).then_some(frames),
                Err(Some(ErrorCode::NoSuchItem)) => return None,
                Err(_transient) => {}
            }
        }
        None
    }

    /// Opens the stream, and returns the first frame and a reader for the rest.
    async fn open(
        &self,
        (other, image, slot, there): &Asked,
        after: u64,
    ) -> Result<(Bytes, Frames<Stream>), Option<ErrorCode>> {
        let request = StreamRequest::Image {
            image: image.clone(),
            slot: slot.clone(),
            there: there.clone(),
            after,
        };
        let stream = self.streams.open(other, request).await;
        let mut frames = Frames::new(stream.map_err(|failure| Some(failure.0.code))?);
        loop {
            match timeout(SILENCE, frames.next()).await {
                Ok(Ok(Some(ExecFrame::Output(kind)))) => return Ok((kind, frames)),
                Ok(Ok(Some(ExecFrame::Ping))) => {}
                Ok(Ok(Some(ExecFrame::Failed(body)))) => return Err(Some(body.code)),
                Ok(Ok(_) | Err(_)) | Err(_) => return Err(None),
            }
        }
    }
}

/// A node, an image, the slot that needs it, and the layers that are here.
type Asked = (Destination, String, SlotId, String);

/// The nodes that may have an image, likely ones first: those that hold slots of the same service. Nodes behind a
/// metered link come last, after those of other sites.
fn candidates(
    engine: &Engine,
    slot: &SlotId,
    is_asked: impl Fn(&NodeRegister) -> bool,
) -> Vec<Destination> {
    let asked = lenders(engine).filter(|register| is_asked(register));
    let ranked = asked.map(|register| {
        let mut claims = register.report.claims.iter();
        let runs_it = claims.any(|claim| claim.slot.service == slot.service);
        ((engine.distance(register.node), !runs_it), register.node)
    });
    let ranked: BTreeSet<(_, NodeId)> = ranked.collect();
    let nodes = ranked
        .into_iter()
        .filter_map(|(_, node)| engine.register(node));
    nodes.map(destination).collect()
}

/// Whether another node has this node's platform, so that a multi-platform digest resolves to the same image.
pub(crate) fn alike(engine: &Engine) -> impl Fn(&NodeRegister) -> bool {
    let me = engine.register(engine.me().node);
    let platform = |facts: &Facts| (facts.os.clone(), facts.arch.clone());
    let own = me.map(|register| platform(&register.report.facts));
    move |other| own.as_ref() == Some(&platform(&other.report.facts))
}

/// The other live nodes that have a container engine. A leaf lends only within its site.
pub(crate) fn lenders(engine: &Engine) -> impl Iterator<Item = &Arc<NodeRegister>> {
    let me = engine.me().node;
    engine.observed().filter(move |register| {
        let facts = &register.report.facts;
        register.node != me
            && (!register.report.is_leaf() || engine.is_peer(register.node))
            && facts.engine.is_some()
            && engine.health(register.node) == NodeHealth::Alive
    })
}

pub(crate) fn destination(register: &Arc<NodeRegister>) -> Destination {
    Destination {
        node: register.node,
        name: register.report.name.clone(),
        address: register.report.address,
    }
}
