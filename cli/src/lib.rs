//! The code of the `dunlin` binary, as a library so that tests can use it: `main.rs` only calls [`main`].
//!
//! A command line is parsed into [`args::Cli`]. Each command has its own file under [`commands`], and turns its
//! arguments into calls of the typed client and the responses into a table or JSON. [`context::Context`] holds the
//! state that all commands share; [`failure`] defines their errors, with the exit codes of the API's contract.

pub mod args;
pub mod commands;
mod complete;
pub mod context;
pub mod contexts;
#[cfg(feature = "daemon")]
pub mod demo;
mod entry;
mod environment;
pub mod failure;
mod help;
#[cfg_attr(windows, path = "keyboard/windows.rs")]
mod keyboard;
pub mod output;
mod patience;
mod progress;
mod prompt;
mod registries;
mod sealed;
mod template;
#[cfg(test)]
mod testing;
#[cfg(feature = "daemon")]
pub mod whoami;
mod words;

pub use entry::main;
