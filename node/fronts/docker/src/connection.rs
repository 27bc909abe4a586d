//! Serves one connection, wherever it comes from.

use std::convert::Infallible;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_base::streams::Stream;
use dunlin_base::{Caller, new_removal};
use dunlin_state::model::NodeId;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, split};
use tokio::sync::{mpsc, oneshot};

use crate::exchange::Exchange;
use crate::{Docker, router};

pub(crate) const PIECE: usize = 64 * 1024;
/// How often a client that has closed its input is checked for having left altogether.
const PROBE: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Access {
    pub caller: Caller,
    pub origin: Origin,
    /// Whether the caller could open the engine's socket too.
    pub has_engine: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// A replica. It lists only this node's containers, or a log shipper on each node would ship each line many times.
    Mount,
    Peer(NodeId),
}

/// A connection that leaves HTTP, and the stream to which it then leads.
pub(crate) type Hijack = (OnUpgrade, Stream);

pub async fn serve(front: Docker, access: Access, stream: Stream) {
    let (hijack, mut hijacked) = mpsc::channel::<Hijack>(1);
    let removal = Mutex::new(new_removal());
    let service = service_fn(move |request: Request<Incoming>| {
        // `docker stack rm` lists the objects, and then deletes one after the other. That is one operation.
        let mut removal = removal.lock().unwrap_or_else(PoisonError::into_inner);
        if request.method() != Method::DELETE {
            *removal = new_removal();
        }
        let access = Access {
            caller: access.caller.removing(removal.clone()),
            ..access.clone()
        };
        let exchange = Exchange::new(front.clone(), access, request, hijack.clone());
        async { Ok::<_, Infallible>(Box::pin(router::answer(exchange)).await) }
    });
    let connection = http1::Builder::new()
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.with_upgrades().await {
        tracing::debug!(%error, "a connection to Docker's API ended early");
    } else if let Ok((upgrade, target)) = hijacked.try_recv()
        && let Ok(client) = upgrade.await
    {
        let _ended = splice(Box::new(TokioIo::new(client)), target).await;
    }
}

/// Copies both ways until the target has ended its output, or the client has left.
async fn splice(client: Stream, target: Stream) -> std::io::Result<()> {
    let ((input, mut to_client), (mut output, mut to_target)) = (split(client), split(target));
    let (is_open, mut closed) = oneshot::channel::<()>();
    let feeding = async {
        // A program may exit without reading its input.
        let _unread = copy_buf(&mut BufReader::with_capacity(PIECE, input), &mut to_target).await;
        let _gone = to_target.shutdown().await;
        drop(is_open);
        std::future::pending().await
    };
    let printing = async {
        let mut piece = vec![0; PIECE];
        loop {
            match tokio::time::timeout(PROBE, output.read(&mut piece)).await {
                Ok(Ok(0) | Err(_)) => return to_client.shutdown().await,
                Ok(Ok(length)) => to_client.write_all(&piece[..length]).await?,
                Err(_silent) if closed.try_recv() == Err(oneshot::error::TryRecvError::Empty) => {}
                // An empty write fails once nothing reads.
                Err(_silent) => to_client.write(&[]).await.map(drop)?,
            }
        }
    };
    tokio::select! {
        ended = printing => ended,
        never = feeding => never,
    }
}
