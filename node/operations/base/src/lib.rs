//! What all subjects of the daemon share: callers, the handle of the engine, views of its state, events, facts of the
//! host, and requests between nodes.

pub mod access;
pub mod authority;
mod caller;
pub mod clock;
pub mod commands;
pub mod context;
pub mod enforcement;
pub mod events;
mod failure;
pub mod gate;
pub mod handle;
pub mod host;
pub mod identity;
pub mod journal;
pub mod json;
pub mod nodes;
pub mod operations;
pub mod owner;
pub mod questions;
pub mod rights;
pub mod sources;
pub mod streams;
pub mod tasks;
pub mod turns;
pub mod twins;
pub mod views;

pub use caller::{ByteStream, Call, Caller, SavedCaller, Upload, new_removal};
pub use context::Context;
pub use failure::{Answer, Failure};
