//! Keeps the nodes of one project in step while each copies its own volumes, so that all copies show one moment.
//!
//! The leader has a stream to each other node. At every step it waits for a message from all, and answers with its time.
//! A node that fails or is lost ends the work of all.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::clock::wall_millis;
use dunlin_base::nodes::place;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, PauseWork, Stream, StreamRequest};
use dunlin_state::model::{NodeId, VolumeId};
use dunlin_storage::Barrier;
use futures::future::{BoxFuture, try_join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Mutex;

use crate::Data;
use crate::volume::{failed, unanswered};

/// One step may be the first backup of a large volume.
const STEP: Duration = Duration::from_secs(24 * 3_600);
const MAX_SKEW_MS: u64 = 3_600_000;
const PIECE: usize = 32 << 10;

pub(crate) struct SharedPause<'a> {
    server: &'a Data,
    /// The volumes of all nodes.
    pub(crate) volumes: &'a [VolumeId],
    peers: Vec<Mutex<Peer>>,
    is_leader: bool,
    /// The leader's time at the last step.
    at: AtomicU64,
}

/// The other end of a stream on which nodes work in step.
pub(crate) struct Peer {
    pub(crate) node: Destination,
    pub(crate) frames: Frames<ReadHalf<Stream>>,
    pub(crate) into: WriteHalf<Stream>,
}

impl<'a> SharedPause<'a> {
    pub(crate) fn lead(server: &'a Data, volumes: &'a [VolumeId]) -> Self {
        Self {
            server,
            volumes,
            peers: Vec::new(),
            is_leader: true,
            at: AtomicU64::default(),
        }
    }

    pub(crate) async fn follow(
        server: &'a Data,
        volumes: &'a [VolumeId],
        leader: NodeId,
        stream: Stream,
    ) -> Result<Self, ErrorBody> {
        let leader = Peer::new(locate(server, leader).await?, stream);
        Ok(Self::led_by(server, volumes, leader))
    }

    pub(crate) fn led_by(server: &'a Data, volumes: &'a [VolumeId], leader: Peer) -> Self {
        Self {
            peers: vec![Mutex::new(leader)],
            is_leader: false,
            ..Self::lead(server, volumes)
        }
    }

    /// Adds a node, and waits until it has [accepted](Self::accept).
    pub(crate) async fn invite(&mut self, node: NodeId, work: PauseWork) -> Result<(), ErrorBody> {
        let (node, volumes) = (locate(self.server, node).await?, self.volumes.to_vec());
        let stream = Box::pin(
            self.server
                .streams
                .open(&node, StreamRequest::Pause { volumes, work }),
        )
        .await;
        self.add(Peer::new(node, stream.map_err(|failure| failure.0)?))
            .await
    }

    /// Like [`Self::invite`], for a node that another request has asked.
    pub(crate) async fn add(&mut self, mut peer: Peer) -> Result<(), ErrorBody> {
        peer.receive::<()>(self.server).await?;
        self.peers.push(Mutex::new(peer));
        Ok(())
    }

    /// Ends the pause, and keeps its streams.
    pub(crate) fn into_peers(self) -> Vec<Peer> {
        self.peers.into_iter().map(Mutex::into_inner).collect()
    }

    pub(crate) async fn accept(&self) -> Result<(), ErrorBody> {
        self.send(&()).await
    }

    pub(crate) async fn end(self, result: Result<(), ErrorBody>) {
        let server = self.server;
        for peer in self.into_peers() {
            peer.end(server, &result).await;
        }
    }

    /// `None` if all volumes are on this node.
    pub(crate) fn barrier(&self) -> Option<&dyn Barrier> {
        (!self.peers.is_empty()).then_some(self)
    }

    /// The time that all nodes give to their copies, right after the pause.
    pub(crate) fn moment(&self) -> Option<u64> {
        self.barrier().map(|_| self.at.load(Ordering::Relaxed))
    }

