//! Mutates the corpora for a given time: `fuzz SECONDS [TARGET…]`. An input that panics is written to the corpus, and
//! the program fails. This fuzzer is not coverage-guided; `scripts/fuzz` uses cargo-fuzz if it is installed.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use dunlin_tests::fuzz::mutate::Mutator;
use dunlin_tests::fuzz::{MAX_MEMORY, TARGETS, Target, corpus, corpus_directory};

/// Time limit per input. A decoder that needs longer for a few kilobytes counts as a finding.
const SLOW: Duration = Duration::from_secs(2);

/// Command-line arguments.
#[derive(Debug, Parser)]
struct Words {
    /// Seconds for each target
    seconds: u64,
    /// The targets; all when none is named
    targets: Vec<String>,
    /// The random seed for the mutations
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> ExitCode {
    let words = Words::parse();
    // Panics that the program catches on purpose are not findings.
    std::panic::set_hook(Box::new(|_contained| {}));
    let mut failed = false;
    for target in TARGETS {
        let wanted = words.targets.is_empty() || words.targets.iter().any(|t| t == target.name);
        if wanted && let Err(error) = run(target, &words) {
            eprintln!("{}: {error}", target.name);
            failed = true;
        }
    }
    ExitCode::from(u8::from(failed))
}

fn run(target: &'static Target, words: &Words) -> Result<(), String> {
    let corpus = corpus(target).map_err(|error| error.to_string())?;
    let is_text = corpus
        .iter()
        .any(|(_, bytes)| str::from_utf8(bytes).is_ok());
    let mut mutator = Mutator::new(words.seed);
    let (start, end) = (Instant::now(), Duration::from_secs(words.seconds));
    let (mut runs, mut slowest) = (0_u64, Duration::ZERO);
    while start.elapsed() < end {
        let input = match runs % 1_000 {
            0 => mutator.inflated(&corpus),
            turn if is_text && turn % 2 == 1 => mutator.reworded(&corpus),
            _ => mutator.next(&corpus),
        };
        let begun = Instant::now();
        let result =
            std::panic::catch_unwind(|| allocation_counter::measure(|| (target.run)(&input)));
        let took = begun.elapsed();
        let finding = match result {
            Err(_) => Some("panic"),
            Ok(heap) if heap.bytes_max > MAX_MEMORY => Some("memory"),
            Ok(_) => (took > SLOW).then_some("slow"),
        };
        if let Some(what) = finding {
            let hash = blake3::hash(&input).to_hex();
            let path = corpus_directory(target).join(format!("{what}-{}", &hash[..16]));
            std::fs::write(&path, &input).map_err(|error| error.to_string())?;
            return Err(format!("{what} after {runs} inputs: {}", path.display()));
        }
        runs += 1;
        slowest = slowest.max(took);
    }
    let seconds = words.seconds;
    println!(
        "{}: {runs} inputs in {seconds} s, the slowest {slowest:?}",
        target.name
    );
    Ok(())
}
