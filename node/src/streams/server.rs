//! Serves the streams that are opened to this node.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use dunlin_api::tls::{Presented, Proof};
use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_state::model::NodeId;
use dunlin_trust::{Chain, PublicKey};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    IncomingStream, MoveTask, Moves, Opening, StreamRequest, backup, blobs, exec, image, moves,
    spares, standby, stored, take_opening, volume,
};
use crate::api::{Authority, Caller, EventLog, GateAuthority, judge};
use crate::backups::Backups;
use crate::daemon::clock::wall_millis;
use crate::daemon::handle::EngineHandle;
use crate::daemon::shares::{Pool, Wanted};
use crate::http_proxy::{self, Certificates};
use crate::pulls::Pulls;
use dunlin_runtime::transfer::Copies;
use dunlin_runtime::{ImagePiles, RuntimesHandle, VolumeRoot};

/// Maximum concurrent streams: tens of users with a shell each. A stream may use about 200 KB.
const STREAMS: Pool = Pool {
    at_once: 64,
    waiting: 16,
};
/// Maximum incoming streams that await handling.
pub(crate) const QUEUE: usize = 16;
/// Time limit for the opening message of a stream.
const OPENING: Duration = Duration::from_secs(10);
/// Time for running streams to end when the daemon stops.
const FAREWELL: Duration = Duration::from_secs(2);

pub(crate) struct StreamServerTask {
    pub(crate) incoming_streams: mpsc::Receiver<IncomingStream>,
    pub(crate) server: StreamServer,
    pub(crate) moves: MoveTask,
}

#[derive(Clone)]
pub(crate) struct StreamServer {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) runtimes: RuntimesHandle,
    pub(crate) engine: EngineHandle,
    pub(crate) authority: Arc<GateAuthority>,
    pub(crate) events: EventLog,
    pub(crate) volumes: VolumeRoot,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) backups: Backups,
    pub(crate) copies: Copies,
    pub(crate) moves: Moves,
    pub(crate) pulls: Arc<Pulls>,
}

impl StreamServerTask {
    /// Serves until `stop` is cancelled, then ends the running streams.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Self {
            incoming_streams,
            server,
            moves,
        } = self;
        if let Err(error) = standby::report(&server.engine, &server.copies).await {
            tracing::warn!(%error, "the engine could not be notified of copies");
        }
        let keeping = standby::keep(server.clone(), moves.sender.clone(), stop.clone());
        let moving = moves.run(stop.clone());
        let saving = backup::follow(server.clone(), stop.clone());
        let images = async {
            tokio::join!(
                stored::follow(&server),
                spares::follow(&server),
                server.pulls.expire()
            )
        };
        let images = stop.run_until_cancelled(images);
        tokio::join!(
            serve(incoming_streams, &server, &stop),
            moving,
            keeping,
            saving,
            images
        );
    }
}

async fn serve(
    mut incoming_streams: mpsc::Receiver<IncomingStream>,
    server: &StreamServer,
    stop: &CancellationToken,
) {
    let begin = |incoming| server.clone().serve(incoming, stop.clone());
    let served = STREAMS.serve(&mut incoming_streams, begin, stop);
    let mut served = served.await;
    let ended = async { while served.join_next().await.is_some() {} };
    if tokio::time::timeout(FAREWELL, ended).await.is_err() {
        served.shutdown().await;
    }
}

impl Wanted for IncomingStream {
    fn by(&self) -> Option<NodeId> {
        self.from
    }
}

