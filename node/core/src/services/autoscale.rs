//! How many replicas a service shall have that follows its load.
//!
//! Three small machines, all of them functions of their inputs and of the time:
//!
//! - [`Meter`]: what one node measures of a service, smoothed, and reported to others only when it
//!   has changed by more than a step. So a steady load costs nothing.
//! - [`Scaler`]: the reports of all nodes, turned into a number of replicas. It goes up at once and
//!   down late, never down on what it does not know, and never out of the bounds.
//! - [`forecast`]: what a load that repeats itself will be soon.
//!
//! Who decides, and how any other node goes on where one has ended, is the part of [`Scaling`].

pub mod forecast;
mod meter;
mod scaler;
mod scaling;
#[cfg(test)]
mod tests;

pub(crate) use meter::Meter;
pub use scaler::{Decision, Scaler, Seen};
pub(crate) use scaling::Scaling;
