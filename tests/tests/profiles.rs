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
