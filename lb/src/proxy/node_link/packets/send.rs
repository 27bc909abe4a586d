//! Puts packets on a connection that streams use too.
//!
//! quinn sends all waiting datagrams before any stream data, so a full link would starve the proxy's connections. But it
//! fills the rest of each QUIC packet from the streams. So datagrams always leave a little room, and half of it while
//! they queue up and streams have data.

use std::time::{Duration, Instant};

use quinn::Connection;

use super::super::transport::DATAGRAMS;
use super::datagram::Outgoing;

/// Bytes in which quinn begins a stream frame.
const FOR_STREAMS: usize = 32;
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Bytes that may wait even on a slow path: a few of the largest packets.
const MIN_QUEUE: usize = 192 << 10;

#[derive(Debug, Default)]
pub(in super::super) struct Sender {
    number: u16,
    looked: Option<Instant>,
    stream_frames: u64,
    streams_send: bool,
    /// Bytes that may wait. More would only add delay.
    queue: usize,
}

impl Sender {
    pub(super) fn send(&mut self, connection: &Connection, outgoing: &Outgoing<impl AsRef<[u8]>>) {
        let Some(whole) = connection.max_datagram_size() else {
            return;
        };
        let mut room = whole.saturating_sub(FOR_STREAMS);
        let mut waiting = DATAGRAMS.saturating_sub(connection.datagram_send_buffer_space());
        if waiting > whole {
            self.look(connection);
            if self.streams_send {
                room = whole / 2 + FOR_STREAMS;
            }
        }
        self.number = self.number.wrapping_add(1);
        outgoing.encode(room, self.number, |datagram| {
            waiting += datagram.len();
            if waiting <= self.queue.max(MIN_QUEUE) {
                // The containers' own protocols deal with loss.
                let _lost = connection.send_datagram(datagram);
            }
        });
    }

    fn look(&mut self, connection: &Connection) {
        if self.looked.is_some_and(|at| at.elapsed() < LOOK_EVERY) {
            return;
        }
        self.looked = Some(Instant::now());
        let stats = connection.stats();
        self.streams_send = stats.frame_tx.stream > self.stream_frames;
        self.stream_frames = stats.frame_tx.stream;
        self.queue = usize::try_from(stats.path.cwnd)
            .unwrap_or(usize::MAX)
            .min(DATAGRAMS - MIN_QUEUE);
    }
}
