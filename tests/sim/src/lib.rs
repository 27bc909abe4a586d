//! A whole cluster in one thread, deterministic from its seed.
//!
//! Every node is the same [`dunlin_core::engine::Engine`] that the daemon runs, in a virtual environment. The
//! [`network`] delays, loses and duplicates packets and cuts links. The [`disk`] forgets unsynced writes. The
//! [`runtime`] starts slowly, fails, and loses responses. Clocks are skewed and jump; hosts stall, crash and come back.
//! [`check`] verifies the invariants during the run and after the faults have ended. The same seed gives the same run,
//! bit for bit, which [`Outcome::digest`] verifies.

pub mod alerts;
pub mod check;
pub mod disk;
pub mod faults;
pub mod network;
pub mod report;
pub mod runtime;
pub mod scenario;
pub mod world;

mod digest;
mod load;
mod node;
mod queue;
mod story;
mod test_cluster;
mod workload;
mod worst;

pub use report::{Outcome, Summary};
pub use scenario::{Scenario, run};
