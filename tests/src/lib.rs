//! System tests of Dunlin: hostile input for every decoder, labs with real daemons, benchmarks against other programs,
//! and (under `tests/`) the architecture test.

pub mod bench;
pub mod fuzz;
pub mod lab;
