//! Metrics of the tunnel: what this node relays, and what it drops.

use super::text::{Kind, Text};
use crate::Monitor;

pub(super) fn write(text: &mut Text, context: &Monitor) {
    let counted = context.info.net.read();
    text.one(
        "dunlin_relayed_bytes_total",
        Kind::Counter,
        "Bytes passed on for other members.",
        counted.bytes_relayed,
    );
    text.one(
        "dunlin_relay_dropped_bytes_total",
        Kind::Counter,
        "Bytes not passed on because of --relay-limit.",
        counted.bytes_over_relay_limit,
    );
    text.one(
        "dunlin_relay_limit_bytes_per_second",
        Kind::Gauge,
        "The most that this node passes on for other members.",
        context.info.relay_limit,
    );
    text.one(
        "dunlin_tunnel_dropped_packets_total",
        Kind::Counter,
        "Packets dropped for lack of a path or of room in a queue.",
        counted.packets_dropped,
    );
}
