//! The values that pass between the core and the runtimes, so that neither depends on the other.

mod commands;
pub mod images;
pub mod secrets;
pub mod volumes;

pub use commands::{
    Adopted, Expected, NeededFiles, Obstacle, Probe, ProbeId, ProbeOrder, Running, RuntimeCommand,
    RuntimeEvent, SidecarProbe, Workload, WorkloadId,
};
