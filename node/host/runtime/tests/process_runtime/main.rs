//! Tests the process runtime with real processes. Root is not required: tests that need it print a notice and return.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

#[path = "../support/runtime.rs"]
mod support;

mod ending;
mod outputs;
mod ports;
mod starting;
mod surviving;
