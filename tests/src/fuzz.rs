//! Fuzzes every decoder that reads bytes from another host.
//!
//! Each [`Target`] accepts arbitrary bytes and must not panic, run long or exceed [`MAX_MEMORY`].
//! Its corpus, under `fuzz/corpus/`, holds
//! real encodings ([`seeds`]) and the inputs that once caused failures. A test replays the corpora and mutates them
//! deterministically ([`mutate`]); the binary `fuzz` does so for a given time; and `fuzz/` has one cargo-fuzz target
//! for each, which runs the same functions guided by coverage.

pub mod kubernetes;
pub mod mutate;
pub mod seeds;
pub mod swarm;
mod targets;
mod uploads;

use std::path::{Path, PathBuf};

pub use targets::{TARGETS, Target};

/// Bytes of heap that a target may hold at a time. Each runner measures it, because that replaces the allocator of its
/// program, and labs and benchmarks link this library too.
pub const MAX_MEMORY: u64 = 64 << 20;

pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

/// Runs one input for cargo-fuzz. The cargo-fuzz panic hook ends the process even for panics that the program catches
/// on purpose (automerge's), so this replaces it. An uncaught panic still ends the process.
pub fn run_contained(target: &Target, bytes: &[u8]) {
    static QUIET: std::sync::Once = std::sync::Once::new();
    QUIET.call_once(|| std::panic::set_hook(Box::new(|_contained| {})));
    let result = std::panic::catch_unwind(|| (target.run)(bytes));
    if result.is_err() {
        std::process::abort();
    }
}

pub fn corpus_directory(target: &Target) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus");
    root.join(target.name)
}

/// The corpus of a target, by file name.
///
/// # Errors
/// When the directory cannot be read.
pub fn corpus(target: &Target) -> std::io::Result<Vec<(String, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(corpus_directory(target))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        files.push((name, std::fs::read(entry.path())?));
    }
    files.sort();
    Ok(files)
}
