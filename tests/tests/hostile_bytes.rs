//! Runs every decoder of remote bytes over its corpus and over deterministic mutations of it.

use dunlin_tests::fuzz::mutate::{Mutator, inflate};
use dunlin_tests::fuzz::{MAX_MEMORY, TARGETS, Target, corpus, corpus_directory, seeds, target};

/// Mutations per corpus; all take seconds with debug assertions.
const MUTATIONS: usize = 2_000;

fn run(target: &Target, bytes: &[u8]) {
    let most = allocation_counter::measure(|| (target.run)(bytes)).bytes_max;
    assert!(
        most <= MAX_MEMORY,
        "{}: {} bytes of input take {most} of memory",
        target.name,
        bytes.len()
    );
}

// docs/operate/security.md: small input, much work
#[test]
fn no_upload_multiplies_itself_in_memory() {
    for name in ["compose", "dotenv", "image"] {
        for seed in seeds::of(name) {
            for repeated in 0..seed.split(|byte| *byte == b'\n').count() {
                // JSON does not survive a long first line.
                let long = if name == "image" { usize::MAX } else { 0 };
                run(target(name).unwrap(), &inflate(&seed, long, repeated));
            }
        }
    }
}

#[test]
fn corpora_hold_what_is_encoded_today() {
    for target in TARGETS {
        let seeds = seeds::of(target.name);
        assert!(!seeds.is_empty(), "{}", target.name);
        let directory = corpus_directory(target);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::create_dir_all(&directory).unwrap();
            for (number, seed) in seeds.iter().enumerate() {
                std::fs::write(directory.join(format!("seed-{number}")), seed).unwrap();
            }
        }
        let held = corpus(target).unwrap();
        for seed in &seeds {
            assert!(
                held.iter().any(|(_, bytes)| bytes == seed),
                "fuzz/corpus/{} lacks an encoding of today: run `UPDATE=1 cargo test -p dunlin-tests hostile_bytes`",
                target.name
            );
        }
    }
}

// docs/operate/security.md: crashing parsers
// docs/operate/security.md: Nothing grows without end
#[test]
fn no_decoder_panics_on_its_corpus_or_on_mutations_of_it() {
    for target in TARGETS {
        let held = corpus(target).unwrap();
        for (name, bytes) in &held {
            let result = std::panic::catch_unwind(|| run(target, bytes));
            assert!(result.is_ok(), "fuzz/corpus/{}/{name}", target.name);
        }
        let mut mutator = Mutator::new(0);
        for number in 0..MUTATIONS {
            let input = mutator.next(&held);
            let result = std::panic::catch_unwind(|| run(target, &input));
            assert!(
                result.is_ok(),
                "{}: mutation {number} panics; as a file in fuzz/corpus/{}: {input:02x?}",
                target.name,
                target.name
            );
        }
    }
}

#[test]
fn every_target_has_a_target_of_cargo_fuzz() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz");
    let manifest = std::fs::read_to_string(format!("{root}/Cargo.toml")).unwrap();
    for target in TARGETS {
        let path = format!("fuzz_targets/{}.rs", target.name);
        assert!(manifest.contains(&path), "{path} is not in fuzz/Cargo.toml");
        let text = std::fs::read_to_string(format!("{root}/{path}")).unwrap();
        assert!(text.contains(&format!("\"{}\"", target.name)), "{path}");
    }
}
