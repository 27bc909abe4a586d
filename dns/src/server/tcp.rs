//! Queries over TCP. Only answers too large for a datagram need it, so the limits are low.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::admission::{ClientFilter, Welcome};
use super::current::{Answer, Current};
use crate::forward::Back;
use crate::wire::Transport;

/// Most concurrent TCP connections. Further connections are closed immediately, not queued.
pub(super) const MAX_TCP: usize = 64;

/// Most connections per non-loopback address, so that one slow client leaves capacity for others.
const MAX_TCP_PER_CLIENT: usize = 16;

/// Timeout for receiving a whole query, including idle time before it, and for sending the answer. RFC 7766, 6.2.3
/// leaves it to the server. A slow client occupies one of the [`MAX_TCP`] connections.
const PATIENCE: Duration = Duration::from_secs(5);

/// Pause after a failed accept. The process is usually out of file descriptors, so an immediate retry would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The client filter shared by all connections, so that a client's rate limit covers all of its connections.
#[derive(Clone)]
pub(super) struct Shared(Arc<Mutex<ClientFilter>>);

impl Shared {
    pub(super) fn new(admission: ClientFilter) -> Self {
        Self(Arc::new(Mutex::new(admission)))
    }

    fn serves(&self, client: SocketAddr) -> bool {
        // A panic in the caller's `allow` leaves the state consistent.
        let mut admission = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        admission.meet(client, Instant::now()) == Welcome::Served
    }
}

/// Serves until it is dropped.
pub(super) async fn serve(listener: TcpListener, admission: ClientFilter, current: Current) {
    let admission = Shared::new(admission);
    let mut clients: JoinSet<IpAddr> = JoinSet::new();
    let mut open: Vec<IpAddr> = Vec::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(ended) = clients.join_next() => {
                match ended {
                    Ok(ip) => if let Some(at) = open.iter().position(|o| *o == ip) {
                        open.swap_remove(at);
                    }
                    Err(error) => warn!(%error, "a task that answers DNS over TCP failed"),
                }
                continue;
            }
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "no TCP connection for DNS could be accepted; trying again");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let ip = client.ip().to_canonical();
        let own = open.iter().filter(|o| **o == ip).count();
        let room = clients.len() < MAX_TCP && (ip.is_loopback() || own < MAX_TCP_PER_CLIENT);
        if !room || !admission.serves(client) {
            debug!(%client, "a TCP connection for DNS was turned away");
            continue;
        }
        open.push(ip);
        let (admission, current) = (admission.clone(), current.clone());
        clients.spawn(async move {
            if let Err(error) = serve_client(stream, client, admission, current).await {
                debug!(%error, %client, "a TCP client of DNS was lost");
            }
            ip
        });
    }
}

/// Answers queries in sequence until the client disconnects, times out or exceeds its rate limit.
pub(super) async fn serve_client(
    mut stream: TcpStream,
    client: SocketAddr,
    admission: Shared,
    mut current: Current,
) -> io::Result<()> {
    let mut query = Vec::new();
    let mut reply = Vec::new();
    loop {
        timeout(PATIENCE, receive(&mut stream, &mut query)).await??;
        if !admission.serves(client) {
            return Ok(());
        }
        let from = (Transport::Tcp, client.ip().to_canonical());
        match current.answer(&query, from, Instant::now(), &mut reply) {
            Answer::None => return Ok(()),
            Answer::Ready => {}
            Answer::Ask(asked) => {
                let (back, answer) = oneshot::channel();
                let taken = current
                    .forwarder()
                    .is_some_and(|f| f.ask(&asked, client.ip(), Back::Stream(back)));
                // The forwarding task answers every query unless it is overloaded.
                match if taken { answer.await.ok() } else { None } {
                    Some(bytes) => reply = bytes,
                    None => current.fail(&asked, &mut reply),
                }
            }
        }
        // Length and message go in one write: two packets would cost the client a round trip.
        let length = u16::try_from(reply.len()).map_err(io::Error::other)?;
        reply.splice(..0, length.to_be_bytes());
        timeout(PATIENCE, stream.write_all(&reply)).await??;
    }
}

async fn receive(stream: &mut TcpStream, query: &mut Vec<u8>) -> io::Result<()> {
    let length = stream.read_u16().await?;
    query.resize(usize::from(length), 0);
    stream.read_exact(query).await?;
    Ok(())
}
