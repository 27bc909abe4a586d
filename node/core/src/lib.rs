//! All decisions of one node, as one deterministic state machine.
//!
//! [`engine::Engine`] takes events and returns effects. It owns the deciding components: the view of the [`cluster`],
//! the [`services`] that should run, the [`auction`] that assigns slots, this node's [`commitments`], and its
//! `replicas`. [`planning`] makes the same decisions without effects. The daemon and the simulator run the same engine;
//! nothing here reads a clock, opens a socket or uses its own source of randomness.

pub mod admission;
pub mod alerts;
pub mod auction;
pub mod cluster;
pub mod commitments;
pub mod comparison;
pub mod data;
pub mod engine;
pub mod git;
pub mod handover;
mod hashing;
pub mod hosts;
pub mod images;
pub mod io;
pub mod placement;
pub mod planning;
mod queues;
mod replicas;
pub mod risks;
pub mod schedulers;
pub mod secrets;
pub mod services;
mod timers;
pub mod verdict;
pub mod wire;

pub use cluster::liveness;
pub use cluster::volumes::{Together, path_of_files, path_of_volume};
pub use commitments::lease;
pub use planning::{explain, plan, rebalance};
