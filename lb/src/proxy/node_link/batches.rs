//! A socket that passes bulk data to the kernel in batches of 64 kB.
//!
//! quinn sends at most ten packets with one call. The kernel's cost depends far more on the number of calls than on
//! their size, at the receiver too. So a full batch waits for the next one, until the connection has no more to send.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::transport::MAX_MTU;

const QUINN_BATCH: usize = 10;
const MAX_BYTES: usize = QUINN_BATCH * MAX_MTU as usize;

#[derive(Debug)]
pub(super) struct BatchingSocket {
    shared: Arc<Shared>,
    _flusher: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Shared {
    socket: Arc<dyn AsyncUdpSocket>,
    batch: Mutex<Batch>,
    begun: Notify,
}

#[derive(Debug, Default)]
struct Batch {
    /// Its destination and the size of its packets; `None` while nothing waits.
    head: Option<Transmit<'static>>,
    contents: Vec<u8>,
}

impl BatchingSocket {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        let shared = Arc::new(Shared {
            socket,
            batch: Mutex::default(),
            begun: Notify::new(),
        });
        let flusher = tokio::spawn(Arc::clone(&shared).flush_rests());
        Self {
            shared,
            _flusher: AbortOnDropHandle::new(flusher),
        }
    }
}

impl Shared {
    async fn flush_rests(self: Arc<Self>) {
        let mut poller = Arc::clone(&self.socket).create_io_poller();
        loop {
            self.begun.notified().await;
            // Comes back when the tasks that are ready have run, the connection's among them.
            tokio::task::yield_now().await;
            while self
                .lock()
                .flush(&*self.socket)
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
            {
                if std::future::poll_fn(|cx| poller.as_mut().poll_writable(cx))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
    }

    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, Batch> {
        self.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Batch {
    fn flush(&mut self, socket: &dyn AsyncUdpSocket) -> io::Result<()> {
        if let Some(head) = &self.head {
            socket.try_send(&Transmit {
                contents: &self.contents,
                ..*head
            })?;
            self.head = None;
            self.contents.clear();
        }
        Ok(())
    }

    /// All packets of a batch have one size, except that the last may be shorter.
    fn takes(&self, next: &Transmit<'_>, most: usize) -> bool {
        let Some(
            head @ Transmit {
                segment_size: Some(size),
                ..
            },
        ) = &self.head
        else {
            return false;
        };
        (head.destination, head.ecn, head.src_ip) == (next.destination, next.ecn, next.src_ip)
            && next
                .segment_size
                .map_or(next.contents.len() <= *size, |other| other == *size)
            && self.contents.len().is_multiple_of(*size)
            && self.contents.len() + next.contents.len() <= MAX_BYTES.min(most * size)
    }
}

impl AsyncUdpSocket for BatchingSocket {
    fn try_send(&self, next: &Transmit<'_>) -> io::Result<()> {
        let (socket, mut batch) = (&*self.shared.socket, self.shared.lock());
        let is_full = next
            .segment_size
            .is_some_and(|size| next.contents.len() == QUINN_BATCH * size);
        if !batch.takes(next, socket.max_transmit_segments()) {
            batch.flush(socket)?;
            if !is_full || 2 * next.contents.len() > MAX_BYTES {
                return socket.try_send(next);
            }
            batch.head = Some(Transmit {
                contents: &[],
                destination: next.destination,
                ecn: next.ecn,
                segment_size: next.segment_size,
                src_ip: next.src_ip,
            });
            self.shared.begun.notify_one();
        }
        batch.contents.extend_from_slice(next.contents);
        if !is_full {
            let _left_to_the_flusher = batch.flush(socket);
        }
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.shared.socket).create_io_poller()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.shared.socket.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.shared.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.shared.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.shared.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use quinn::{Runtime, TokioRuntime};

    use super::*;

    #[tokio::test]
    async fn packets_keep_their_bounds_and_order_and_the_last_batch_goes_by_itself() {
        let peer = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let socket =
            TokioRuntime.wrap_udp_socket(std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let socket = Arc::new(BatchingSocket::new(socket.unwrap()));
        let mut poller = Arc::clone(&socket).create_io_poller();
        std::future::poll_fn(|cx| poller.as_mut().poll_writable(cx))
            .await
            .unwrap();
        let mut expected = Vec::new();
        for (mark, (bytes, size)) in (0..).zip([
            (1_000, 100),
            (1_000, 100),
            (250, 100),
            (1_000, 100),
            (120, 120),
            (1_000, 100),
            (900, 90),
        ]) {
            let contents = &vec![mark; bytes];
            let transmit = Transmit {
                destination: peer.local_addr().unwrap(),
                ecn: None,
                contents,
                segment_size: (bytes > size).then_some(size),
                src_ip: None,
            };
            socket.try_send(&transmit).unwrap();
            expected.extend(contents.chunks(size).map(<[u8]>::to_vec));
        }
        for packet in expected {
            let mut buffer = [0; 2_000];
            let count = peer.recv(&mut buffer).await.unwrap();
            assert_eq!(buffer[..count], packet);
        }
    }
}
