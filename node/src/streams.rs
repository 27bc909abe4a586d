//! Streams from any node to the node that has a replica, volume or image, for example to run a command in a replica.
//!
//! A stream begins with an [`Opening`]: the request, its author and the credentials that authorize it. The node that
//! got the API request opens the stream to the target node over the control plane's connection, or to itself in memory.
//! [`StreamServerTask`] serves both alike.
//!
//! A node serves a peer only what the peer could also get by changing the desired state. The peer's certificate must
//! allow it to write in the namespace or, for an image, the peer must have a replica that uses it. All members may
//! fetch the HTTP proxy's certificates, and the node with a volume's data may keep copies of it on other nodes.
//! Dropping either end of a stream cancels the work at the other end.

mod backup;
mod blobs;
mod copies;
mod exec;
mod files;
pub(crate) mod frames;
mod image;
mod moves;
mod removed;
mod server;
mod spares;
mod standby;
mod stored;
mod volume;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_api::{ErrorCode, ExecStart};
use dunlin_gossip::net::{Control, RpcError};
use dunlin_state::model::{NodeId, ServiceKey, SlotId, VolumeId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use crate::api::Failure;
use crate::http_proxy::Asked as CertificateAsked;

pub(crate) use backup::{BackupRequest, Restore, unknown as no_such_target};
pub(crate) use image::{Peers as ImagesElsewhere, may_be_elsewhere};
pub(crate) use moves::{MoveTask, Moves, QUEUE as MOVES};
pub(crate) use server::{QUEUE, StreamServer, StreamServerTask};
use standby::CopyAct;
pub(crate) use standby::Sender as CopySender;
pub(crate) use stored::{StoredAct, ask as ask_for_stored};

/// Maximum size of an opening: the largest command frame plus certificates.
const MAX_OPENING: usize = 128 * 1024;

/// Buffer size of an in-memory stream, in each direction. It is large because on a busy host each wait for the other
/// end takes tens of milliseconds.
const IN_MEMORY: usize = 1024 * 1024;

/// The acknowledgement that a node sends after reading an opening, before it acts on it.
const TAKEN: u8 = 1;

/// Time to open a stream to another node.
const OPEN: Duration = Duration::from_secs(10);

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A stream to another node or within this node.
pub(crate) type Stream = Box<dyn Duplex>;

/// A request that opens a stream to a node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StreamRequest {
    Exec {
        slot: SlotId,
        start: Box<ExecStart>,
        /// Whether the user is confined to namespaces. The replica's node does the check, because it knows the running
        /// specification.
        #[serde(default)]
        confined: bool,
    },
    Volume {
        volume: VolumeId,
        act: VolumeAct,
    },
    /// Load an image into the engine; its archive follows.
    LoadImage {
        /// The namespace in which services may use the image.
        namespace: String,
    },
    /// Send an image for a replica of the requesting node.
    Image {
        image: String,
        slot: SlotId,
        /// The layers that need not be sent, each with those below it. Older releases send all layers.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        there: String,
        /// The bytes of the archive that arrived before the connection broke. Older releases restart from the
        /// beginning, and do not mark their reply as resumed.
        #[serde(default, skip_serializing_if = "is_zero")]
        after: u64,
    },
    /// A blob of an image that the other node pulls too, from an offset on.
    Blob {
        image: String,
        slot: SlotId,
        digest: String,
        offset: u64,
    },
    /// Describe an image, for a replica of the requesting node. Older releases close the stream.
    DescribeImage {
        image: String,
        slot: SlotId,
    },
    /// Report whether the container engine has an image with this name. Older releases close the stream.
    HasImage {
        image: String,
    },
    /// List or prune the node's images. Older releases close the stream.
    StoredImages {
        act: StoredAct,
    },
    /// Resolve a service's tag at its registry and update the service. Older releases close the stream.
    LookAtTag {
        service: ServiceKey,
    },
    Certificate(CertificateAsked),
    /// Older releases close the stream.
    Backup(BackupRequest),
    /// Move a volume to another node, together with the replicas that use it.
    Move {
        volume: VolumeId,
        to: NodeId,
        /// Rate limit in bytes per second while the services are running.
        #[serde(default)]
        limit: Option<u64>,
    },
    /// Keep a standby copy of a volume that is active on the requesting node.
    Copy {
        volume: VolumeId,
        act: CopyAct,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VolumeAct {
    Export,
    /// Replace the data with an uploaded archive.
    Import {
        /// Whether to overwrite existing data.
        force: bool,
    },
    Remove,
    /// Create an empty volume if none exists.
    Create,
    /// Promote this node's standby copy to replace the data on a lost node.
    Promote,
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

impl StreamRequest {
    /// Namespace in which the caller needs write access.
    fn namespace(&self) -> &str {
        match self {
            Self::Exec { slot, .. }
            | Self::Image { slot, .. }
            | Self::Blob { slot, .. }
            | Self::DescribeImage { slot, .. } => slot.service.namespace(),
            Self::Volume { volume, .. } | Self::Move { volume, .. } | Self::Copy { volume, .. } => {
                volume.namespace()
            }
            Self::LoadImage { namespace } => namespace,
            Self::Backup(request) => request.namespace(),
            // Any member may make these requests.
            Self::HasImage { .. }
            | Self::StoredImages { .. }
            | Self::LookAtTag { .. }
            | Self::Certificate(_) => "",
        }
    }
}

/// First message of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Opening {
    #[serde(rename = "wish")]
    pub(crate) purpose: StreamRequest,
    pub(crate) author: String,
    /// The certificate chain that authorizes the requesting node, in base64. Not needed within a node.
    pub(crate) chain: Option<String>,
}

pub(crate) struct IncomingStream {
    /// The node that opened the stream; `None` for this node itself.
    pub(crate) from: Option<NodeId>,
    pub(crate) stream: Stream,
}

#[derive(Clone)]
pub(crate) struct Streams {
    pub(crate) node: NodeId,
    pub(crate) control: Control,
    pub(crate) server: mpsc::Sender<IncomingStream>,
}

#[derive(Debug, Clone)]
pub(crate) struct Destination {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) address: Option<SocketAddr>,
}

impl Streams {
    /// Opens a stream to a node, sends the opening and waits for its acknowledgement.
    ///
    /// The connection may be a stale one from before the node restarted, or the one of two duplicates that gets closed.
    /// So an opening that is lost before the acknowledgement is retried once. If only the acknowledgement was lost, the
    /// work that the node has started ends with the first stream.
    pub(crate) async fn open(
        &self,
        to: &Destination,
        opening: &Opening,
    ) -> Result<Stream, Failure> {
        let opened = match self.try_open(to, opening).await {
            Err(NotOpened::Lost(_)) => {
                tracing::debug!(node = to.name, "a stream is opened again");
                self.try_open(to, opening).await
            }
            opened => opened,
        };
        opened.map_err(|(NotOpened::Lost(failure) | NotOpened::Failed(failure))| failure)
    }

    async fn try_open(&self, to: &Destination, opening: &Opening) -> Result<Stream, NotOpened> {
        let mut stream = match to.node == self.node {
            true => self.open_here()?,
            false => self.open_there(to).await?,
        };
        let answered = async {
            write_opening(&mut stream, opening).await?;
            stream.read_u8().await
        };
        match tokio::time::timeout(OPEN, answered).await {
            Ok(Ok(TAKEN)) => Ok(stream),
            Ok(Ok(_other)) => Err(unreachable(to, &"it speaks another protocol").into()),
            Ok(Err(error)) => Err(NotOpened::Lost(unreachable(to, &error))),
            Err(_elapsed) => Err(unreachable(to, &"it accepts no data").into()),
        }
    }

    fn open_here(&self) -> Result<Stream, Failure> {
        let (ours, theirs) = tokio::io::duplex(IN_MEMORY);
        let incoming = IncomingStream {
            from: None,
            stream: Box::new(theirs),
        };
        let busy = "this node has too many such streams open; try again";
        self.server
            .try_send(incoming)
            .map_err(|_full| Failure::new(ErrorCode::Busy, busy))?;
        Ok(Box::new(ours))
    }

    async fn open_there(&self, to: &Destination) -> Result<Stream, NotOpened> {
        let Some(address) = to.address else {
            return Err(unreachable(to, &"its address is not known").into());
        };
        match self.control.open_stream(to.node, address, OPEN).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error @ RpcError::Disconnected) => Err(NotOpened::Lost(unreachable(to, &error))),
            Err(error @ RpcError::Unavailable) => {
                let failure = Failure::new(ErrorCode::Busy, error.to_string());
                Err(NotOpened::Lost(failure))
            }
            Err(error) => Err(unreachable(to, &error).into()),
        }
    }
}

enum NotOpened {
    /// The connection broke before the node accepted the request.
    Lost(Failure),
    /// A permanent failure: a retry would not help.
    Failed(Failure),
}

impl From<Failure> for NotOpened {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(crate) fn unreachable(to: &Destination, why: &dyn std::fmt::Display) -> Failure {
    let text = format!("cannot reach {}: {why}", to.name);
    Failure::new(ErrorCode::PeerUnreachable, text)
}

async fn write_opening(stream: &mut Stream, opening: &Opening) -> io::Result<()> {
    let bytes = serde_json::to_vec(opening)?;
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    stream.write_u32(length).await?;
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Reads the opening message and confirms it.
async fn take_opening(stream: &mut Stream) -> io::Result<Opening> {
    let opening = read_opening(stream).await?;
    stream.write_u8(TAKEN).await?;
    stream.flush().await?;
    Ok(opening)
}

async fn read_opening(stream: &mut Stream) -> io::Result<Opening> {
    let length = usize::try_from(stream.read_u32().await?).unwrap_or(usize::MAX);
    if length > MAX_OPENING {
        return Err(io::Error::other("its first message is too long"));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}
