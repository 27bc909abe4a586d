//! Cluster membership and the spreading of state to all nodes.
//!
//! [`membership`] (SWIM), [`replication`] (push and anti-entropy of both state planes), [`overlay`] (which peers to
//! stay connected to) and [`paths`] (how to reach them) are deterministic state machines. `net`, behind the feature of
//! that name, runs them over UDP and libp2p.

pub mod membership;
#[cfg(feature = "net")]
pub mod net;
pub mod overlay;
pub mod paths;
pub mod replication;
