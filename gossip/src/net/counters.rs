//! Counters of dropped and refused traffic.
//!
//! The network layer drops rather than waits, for example on a full queue, an unknown peer or a forged datagram. Every
//! drop is counted here, so that none is silent.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub(crate) $name: Counter,)*
        }

        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct CounterValues {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            pub fn read(&self) -> CounterValues {
                CounterValues { $($name: self.$name.get(),)* }
            }
        }

        impl CounterValues {
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

counters! {
    datagrams_sent,
    /// Membership datagrams received and opened.
    datagrams_received,
    /// Received datagrams that were not sealed by a member.
    datagrams_refused,
    /// Received datagrams that were dropped because too many had come from their address or member.
    datagrams_limited,
    /// Datagrams not sent, because the queue or the socket's buffer was full, they were too long,
    /// or the host had no route.
    datagrams_unsent,
    /// Datagrams received while the node's queue was full.
    datagrams_overrun,
    /// Packets of the tunnel that were dropped for lack of a path or of room in a queue.
    packets_dropped,
    /// Bytes passed on for other members.
    bytes_relayed,
    /// Bytes not passed on because of this node's limit.
    bytes_over_relay_limit,
    /// Connections refused because the other side is no member of this cluster.
    outsiders_refused,
    /// Connections that failed to be set up, for any reason.
    connections_failed,
    /// Control messages handed to a connection.
    messages_sent,
    messages_received,
    /// Control messages not sent: no connection, or its queue was full.
    messages_dropped,
    /// Control messages over the size limit, sent or received.
    messages_oversize,
    /// Requests to this node that were refused because too many were unanswered.
    requests_refused,
    /// Commands to the control plane that were dropped because its queue was full.
    commands_dropped,
    /// Peers reported by mDNS that were dropped because the node was too busy.
    discoveries_dropped,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add_one(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
