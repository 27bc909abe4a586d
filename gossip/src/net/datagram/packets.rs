//! Sorts what arrives: sealed datagrams are opened, and packets of the tunnel are delivered or passed on.

use dunlin_state::model::NodeId;
use tokio::time::Instant;

use super::DatagramTask;
use crate::net::tunnel::packet::{Header, KNOCK, Key, SHARED, Step, TAGGED};
use crate::net::tunnel::{Lane, MAX_SEGMENTS};
use crate::paths::{Hop, Load, Path, Refusal, Wire, short};

impl DatagramTask {
    /// Takes packets that are `stride` bytes long each, except the last. Returns false if the receiver is gone.
    pub(super) fn take(&mut self, wire: Wire, packets: &[u8], stride: usize) -> bool {
        let packets: Vec<&[u8]> = packets.chunks(stride).collect();
        let alike =
            |a: &&[u8], b: &&[u8]| a.first() == Some(&TAGGED) && a.get(..SHARED) == b.get(..SHARED);
        let mut batches = packets
            .chunk_by(alike)
            .flat_map(|run| run.chunks(MAX_SEGMENTS));
        batches.all(|batch| match (batch[0], wire) {
            ([TAGGED, ..], _) => self.take_batch(wire, batch),
            ([KNOCK, payload @ ..], Wire::Tcp(carrier)) => {
                self.tunnel.0.deliver_knock(carrier, payload);
                true
            }
            (sealed, _) => self.receive(Path::Direct(wire), sealed, Instant::now()),
        })
    }

    /// Takes packets with the same header.
    fn take_batch(&mut self, wire: Wire, batch: &[&[u8]]) -> bool {
        let Some((header, node, key)) = self.sender_of(batch[0]) else {
            self.counters.datagrams_refused.add(batch.len() as u64);
            return true;
        };
        let payloads: Vec<&[u8]> = batch
            .iter()
            .filter_map(|packet| key.check(packet))
            .collect();
        let forged = batch.len() - payloads.len();
        self.counters.datagrams_refused.add(forged as u64);
        if payloads.is_empty() {
            return true;
        }
        let shared = &self.tunnel.0;
        let (mut state, now) = (shared.lock(), shared.now());
        state.paths.on_packets(node, Path::Direct(wire), now);
        let origin = state.paths.member(header.far);
        match (header.step, header.lane, origin) {
            (Step::ToRelay, ..) => {
                drop(state);
                self.forward(Hop { node, wire }, header, &payloads);
            }
            (Step::FromRelay, Lane::Datagram, _) => {
                drop(state);
                let mut relayed = payloads.iter();
                return relayed.all(|payload| self.take_relayed(node, header.far, payload));
            }
            (Step::FromRelay, lane, Some(origin)) => {
                state.paths.on_packets(origin, Path::Relay(node), now);
                shared.deliver(header.far, lane, &payloads);
            }
            (Step::FromRelay, _, None) => self.counters.packets_dropped.add_one(),
            (Step::Direct, lane, _) => shared.deliver(header.sender, lane, &payloads),
        }
        true
    }

    fn sender_of(&self, packet: &[u8]) -> Option<(Header, NodeId, Key)> {
        let header = Header::read(packet)?;
        let mut state = self.tunnel.0.lock();
        let node = state.paths.member(header.sender)?;
        Some((header, node, state.keys.of(node)?))
    }

    fn forward(&self, from: Hop, header: Header, payloads: &[&[u8]]) {
        let bytes = payloads.iter().map(|payload| payload.len()).sum();
        let load = match (header.lane, payloads) {
            (Lane::Datagram, [_]) => Load::Datagram,
            _ => Load::Packets(bytes),
        };
        let shared = &self.tunnel.0;
        let next = shared
            .lock()
            .paths
            .forward(from, header.far, load, shared.now());
        let step = (Step::FromRelay, header.lane, header.sender);
        match next.map(|next| shared.pass(next, step, payloads)) {
            Ok(Ok(())) => self.counters.bytes_relayed.add(bytes as u64),
            Err(Refusal::Limit) => self.counters.bytes_over_relay_limit.add(bytes as u64),
            Ok(Err(_)) | Err(Refusal::NoPath) => {
                self.counters.packets_dropped.add(payloads.len() as u64);
            }
        }
    }

    /// Takes a datagram that `relay` has passed on for the member with the short id `origin`.
    fn take_relayed(&mut self, relay: NodeId, origin: u64, payload: &[u8]) -> bool {
        let now = Instant::now();
        // A new sender costs a key exchange, so the relay's share pays for it.
        if !self.shares.may_relay(&super::public(&relay), now) {
            self.counters.datagrams_limited.add_one();
            return true;
        }
        let sealed = payload.split_first_chunk().and_then(|(sender, hidden)| {
            let sender = Some(NodeId::from_bytes(*sender)).filter(|id| short(id) == origin)?;
            self.tunnel.0.lock().keys.of(sender)?.reveal(hidden)
        });
        self.receive(Path::Relay(relay), &sealed.unwrap_or_default(), now)
    }
}
