//! Proptest finds the seeds of past failures by the path of a test's source, and ignores them once that has moved.

use std::fs;
use std::path::{Path, PathBuf};

/// The source that replays a file, if that file holds seeds.
fn source_of(file: &Path) -> Option<PathBuf> {
    match file.to_str()?.split_once("/proptest-regressions/") {
        Some((package, module)) => Some(Path::new(package).join("src").join(module)),
        None => (file.extension()? == "proptest-regressions").then(|| file.to_owned()),
    }
    .map(|source| source.with_extension("rs"))
}

#[test]
fn every_file_of_seeds_belongs_to_a_property_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let (mut folders, mut checked) = (vec![root.to_owned()], 0);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let path = entry.path();
            if entry.file_type().unwrap().is_dir() {
                let name = entry.file_name();
                if name != "target" && !name.to_string_lossy().starts_with('.') {
                    folders.push(path);
                }
            } else if let Some(source) = source_of(&path) {
                assert!(
                    fs::read_to_string(&source).is_ok_and(|text| text.contains("proptest!")),
                    "{} is never replayed, since {} has no property test: move it with its test",
                    path.display(),
                    source.display()
                );
                checked += 1;
            }
        }
    }
    assert_ne!(checked, 0, "no file of seeds was found");
}
