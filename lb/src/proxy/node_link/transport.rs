//! The QUIC settings and socket buffers of connections between nodes.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use quinn::VarInt;
use rustix::net::sockopt::{
    set_socket_recv_buffer_size, set_socket_recv_buffer_size_force, set_socket_send_buffer_size,
};

/// Flow control window of a stream, in bytes. It fills one gigabit at 8 ms; two hosts in one data centre need a tenth.
const STREAM_WINDOW: u32 = 1 << 20;

/// Bytes of freed buffers that are kept for the next burst: a stream's window in each direction.
pub(super) const FREE_HEAP: u32 = 2 * STREAM_WINDOW;

/// Flow control window of a connection, in bytes. Unread streams use it only if the peer ignores the reports of
/// [`dunlin_flow`].
const CONNECTION_WINDOW: u32 = 256 << 20;

/// Unread bytes of a connection, near which the windows of its streams shrink.
pub(super) const UNREAD: usize = 256 << 20;

/// Bytes that may be sent and not acknowledged on a connection.
const SEND_WINDOW: u64 = 8 << 20;

/// Streams of one peer at a time. Further ones wait at the peer.
const STREAMS: u32 = 8_192;

/// Bytes of datagrams that wait to be sent or read; further ones replace the oldest.
pub(super) const DATAGRAMS: usize = 1 << 20;

/// Interval of keep-alive packets, so that middleboxes keep an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Idle timeout of a connection. Membership detects a dead node much sooner; this covers a blocked port, which
/// membership cannot see.
const IDLE: Duration = Duration::from_secs(30);

/// Bytes of the socket's buffers: bursts of a fast connection fit in (measured: without, a third of
/// the throughput on loopback).
const SOCKET_BUFFER: usize = 4 << 20;

/// The largest packets that are tried, on networks with jumbo frames. quinn passes up to ten packets to the kernel as
/// one datagram. With all headers that must stay below 64 kB, or the kernel splits it early instead of leaving that to
/// the network device. Above 65,507 bytes the kernel drops all ten.
pub(super) const MAX_MTU: u16 = 6_540;

/// The initial congestion window, in bytes. It holds an MTU probe and another packet: quinn sends no acknowledgements
/// while the window is full, so a probe whose acknowledgement was lost would stall the peer's transfer.
const INITIAL_WINDOW: u64 = 3 * MAX_MTU as u64;

/// Requests large buffers: beyond the system's limit if permitted, otherwise up to it. With smaller buffers, bursts
/// lose packets, and each loss delays a stream by tens of milliseconds.
pub(super) fn enlarge(socket: &UdpSocket) {
    if set_socket_recv_buffer_size_force(socket, SOCKET_BUFFER).is_err() {
        let _granted = set_socket_recv_buffer_size(socket, SOCKET_BUFFER);
    }
    let _granted = set_socket_send_buffer_size(socket, SOCKET_BUFFER);
}

pub(super) fn transport() -> quinn::TransportConfig {
    let mut config = quinn::TransportConfig::default();
    let idle = quinn::IdleTimeout::try_from(IDLE).ok();
    let mut mtu = quinn::MtuDiscoveryConfig::default();
    mtu.upper_bound(MAX_MTU);
    let mut congestion = quinn::congestion::CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW);
    config
        .congestion_controller_factory(Arc::new(congestion))
        .max_concurrent_bidi_streams(STREAMS.into())
        // For the reports of the flow control.
        .max_concurrent_uni_streams(VarInt::from_u32(1))
        .stream_receive_window(STREAM_WINDOW.into())
        .receive_window(CONNECTION_WINDOW.into())
        .send_window(SEND_WINDOW)
        .datagram_receive_buffer_size(Some(DATAGRAMS))
        .datagram_send_buffer_size(DATAGRAMS)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(idle)
        .mtu_discovery_config(Some(mtu));

    config
}
