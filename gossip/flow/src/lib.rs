//! Flow control for the QUIC streams between two nodes, which keeps unread data out of quinn.
//!
//! quinn-proto 0.11.19 closes a whole connection when one stream holds more than 1,024 pieces after a compaction. A
//! compaction merges small neighbours, but leaves each piece of 128 bytes or more that nearly filled its packet. So
//! large and small writes in turn reach the limit with 66,049 unread bytes, without any loss. A buffer behind quinn
//! only delays that: each read grants the sender more, and a full window lands in quinn once the buffer is full.
//!
//! So an [`Inflow`] takes everything out of quinn at once, and the nodes limit each other themselves. The [`Ledger`] of
//! a connection reports how far each stream has been read, on a stream of its own, and a writer's [`Credit`] ends one
//! window after that. Unread streams therefore use none of the connection's QUIC window either. A peer that sends no
//! reports limits nothing.
//!
//! A release of quinn-proto with commit e962ed7e3, which counts only real gaps, makes this crate needless. A node can
//! then stop reporting without a change at its peers. Its connections' windows must then cover their unread streams.

mod backlog;
mod credit;
mod inflow;
mod ledger;
#[cfg(test)]
mod tests;

pub use credit::Credit;
pub use inflow::{Inflow, Source};
pub use ledger::Ledger;

/// A QUIC stream window that needs none of this: it cannot hold 512 large pieces and the small ones between them. It
/// is for senders that are not nodes, and allows only this many bytes for each round trip.
pub const SAFE_WINDOW: u32 = 64 << 10;
