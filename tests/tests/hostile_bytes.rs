//! Runs every decoder of remote bytes over its corpus and over deterministic mutations of it.

use dunlin_tests::fuzz::mutate::{Mutator, inflate};
use dunlin_tests::fuzz::{
    MAX_MEMORY, TARGETS, Target, corpus, corpus_directory, kubernetes, seeds, swarm, target,
};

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

/// Seeds that a reader refuses would fuzz only its first checks.
#[test]
fn manifests_and_specifications_are_fuzzed_to_the_end_of_their_readers() {
    const INPUTS: usize = 300;
    for (name, read) in ["kubernetes", "swarm"]
        .into_iter()
        .zip([kubernetes::read, swarm::read])
    {
        let seeds = Vec::from_iter(
            seeds::of(name)
                .into_iter()
                .map(|seed| (String::new(), seed)),
        );
        let faults = Vec::from_iter(seeds.iter().filter_map(|(_, seed)| read(seed).err()));
        assert!(faults.is_empty(), "{name}: {faults:#?}");
        let mut mutator = Mutator::new(0);
        let accepted = (0..INPUTS)
            .filter(|_| read(&mutator.reworded(&seeds)).is_ok())
            .count();
        assert!(accepted > INPUTS / 20, "{name} accepts {accepted} inputs");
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

mod long {
    use super::*;

    #[test]
    fn no_manifest_or_specification_multiplies_itself_in_memory() {
        for name in ["kubernetes", "swarm"] {
            for seed in seeds::of(name) {
                let lines = Vec::from_iter(str::from_utf8(&seed).unwrap().lines());
                let is_copied =
                    |at: &usize| ["text: long", "value: text"].contains(&lines[*at].trim());
                for long in (0..lines.len()).filter(is_copied).chain([usize::MAX]) {
                    // Only lines with a counter give distinct entries.
                    for repeated in (0..lines.len()).filter(|at| lines[*at].contains('1')) {
                        run(target(name).unwrap(), &inflate(&seed, long, repeated));
                    }
                }
            }
        }
    }
}
