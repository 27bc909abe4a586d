//! Delivers the packets of one peer to the bridges of this host.

use std::io::IoSlice;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_model::NodeId;

use super::Ports;
use super::datagram::{Decoder, SegmentId};
use super::frame::{self, HEAD};
use super::ip::{self, Joined};
use super::port::Port;

pub(in super::super) struct Receiver {
    from: NodeId,
    ports: Ports,
    decoder: Decoder,
    joined: Joined,
    /// Where the joined segments go.
    target: Option<(SegmentId, Arc<Port>, [u8; HEAD])>,
}

impl Receiver {
    pub(in super::super) fn new(from: NodeId, ports: Ports) -> Self {
        Self {
            from,
            ports,
            decoder: Decoder::default(),
            joined: Joined::default(),
            target: None,
        }
    }

    /// TCP waits for [`Self::flush`].
    pub(in super::super) fn take(&mut self, datagram: Bytes) {
        let Some((segment, packet)) = self.decoder.decode(datagram) else {
            return;
        };
        let Some((source, destination)) = ip::ends(&packet) else {
            return;
        };
        // A continuation has the addresses that were checked for the first segment.
        if self.target.as_ref().is_some_and(|(of, ..)| *of == segment) && self.joined.push(&packet)
        {
            return;
        }
        self.flush();
        let Some(port) = self.ports.get(segment) else {
            return;
        };
        let Some(mac) = port.admit(self.from, source, destination) else {
            return;
        };
        let head = frame::head(mac, source);
        match self.joined.push(&packet) {
            true => self.target = Some((segment, port, head)),
            false => port.write(&[IoSlice::new(&head), IoSlice::new(&packet)]),
        }
    }

    pub(in super::super) fn flush(&mut self) {
        let Some((_, port, mut head)) = self.target.take() else {
            return;
        };
        let (headers, payloads) = self.joined.finish();
        frame::offload(
            &mut head,
            headers.len(),
            payloads
                .first()
                .filter(|_| payloads.len() > 1)
                .map(Bytes::len),
        );
        let mut slices = [IoSlice::new(&[]); 2 + Joined::MAX_PARTS];
        let parts = [&head, headers]
            .into_iter()
            .chain(payloads.iter().map(|payload| &**payload));
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
        }
        port.write(&slices[..2 + payloads.len()]);
        self.joined.payloads.clear();
    }
}