    /// Waits until all nodes have come this far. The leader gets the messages of the others.
    pub(crate) async fn step<T: Serialize + DeserializeOwned>(
        &self,
        own: &T,
    ) -> Result<Vec<T>, ErrorBody> {
        if self.is_leader {
            let (others, at) = (self.receive().await?, wall_millis());
            self.at.store(at, Ordering::Relaxed);
            return self.send(&at).await.map(|()| others);
        }
        self.send(own).await?;
        for at in self.receive::<u64>().await? {
            if at.abs_diff(wall_millis()) > MAX_SKEW_MS {
                return Err(failed(
                    &"the clocks of the project's nodes differ by more than an hour",
                ));
            }
            self.at.store(at, Ordering::Relaxed);
        }
        Ok(Vec::new())
    }

    async fn receive<T: DeserializeOwned>(&self) -> Result<Vec<T>, ErrorBody> {
        try_join_all(
            self.peers
                .iter()
                .map(|peer| async move { peer.lock().await.receive(self.server).await }),
        )
        .await
    }

    async fn send(&self, message: &impl Serialize) -> Result<(), ErrorBody> {
        for peer in &self.peers {
            peer.lock().await.send(message).await?;
        }
        Ok(())
    }
}

impl Barrier for SharedPause<'_> {
    fn wait(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.step(&()).await.map(drop).map_err(|body| body.message) })
    }
}

impl Peer {
    pub(crate) fn new(node: Destination, stream: Stream) -> Self {
        let (from, into) = tokio::io::split(stream);
        Self {
            node,
            frames: Frames::new(from),
            into,
        }
    }

    pub(crate) async fn send(&mut self, message: &impl Serialize) -> Result<(), ErrorBody> {
        let text = serde_json::to_vec(message).map_err(|error| failed(&error))?;
        let pieces = text.chunks(PIECE).map(Bytes::copy_from_slice);
        for frame in pieces.map(ExecFrame::Output).chain([ExecFrame::Exit(0)]) {
            if frames::write(&mut self.into, &frame).await.is_err() {
                return Err(self.gone());
            }
        }
        Ok(())
    }

    /// Closes the stream, after a failure with its reason.
    pub(crate) async fn end(mut self, server: &Data, result: &Result<(), ErrorBody>) {
        if let Err(body) = result {
            let body = ErrorBody {
                message: format!("on {}: {}", server.name, body.message),
                ..body.clone()
            };
            let _gone = frames::write(&mut self.into, &ExecFrame::Failed(body)).await;
        }
        let _gone = self.into.shutdown().await;
    }

    pub(crate) fn gone(&self) -> ErrorBody {
        ErrorBody::new(
            ErrorCode::PeerUnreachable,
            format!(
                "{}, which has other volumes of the project, has stopped answering",
                self.node.name
            ),
        )
    }

    pub(crate) async fn receive<T: DeserializeOwned>(
        &mut self,
        server: &Data,
    ) -> Result<T, ErrorBody> {
        let text = tokio::select! {
            text = self.frames.output(&self.node, STEP) => text.map_err(|failure| failure.0)?,
            () = lost(server, self.node.node) => return Err(self.gone()),
        };
        serde_json::from_slice(&text).map_err(|error| failed(&error))
    }
}

pub(crate) async fn locate(server: &Data, node: NodeId) -> Result<Destination, ErrorBody> {
    server
        .engine
        .ask(move |engine| place(engine, node, &node.short()))
        .await
        .map_err(unanswered)
}

/// Returns once the cluster has given a node up.
pub(crate) async fn lost(server: &Data, node: NodeId) {
    while server
        .engine
        .ask(move |engine| engine.health(node).holds_claims())
        .await
        .unwrap_or(true)
    {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The answer to a leader whose volumes this node does not take for one project.
pub(crate) fn unknown_set() -> ErrorBody {
    ErrorBody::new(
        ErrorCode::Busy,
        "the volumes of the project have just changed; try again",
    )
}
