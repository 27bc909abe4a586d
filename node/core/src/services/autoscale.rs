//! Autoscaling: derives a service's replica count from its load.
//!
//! It has three small state machines, all pure functions of their inputs and the time:
//!
//! - [`Meter`] smooths one node's measurements of a service, and reports them only when they have changed by more than
//!   a step. So a steady load costs nothing.
//! - [`Scaler`] turns the reports of all nodes into a replica count. It scales up at once and down after a delay, never
//!   scales down on missing data, and stays within the bounds.
//! - [`forecast`] predicts a periodic load.
//!
//! [`Scaling`] chooses the node that decides, and lets another node continue when that one is gone.

pub mod forecast;
mod meter;
mod scaler;
mod scaling;
#[cfg(test)]
mod tests;

pub(crate) use meter::Meter;
pub use scaler::{Decision, Scaler, Seen};
pub(crate) use scaling::Scaling;
