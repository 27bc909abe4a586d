//! Tests of the project as a whole: its architecture, its licences, and its decoders of remote bytes.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod architecture;
mod client_only;
mod hostile_bytes;
mod licences;
mod profiles;
mod saved_seeds;
