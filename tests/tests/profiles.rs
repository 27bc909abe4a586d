//! Checks the build profiles, whose results no other test builds.

/// Cargo does not inherit `strip` in an override, and the symbols add a third to the program.
#[test]
fn an_override_for_the_program_still_strips_it() {
    let manifest = include_str!("../../Cargo.toml");
    let names_program = |line: &&str| line.starts_with("dunlin.") || line.starts_with("dunlin =");
    let (_, profiles) = manifest.split_once("[profile.release]").unwrap();
    let overrides = Vec::from_iter(profiles.lines().filter(names_program));
    assert!(
        overrides.iter().any(|line| line.contains("strip = true")),
        "{overrides:?}"
    );
}

/// At the level for size, a daemon needs seconds to verify its state at each start.
#[test]
fn signatures_are_verified_by_code_that_is_made_for_speed() {
    let manifest = include_str!("../../Cargo.toml");
    let (_, profiles) = manifest.split_once("[profile.release.package]").unwrap();
    let mut lines = profiles.lines();
    assert!(lines.any(|line| line == "curve25519-dalek.opt-level = 2"));
}
