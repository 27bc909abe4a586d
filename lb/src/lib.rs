//! Spreads connections over the ready replicas of a service.
//!
//! [`balance`] decides which replica gets a connection; it is pure. [`proxy`] relays the connections: directly to
//! replicas on this node, and through its [`NodeLink`](proxy::node_link::NodeLink) to those on other nodes.
//! [`Publisher`] opens and closes the listeners of all services, on their virtual addresses and on published ports,
//! according to the route table; [`publish::plan`] holds the rules for that and is pure too. [`http`] routes requests
//! to the same replicas by host and path.
//!
//! # Out of scope
//!
//! - Ports published in host mode are bound by the replicas themselves.
//! - Traffic on published ports and virtual addresses is not inspected.
//! - The caller that opens the HTTP proxy supplies certificates and their keys.

pub mod balance;
pub mod http;
pub mod proxy;
pub mod publish;

pub use balance::{Balancer, Policy, Target};
pub use dunlin_clients::unverified;
pub use proxy::{LATENCY_BUCKETS, Limits, PortKey, PortView, Proxy, Tally};
pub use publish::{PublishError, PublishEvent, Publisher};

/// How long open connections and requests may go on after their proxy has been asked to stop.
pub const FINISH: std::time::Duration = std::time::Duration::from_secs(60);
