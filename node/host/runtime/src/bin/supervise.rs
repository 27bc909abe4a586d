//! The supervisor as a separate executable, for this package's tests, which have no `dunlin` binary.

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    match std::env::args_os().nth(1) {
        Some(directory) => dunlin_runtime::supervisor::main(Path::new(&directory)),
        None => ExitCode::FAILURE,
    }
}
