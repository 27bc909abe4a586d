//! The same decisions without effects: what a change would do, why a service is as it is, and which
//! replicas would be better off elsewhere.

pub mod explain;
pub mod plan;
pub mod rebalance;
pub mod standby;
