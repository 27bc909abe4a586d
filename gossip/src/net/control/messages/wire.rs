//! Reading and writing one stream of messages.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::Stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::{LARGE, MAX_MESSAGE, queue};
use crate::net::control::frames;

/// Idle time after which an empty frame is sent as a keep-alive. TCP only.
pub(super) const BREATH: Duration = Duration::from_secs(3);

/// Time for one message to arrive after its length: 8 MiB at some 2 Mbit/s.
const ARRIVAL: Duration = Duration::from_secs(30);

/// Timeout for each [`LARGE`] bytes of a message, so that a peer that announces a large message and stalls soon
/// releases its budget.
const PROGRESS: Duration = Duration::from_secs(5);

/// Most unprocessed messages per connection. A peer that sends too fast blocks only itself, since other connections
/// have their own places.
const PLACES: usize = 64;

/// Pause after an empty frame. Such a frame costs its sender only four bytes and counts against no other limit.
const BLINK: Duration = Duration::from_millis(1);

/// Kibibytes of large messages that may be arriving at once over all connections: four documents.
const BUDGET_KIB: usize = 4 * MAX_MESSAGE / 1024;

/// Bounds the memory of large messages that have been announced and have not yet arrived.
#[derive(Debug, Clone)]
pub(super) struct Budget(Arc<Semaphore>);

impl Budget {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_KIB)))
    }

    /// Waits until a large message of `len` bytes may arrive.
    async fn claim(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        let kib = u32::try_from(len.div_ceil(1024)).unwrap_or(u32::MAX);
        self.0.acquire_many(kib).await.ok()
    }
}

/// Limits the messages that one connection has in transit.
#[derive(Debug, Clone)]
pub(super) struct Share {
    places: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl Share {
    pub(super) fn new() -> Self {
        Self {
            places: Arc::new(Semaphore::new(PLACES)),
            large: Arc::new(Semaphore::new(1)),
        }
    }

    /// Whether this node, not the peer, is holding up messages.
    pub(super) fn is_full(&self) -> bool {
        self.places.available_permits() == 0
    }

    async fn place(&self) -> io::Result<Place> {
        let place = Arc::clone(&self.places).acquire_owned().await;
        place.map(Place).map_err(io::Error::other)
    }
}

/// A permit for one unprocessed message of a connection. Dropping it admits the next message.
#[derive(Debug)]
pub struct Place(#[expect(dead_code, reason = "held, not read")] OwnedSemaphorePermit);

/// Writes queued messages until the queue ends or the stream breaks. With `breathe`, sends an empty frame after every
/// [`BREATH`] without a message.
///
/// After the queue ends, returns only when the peer has read everything and dropped its end of the stream.
pub(super) async fn write_all(
    mut stream: Stream,
    mut queue: queue::Receiver,
    breathe: bool,
) -> io::Result<()> {
    // Lazy negotiation sends the protocol's name with the first flush, and the peer drops a nameless stream after 10 s.
    stream.flush().await?;
    loop {
        let next = if breathe {
            timeout(BREATH, queue.next()).await
        } else {
            Ok(queue.next().await)
        };
        let mut message = match next {
            Ok(Some(message)) => Some(message),
            Ok(None) => {
                stream.close().await?;
                return stream.read(&mut [0]).await.map(drop);
            }
            Err(_elapsed) => {
                frames::write(&mut stream, &[], MAX_MESSAGE).await?;
                None
            }
        };
        // Writes all queued messages before the flush, so that small messages share packets.
        while let Some(bytes) = message {
            frames::write(&mut stream, &bytes, MAX_MESSAGE).await?;
            queue.written(bytes.len());
            message = queue.next_now();
        }
        stream.flush().await?;
    }
}

/// Reads the next message. `Ok(None)` when the peer has closed the stream cleanly.
pub(super) async fn read_next(
    stream: &mut Stream,
    budget: &Budget,
    share: &Share,
) -> io::Result<Option<Read>> {
    let len = match frames::read_length(stream, MAX_MESSAGE).await {
        Ok(0) => {
            sleep(BLINK).await;
            return Ok(Some(Read::Breath));
        }
        Ok(len) => len,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let place = share.place().await?;
    let body = if len < LARGE {
        timeout(ARRIVAL, frames::read_body(stream, len)).await??
    } else {
        let _alone = share.large.acquire().await;
        let _arriving = budget.claim(len).await;
        timeout(ARRIVAL, read_steadily(stream, len)).await??
    };
    Ok(Some(Read::Message(body.into(), place)))
}

#[derive(Debug)]
pub(super) enum Read {
    /// The message is never empty.
    Message(Bytes, Place),
    /// A keep-alive from the peer.
    Breath,
}

async fn read_steadily(stream: &mut Stream, len: usize) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    while body.len() < len {
        let next = (len - body.len()).min(LARGE);
        let part = timeout(PROGRESS, frames::read_body(stream, next)).await??;
        body.extend_from_slice(&part);
    }
    Ok(body)
}
