//! The engine's decisions without their effects: what a change would do, why a service is in its state, and which
//! replicas would be better placed elsewhere.

pub mod explain;
pub mod plan;
pub(crate) mod prediction;
pub mod rebalance;
pub mod standby;
