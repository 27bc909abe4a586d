//! Benchmarks that compare Dunlin with other programs in the same lab.
//!
//! `scripts/bench` builds a release, installs the other programs where it can, and starts the program `bench`. Each
//! comparison sets up its lab, repeatedly measures Dunlin and the other program in turn, and writes its samples to
//! `docs/reference/benchmarks/results.json`. The page and the plots are generated from that file.

mod across;
mod captions;
pub mod comparisons;
mod containers;
mod engines;
mod idle;
mod machine;
mod members;
pub mod page;
mod plot;
pub mod results;
mod scripts;
mod serf;
mod single;
mod soak;
mod summary;
mod swarm;
mod tunnels;
mod update;

use std::path::PathBuf;

#[derive(Debug)]
pub struct Bench {
    pub binary: PathBuf,
    /// Folder of the other compiled programs.
    pub built: PathBuf,
    pub root: PathBuf,
    /// Samples from an earlier run of `tests/bench/scripts/soak`, to use instead of a new run.
    pub soak: Option<PathBuf>,
    /// Take few samples: enough for a smoke test and rough figures.
    pub quick: bool,
}

impl Bench {
    const fn times(&self, full: usize, quick: usize) -> usize {
        if self.quick { quick } else { full }
    }
}
