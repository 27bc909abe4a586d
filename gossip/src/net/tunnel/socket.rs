//! One lane of the tunnel as a socket for a QUIC endpoint.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;

use super::packet::{KNOCK, Lane};
use super::{CARRIER, Shared, Tunnel, address, member_address, number};
use crate::paths::{Carrier, Wire};

/// Most packets in a batch.
pub(in crate::net) const MAX_SEGMENTS: usize = 16;

/// Batches in a queue from which packets of strangers are dropped.
const KNOCKS: usize = 64;

/// Packets of one sender, each `stride` bytes long except the last.
#[derive(Debug)]
pub(in crate::net) struct Batch {
    from: SocketAddr,
    packets: Vec<u8>,
    stride: usize,
}

impl Shared {
    /// Hands a member's packets to the endpoint of their lane.
    pub(in crate::net) fn deliver(&self, from: u64, lane: Lane, payloads: &[&[u8]]) {
        self.queue(member_address(from), lane, payloads);
    }

    /// Anyone can knock, so most of the queue is kept for members.
    pub(in crate::net) fn deliver_knock(&self, from: Carrier, payload: &[u8]) {
        let queue = &self.lanes[Lane::Control as usize];
        match queue.max_capacity() - queue.capacity() < KNOCKS {
            true => self.queue(address(from, CARRIER), Lane::Control, &[payload]),
            false => self.counters.packets_dropped.add_one(),
        }
    }

    fn queue(&self, from: SocketAddr, lane: Lane, payloads: &[&[u8]]) {
        let stride = payloads.first().map_or(0, |first| first.len());
        let Some(queue) = self.lanes.get(lane as usize).filter(|_| stride > 0) else {
            return;
        };
        let batch = Batch {
            from,
            packets: payloads.concat(),
            stride,
        };
        if queue.try_send(batch).is_err() {
            self.counters.packets_dropped.add(payloads.len() as u64);
        }
    }
}

#[derive(Debug)]
pub(super) struct LaneSocket {
    tunnel: Tunnel,
    lane: Lane,
    received: Mutex<mpsc::Receiver<Batch>>,
}

impl LaneSocket {
    pub(super) fn open(tunnel: &Tunnel, lane: Lane, received: mpsc::Receiver<Batch>) -> Arc<Self> {
        Arc::new(Self {
            tunnel: tunnel.clone(),
            lane,
            received: Mutex::new(received),
        })
    }

    fn send(&self, to: SocketAddr, payloads: &[&[u8]], bytes: usize) -> io::Result<()> {
        let shared = &self.tunnel.0;
        if to.port() == CARRIER {
            return payloads.iter().try_for_each(|payload| {
                let packet = [&[KNOCK], *payload].concat();
                shared.transmit(Wire::Tcp(number(to)), &packet, packet.len())
            });
        }
        let route = shared.with(|state, now| state.paths.packets(number(to), bytes, now));
        shared.send(
            route.ok_or(io::ErrorKind::NotConnected)?,
            self.lane,
            payloads,
        )
    }
}

impl AsyncUdpSocket for LaneSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    /// Never fails: an error would end the connection, which a loss does not.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let bytes = transmit.contents.len();
        let stride = transmit.segment_size.unwrap_or(bytes).max(1);
        let payloads: Vec<&[u8]> = transmit.contents.chunks(stride).collect();
        if self.send(transmit.destination, &payloads, bytes).is_err() {
            let counters = &self.tunnel.0.counters;
            counters.packets_dropped.add(payloads.len() as u64);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let mut count = 0;
        while let Some((buffer, meta)) = buffers.get_mut(count).zip(metas.get_mut(count)) {
            let Poll::Ready(Some(batch)) = received.poll_recv(cx) else {
                break;
            };
            // Only a sender that ignores the size of packets makes a batch that does not fit.
            if let Some(place) = buffer.get_mut(..batch.packets.len()) {
                place.copy_from_slice(&batch.packets);
                *meta = RecvMeta {
                    addr: batch.from,
                    len: batch.packets.len(),
                    stride: batch.stride,
                    ..RecvMeta::default()
                };
                count += 1;
            }
        }
        match count {
            0 => Poll::Pending,
            count => Poll::Ready(Ok(count)),
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(member_address(self.tunnel.0.me))
    }

    fn max_transmit_segments(&self) -> usize {
        MAX_SEGMENTS
    }

    fn max_receive_segments(&self) -> usize {
        MAX_SEGMENTS
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
