//! The streams of [shared pulls](crate::pulls). Nodes form the chain in the order of their ids.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest};
use dunlin_core::engine::Engine;
use dunlin_gossip::membership::Distance;
use dunlin_runtime::registry::Registry;
use dunlin_runtime::{RegistryAccess, SharedImage};
use dunlin_state::model::route::ZONE_LABEL;
use dunlin_state::model::{Mode, NodeId, NodeRegister, Phase, SlotId};
use futures::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Images;
use crate::image::{Order, Peers, alike, arriving, check, destination, lenders, pass_on, stops};
use crate::pulls::{Pieces, Upstream, locked};

/// Nodes on either side of this one that are asked for a blob.
const MAX_ASKED: usize = 4;

/// Time for a node to accept or refuse; it may first wait for its own manifest.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a blob to its end, or until the other node or the daemon stops.
pub async fn serve(
    server: &Images,
    mut stream: Stream,
    order: (Order, String, u64),
    stop: CancellationToken,
) {
    let last = match stop
        .run_until_cancelled(send(server, &mut stream, order))
        .await
    {
        Some(Ok(())) => ExecFrame::Exit(0),
        Some(Err(body)) => ExecFrame::Failed(body),
        None => ExecFrame::Failed(stops()),
    };
    // The other node may have gone.
    let _gone = frames::write(&mut stream, &last).await;
    let _gone = stream.shutdown().await;
}

async fn send(
    server: &Images,
    stream: &mut Stream,
    (order, digest, offset): (Order, String, u64),
) -> Result<(), ErrorBody> {
    let namespace = check(server, &order).await?;
    let (image, follows) = ((&*order.image, &*namespace), Some(server.node) < order.from);
    let pieces = server.pulls.blob(image, (&digest, offset), follows).await;
    let none = || ErrorBody::new(ErrorCode::NoSuchItem, "this node does not pull the layer");
    let pieces = server.runtimes.paced(pieces.ok_or_else(none)?);
    let gone = |error: io::Error| ErrorBody::new(ErrorCode::PeerUnreachable, error.to_string());
    let accepted = ExecFrame::Output(Bytes::new());
    frames::write(stream, &accepted).await.map_err(gone)?;
    pass_on(stream, pieces).await.map_err(gone)
}

impl Peers {
    /// Opens a loopback registry for the engine, if other nodes may pull the image too.
    pub(crate) async fn pull_together(
        &self,
        image: &str,
        slot: &SlotId,
        access: RegistryAccess,
    ) -> Option<SharedImage> {
        let wanted = slot.clone();
        let is_shared = self.engine.ask(move |engine| is_shared(engine, &wanted));
        is_shared.await.ok().filter(|is| *is)?;
        let offer = async {
            let registry = Registry::of(image, access).await;
            let (upstream, namespace) = (self.upstream(image, slot), slot.service.namespace());
            self.pulls
                .offer((image, namespace), registry, upstream)
                .await
        };
        let offer = offer.await;
        let offer = offer.inspect_err(|reason| tracing::debug!(image, reason, "no shared pull"));
        offer.ok().map(|offer| SharedImage {
            reference: offer.reference.clone(),
            open: Box::new(offer),
        })
    }

    fn upstream(&self, image: &str, slot: &SlotId) -> Upstream {
        let asked = Arc::new((self.clone(), image.to_owned(), slot.clone()));
        // Each node is asked for a blob once: after a break the next one sends the rest.
        let tried: Arc<Mutex<BTreeSet<(NodeId, String)>>> = Arc::default();
        Arc::new(move |digest, offset| {
            let (asked, tried) = (Arc::clone(&asked), Arc::clone(&tried));
            async move {
                let (peers, image, slot) = &*asked;
                let wanted = slot.clone();
                let sources = peers.engine.ask(move |engine| sources(engine, &wanted));
                for source in sources.await.ok()? {
                    if !locked(&tried).insert((source.node, digest.clone())) {
                        continue;
                    }
                    let request = StreamRequest::Blob {
                        image: image.clone(),
                        slot: slot.clone(),
                        digest: digest.clone(),
                        offset,
                    };
                    let answer = timeout(ANSWER_TIMEOUT, peers.blob(&source, request)).await;
                    if let Ok(Some(pieces)) = answer {
                        return Some(pieces);
                    }
                }
                None
            }
            .boxed()
        })
    }

    async fn blob(&self, source: &Destination, request: StreamRequest) -> Option<Pieces> {
        let mut frames = Frames::new(self.streams.open(source, request).await.ok()?);
        let is_accepted = matches!(frames.next().await, Ok(Some(ExecFrame::Output(_))));
        is_accepted.then(|| arriving::archive(frames, |_offset| std::future::ready(None)))
    }
}

/// The other nodes of this zone and platform that run containers.
fn neighbours(engine: &Engine) -> impl Iterator<Item = &Arc<NodeRegister>> {
    let zone = |register: &NodeRegister| {
        let mut labels = engine
            .desired()
            .labels_of(register.node, &register.report.labels);
        labels.remove(ZONE_LABEL)
    };
    let own = engine.register(engine.me().node).and_then(|own| zone(own));
    let is_alike = alike(engine);
    lenders(engine).filter(move |other| {
        let is_metered = engine.distance(other.node) == Some(Distance::Metered);
        is_alike(other) && zone(other) == own && !is_metered
    })
}

/// Whether another node may pull the image of a slot now, or within a rollout.
fn is_shared(engine: &Engine, slot: &SlotId) -> bool {
    let Some(service) = engine.desired().services.get(&slot.service) else {
        return false;
    };
    let others = neighbours(engine).count();
    let wanted = match service.spec.mode {
        Mode::Replicated => service.wanted_replicas() as usize,
        Mode::Global => others + 1,
    };
    let claims = engine.observed().flat_map(|node| &node.report.claims);
    let running =
        claims.filter(|claim| claim.slot.service == slot.service && claim.phase == Phase::Running);
    let is_updated = service.rollout.previous.is_some() && !service.rollout.done;
    others > 0 && wanted > 1 && (is_updated || running.count() + 1 < wanted)
}

/// The nodes to ask: those before this one in the chain, nearest first, then those after it.
fn sources(engine: &Engine, slot: &SlotId) -> Vec<Destination> {
    let me = engine.me().node;
    let holders = neighbours(engine).filter(|other| {
        let mut claims = other.report.claims.iter();
        claims.any(|claim| claim.slot.service == slot.service)
    });
    let (mut before, mut after): (Vec<_>, Vec<_>) = holders.partition(|other| other.node < me);
    before.sort_by_key(|other| Reverse(other.node));
    after.sort_by_key(|other| other.node);
    let nearest = |side: Vec<_>| side.into_iter().take(MAX_ASKED).map(destination);
    nearest(before).chain(nearest(after)).collect()
}
