//! Streams from any node to the node that has a replica, volume or image, for example to run a command in a replica.
//!
//! A stream begins with an [`Opening`]: the request, its author and the credentials that authorize it. The node that
//! got the API request opens the stream to the target node over the control plane's connection, or to itself in memory.
//! [`admit`] checks both against one table of rights.
//!
//! Dropping either end of a stream cancels the work at the other end.

mod admission;
pub mod frames;
pub mod relay;
mod request;

pub use admission::{Admitted, admit, peer};
pub use request::{
    ArchivePart, BackupReason, BackupRequest, CertificateRequest, CopyAct, OneOffAct, PauseWork,
    ProjectAct, Restore, StoredAct, StreamRequest, Verify, VolumeAct,
};

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::ErrorCode;
use dunlin_gossip::net::{Control, RpcError};
use dunlin_state::model::{NodeId, NodeRegister};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use crate::Caller;
use crate::failure::Failure;
use crate::handle::EngineHandle;

/// Maximum size of an opening: the largest command frame plus certificates.
const MAX_OPENING: usize = 128 * 1024;

/// Buffer size of an in-memory stream, in each direction. It is large because on a busy host each wait for the other
/// end takes tens of milliseconds.
const IN_MEMORY: usize = 1024 * 1024;

/// The acknowledgement that a node sends after reading an opening, before it acts on it.
const TAKEN: u8 = 1;

/// Time to open a stream to another node.
const OPEN: Duration = Duration::from_secs(10);

/// One for each connection that a node may have left behind.
const RETRIES: usize = 3;

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A stream to another node or within this node.
pub type Stream = Box<dyn Duplex>;

/// First message of a stream.
#[derive(Debug, Serialize, Deserialize)]
struct Opening {
    #[serde(rename = "wish")]
    purpose: StreamRequest,
    author: String,
    /// The certificate chain that authorizes the requesting node, in base64. Not needed within a node.
    chain: Option<String>,
}

pub struct IncomingStream {
    /// The node that opened the stream; `None` for this node itself.
    pub from: Option<NodeId>,
    pub stream: Stream,
}

/// Reaches other nodes. A cluster within one process needs no sockets for that.
pub trait Opener: Send + Sync {
    fn open(&self, node: NodeId, address: SocketAddr) -> BoxFuture<'_, Result<Stream, RpcError>>;

    fn ask(
        &self,
        node: NodeId,
        address: SocketAddr,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RpcError>>;
}

impl Opener for Control {
    fn open(&self, node: NodeId, address: SocketAddr) -> BoxFuture<'_, Result<Stream, RpcError>> {
        Box::pin(
            async move { Ok(Box::new(self.open_stream(node, address, OPEN).await?) as Stream) },
        )
    }

    fn ask(
        &self,
        node: NodeId,
        address: SocketAddr,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RpcError>> {
        Box::pin(self.rpc(node, address, request, limit))
    }
}

#[derive(Clone)]
pub struct Streams {
    pub node: NodeId,
    pub control: Control,
    pub opener: Arc<dyn Opener>,
    pub engine: EngineHandle,
    pub server: mpsc::Sender<IncomingStream>,
}

#[derive(Debug, Clone)]
pub struct Destination {
    pub node: NodeId,
    pub name: String,
    pub address: Option<SocketAddr>,
}

impl Destination {
    pub fn of(register: &NodeRegister) -> Self {
        Self {
            node: register.node,
            name: register.report.name.clone(),
            address: register.report.address,
        }
    }
}

impl Streams {
    /// Opens a stream for this node's own work, which any member may ask for.
    pub async fn open(&self, to: &Destination, request: StreamRequest) -> Result<Stream, Failure> {
        self.open_for(&Caller::member(), to, request).await
    }

    /// Opens a stream on behalf of a caller, sends the opening and waits for its acknowledgement.
    ///
    /// The connection may be a stale one from before the node restarted, or the one of two duplicates that gets closed.
    /// So an opening that is lost before the acknowledgement is retried. If only the acknowledgement was lost, the
    /// work that the node has started ends with the first stream.
    pub async fn open_for(
        &self,
        caller: &Caller,
        to: &Destination,
        request: StreamRequest,
    ) -> Result<Stream, Failure> {
        // The other node sees only this node's rights, which may exceed the caller's.
        request.right().check(caller, false)?;
        admission::check_host_access(&self.engine, caller, &request).await?;
        let credential = admission::credential(&self.engine, request.right()).await?;
        if credential.is_none() && matches!(request.right(), request::PeerRight::Always(..)) {
            return Err(self.engine.not_allowed("volume".to_owned()).await.into());
        }
        let opening = &Opening {
            purpose: request,
            author: caller.author(),
            chain: credential.map(|own| data_encoding::BASE64.encode(&own.chain().encode())),
        };
        let mut opened = self.try_open(to, opening).await;
        for _ in 0..RETRIES {
            if let Err(NotOpened::Lost(_)) = opened {
                tracing::debug!(node = to.name, "a stream is opened again");
                opened = self.try_open(to, opening).await;
            }
        }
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
        match self.opener.open(to.node, address).await {
            Ok(stream) => Ok(stream),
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

pub fn unreachable(to: &Destination, why: &dyn std::fmt::Display) -> Failure {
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
