//! Files and archives that both the daemon and the command line handle. This crate also builds for macOS and Windows.

pub mod archive;
pub mod durable;
pub mod image;
pub mod modes;
