//! Client handling shared by proxies and runtimes. The runtimes know the origin of a connection ([`Origins`]) and which
//! replicas can answer a client's own address, and the proxies connect accordingly ([`Transparent`]).
//! [`FreeHeap`] is here because proxies and backups share the allocator, and [`unverified`] because proxies and outbound
//! connections share it.

mod bridges;
mod direct;
mod heap;
mod origin;
mod transparent;
pub mod unverified;

pub use bridges::{Bridges, mac_of};
pub use direct::{DirectPaths, DirectTargets, RemoteReplica};
pub use heap::FreeHeap;
pub use origin::{Origin, Origins, Peer, origin};
pub use transparent::{Handshake, KEEP_ALIVE, SessionSocket, Transparent};
