//! Sends one query to the upstreams: over UDP from a fresh port, then over TCP if the answer is truncated, then to the
//! next upstream.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::Key;
use super::stored::{BadReply, Stored, question};
use crate::wire::MAX_UDP;

/// Timeout for one upstream over UDP, after which the next is tried. Resolvers answer from their caches in milliseconds
/// and otherwise seldom take a second.
const UDP_PATIENCE: Duration = Duration::from_millis(1_200);

/// Timeout for one upstream over TCP.
const TCP_PATIENCE: Duration = Duration::from_secs(2);

/// Overall timeout for a query. It is below the C library's five seconds, so that the client still gets an answer.
const PATIENCE: Duration = Duration::from_millis(4_500);

/// How many times each upstream is tried, since datagrams get lost.
const ROUNDS: usize = 2;

/// Most non-matching packets to read before giving up on an upstream. Many of them suggest a spoofing attempt.
const MAX_FOREIGN: usize = 16;

#[derive(Debug, Error)]
enum Failure {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("no answer in time")]
    Late,
    #[error(transparent)]
    Bad(#[from] BadReply),
}

/// Tries the upstreams in turn, starting at `first`. Returns the answer and the index of the upstream that sent it.
pub(super) async fn ask(
    upstreams: Arc<[SocketAddr]>,
    first: usize,
    key: Arc<Key>,
) -> Option<(Stored, usize)> {
    let tries = async {
        for turn in 0..upstreams.len() * ROUNDS {
            let index = (first + turn) % upstreams.len();
            let upstream = *upstreams.get(index)?;
            match ask_one(upstream, &key).await {
                Ok(stored) => return Some((stored, index)),
                Err(error) => tracing::debug!(%upstream, %error, "a resolver did not answer"),
            }
        }
        None
    };
    timeout(PATIENCE, tries).await.ok().flatten()
}

/// Sends a loop probe to one upstream to see whether it comes back to this server. Ignores the answer.
pub(super) async fn probe(upstream: SocketAddr, key: Arc<Key>) {
    if let Err(error) = over_udp(upstream, &key, true).await {
        tracing::debug!(%upstream, %error, "a resolver did not answer a probe");
    }
}

async fn ask_one(upstream: SocketAddr, key: &Key) -> Result<Stored, Failure> {
    let mut edns = true;
    let mut result = over_udp(upstream, key, edns).await;
    if matches!(result, Err(Failure::Bad(BadReply::NoEdns))) {
        edns = false;
        result = over_udp(upstream, key, edns).await;
    }
    match result {
        Err(Failure::Bad(BadReply::Cut)) => {
            let answered = timeout(TCP_PATIENCE, over_tcp(upstream, key, edns)).await;
            answered.map_err(|_elapsed| Failure::Late)?
        }
        other => other,
    }
}

/// The socket is connected, so it receives only from the upstream, and the kernel picks a random port. Together with a
/// random id, this makes an answer hard to forge (RFC 5452, 9.2).
async fn over_udp(upstream: SocketAddr, key: &Key, edns: bool) -> Result<Stored, Failure> {
    let any: SocketAddr = match upstream {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(upstream).await?;
    let id = rand::random();
    socket.send(&question(key, id, edns)).await?;
    let read = async {
        let mut buffer = [0; MAX_UDP as usize];
        for _ in 0..MAX_FOREIGN {
            let length = socket.recv(&mut buffer).await?;
            let packet = buffer.get(..length).unwrap_or_default();
            match Stored::read(packet, id, key) {
                Err(BadReply::Foreign) => {}
                other => return Ok(other?),
            }
        }
        Err(Failure::Bad(BadReply::Foreign))
    };
    timeout(UDP_PATIENCE, read)
        .await
        .map_err(|_elapsed| Failure::Late)?
}

async fn over_tcp(upstream: SocketAddr, key: &Key, edns: bool) -> Result<Stored, Failure> {
    let mut stream = TcpStream::connect(upstream).await?;
    let id = rand::random();
    let question = question(key, id, edns);
    let length = u16::try_from(question.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes(), &question[..]].concat())
        .await?;
    let mut packet = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut packet).await?;
    Ok(Stored::read(&packet, id, key)?)
}
