//! System tests of Dunlin: hostile input for every decoder, labs with real daemons, and (under `tests/`) the
//! architecture test.

pub mod fuzz;
pub mod lab;