impl StreamServer {
    #[expect(clippy::too_many_lines, reason = "one for each request")]
    async fn serve(self, incoming: IncomingStream, stop: CancellationToken) {
        let IncomingStream { from, mut stream } = incoming;
        let opening = match tokio::time::timeout(OPENING, take_opening(&mut stream)).await {
            Ok(Ok(opening)) => opening,
            Ok(Err(error)) => {
                tracing::debug!(?from, %error, "a stream to this node begins with an invalid request");
                return;
            }
            Err(_elapsed) => {
                tracing::debug!(?from, "a stream to this node sent no request");
                return;
            }
        };
        let judged = from.map(|node| self.judge(node, &opening)).transpose();
        let (asker, refused) = match judged {
            Ok(asker) => (asker, None),
            Err(refused) => (None, Some(refused)),
        };
        match opening.purpose {
            StreamRequest::Exec {
                slot,
                start,
                confined,
            } => {
                let order = exec::Order {
                    slot,
                    start: *start,
                    confined: confined || asker.is_some_and(|asker| asker.confined().is_some()),
                    author: opening.author,
                };
                exec::serve(&self, stream, order, refused, stop).await;
            }
            StreamRequest::Volume { volume, act } => {
                let order = volume::Order {
                    volume,
                    act,
                    author: opening.author,
                };
                volume::serve(&self, stream, order, refused, stop).await;
            }
            StreamRequest::Backup(request) => {
                backup::serve(&self, stream, request, opening.author, refused, stop).await;
            }
            StreamRequest::Move { volume, to, limit } => {
                let request = moves::Request::new((volume, to), limit, opening.author);
                moves::serve(&self, stream, request, refused, stop).await;
            }
            // Authorized by ownership of the data, not by the peer's certificates.
            StreamRequest::Copy { volume, act } => {
                let from = from.unwrap_or(self.node);
                let order = standby::Order { from, volume, act };
                standby::serve(&self, stream, order, stop).await;
            }
            StreamRequest::LoadImage { namespace } => {
                image::load(&self, (stream, namespace), refused, stop).await;
            }
            // Authorized by the peer's slots, not by its certificates.
            StreamRequest::Image {
                image,
                slot,
                there,
                after,
            } => {
                let order = image::Order { from, slot, image };
                let there = ImagePiles::decode(&there);
                image::serve(&self, stream, (order, there, after), stop).await;
            }
            StreamRequest::Blob {
                image,
                slot,
                digest,
                offset,
            } => {
                let order = image::Order { from, slot, image };
                blobs::serve(&self, stream, (order, digest, offset), stop).await;
            }
            StreamRequest::DescribeImage { image, slot } => {
                let order = image::Order { from, slot, image };
                image::describe(&self, stream, order).await;
            }
            StreamRequest::StoredImages { act } => stored::serve(&self, stream, act).await,
            StreamRequest::LookAtTag { service } => {
                image::look_at_tag(&self, stream, service, opening.author).await;
            }
            StreamRequest::HasImage { image } => image::find(&self, stream, &image).await,
            StreamRequest::Certificate(asked) => {
                http_proxy::serve(&self.certificates, (stream, from), asked).await
            }
        }
    }

    /// Authenticates a peer and checks that it may make this request.
    fn judge(&self, node: NodeId, opening: &Opening) -> Result<Caller, ErrorBody> {
        let refuse = |message: String| Err(ErrorBody::new(ErrorCode::Forbidden, message));
        let now = wall_millis() / 1_000;
        let Some(own) = self.authority.proof(now) else {
            return refuse("that node has not been let into its cluster yet".to_owned());
        };
        let chain = opening.chain.as_ref();
        let chain = chain.and_then(|text| BASE64.decode(text.as_bytes()).ok());
        let Some(chain) = chain.and_then(|bytes| Chain::decode(&bytes).ok()) else {
            return refuse(
                "the node that was asked may not change services: ask one whose ticket was for an operator, or one that runs the replica"
                    .to_owned(),
            );
        };
        let presented = Presented {
            key: PublicKey(*node.as_bytes()),
            proof: Some(Proof {
                root: own.root,
                chain,
            }),
        };
        let caller = judge(&*self.authority, Some(&presented), now);
        let allowed = caller.may_write(opening.purpose.namespace());
        allowed.map(|()| caller).map_err(|failure| failure.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::shares::tests::flood;

    #[tokio::test]
    async fn one_peer_opens_streams_without_an_end_and_others_are_served() {
        assert_eq!(flood(STREAMS).await, (16, 4));
    }
}
