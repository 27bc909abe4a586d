//! SWIM membership as a deterministic state machine.
//!
//! [`Membership`] wraps the `foca` crate (Das et al., "SWIM", 2002, with suspicion and infection-style gossip), which
//! also uses no clocks or sockets, and adds features that a small edge cluster needs:
//!
//! - **Identity**: a member is identified by its key. A later boot epoch, or a new address in the same epoch,
//!   supersedes the old identity. A running process that was declared down rejoins in the same epoch.
//! - **Lossy paths**: transmissions are numbered, receivers report their loss, and each datagram is sent in enough
//!   copies to keep the loss that SWIM sees below 4 %. An unanswered probe is repeated over the reliable path before
//!   the member is suspected.
//! - **Neighbours are probed** as well as random members, so that no crash goes unnoticed by chance.
//! - **Suspects are notified** with every ping and over every path, since only they can refute. A member that answers
//!   this node during the suspicion is not declared down.
//! - **Local health** ("Lifeguard", 2018): a node that stalled postpones all of its deadlines by the length of the
//!   stall, so that it declares no member down because of it. A node that fails to reach several members in a row
//!   stretches its timeouts. Nodes also report their recent stalls and are given that much time.
//! - **Overload** must not amplify itself: when hardly any answer is on time, timeouts and periods grow and gossip is
//!   rate-limited, and a node that gets no answers at all waits before it suspects others. Only a few nodes verify a
//!   report about a member, and the member can refute "down", so a slow member is not flooded with pings.
//! - **Distance**: a member gets time for the round trip of its path, and members at other sites are probed less.
//! - **Views are compared** by digest in every datagram, and repaired over the reliable path.
//! - **Graceful departures** are distinguished from crashes.
//! - **Healing**: down members, forgotten members and seeds are contacted periodically.
//!
//! Simulated (`--example swim_figures`), preset `lan`, 9 nodes: all others mark a black-holed node down after 1.25 s
//! (p50) and 1.5 s (p99), also at 20 % loss. With 20 % loss and a third of the nodes stalling for 0.5 to 2 s over ten
//! hours, two of 3,297 stalls were reported as "down". Both were that node's first long stall, and neither would have
//! passed the core's check.
//!
//! Limits: this module does not decide to move anything (the core verifies a "down" first). If a node that never
//! stalled before stalls for longer than the suspicion timeout, it is reported as "down", since other nodes cannot tell
//! the difference.

mod codec;
mod contacts;
mod distance;
mod health;
mod identity;
mod io;
mod machine;
mod pace;
mod path;
mod peers;
mod probes;
mod profile;
mod queue;
mod receiving;
mod returns;
mod second_hand;
mod sending;
mod tasks;
#[cfg(test)]
mod tests;
mod views;

pub use codec::{Ends, ends, sender};
pub use distance::{Distance, Distances};
pub use io::{Effect, Input, MemberEvent, MemberId, MemberState, MemberView, Profile};
pub use machine::Membership;
