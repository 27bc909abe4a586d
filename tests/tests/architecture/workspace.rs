//! Reads the manifests and the sources.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// A crate of the workspace.
pub(super) struct Crate {
    pub(super) name: String,
    /// Relative to the root.
    pub(super) folder: String,
    pub(super) dependencies: Vec<String>,
}

/// Each crate with its dependencies of one kind. Normal dependencies have the kind `None`.
pub(super) fn crates(kind: Option<&str>) -> Vec<Crate> {
    let metadata = cargo(&[
        "metadata",
        "--format-version",
        "1",
        "--no-deps",
        "--offline",
    ]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo prints JSON");
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    let packages = metadata["packages"].as_array().expect("a list of packages");
    let top = text(&metadata["workspace_root"]) + "/";
    let read = |package: &Value| {
        let manifest = text(&package["manifest_path"]);
        let below = manifest.strip_prefix(&top).expect("a path below the root");
        let dependencies = package["dependencies"].as_array().into_iter().flatten();
        Crate {
            name: text(&package["name"]),
            folder: below.trim_end_matches("/Cargo.toml").to_owned(),
            dependencies: dependencies
                .filter(|d| d["kind"].as_str() == kind)
                .map(|d| text(&d["name"]))
                .collect(),
        }
    };
    packages.iter().map(read).collect()
}

/// The sources of all crates, without their integration tests, which may use any library.
pub(super) fn all_sources() -> Vec<(PathBuf, String)> {
    let folders = crates(None).into_iter().map(|one| one.folder + "/src");
    folders.flat_map(|folder| sources(&folder)).collect()
}

/// All sources in a folder, or the one file.
pub(super) fn sources(place: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut left = vec![root().join(place), root().join(format!("{place}.rs"))];
    while let Some(path) = left.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            left.extend(entries.map(|entry| entry.expect("a readable folder").path()));
        } else if path.is_file() && path.extension().is_some_and(|e| e == "rs") {
            let text = fs::read_to_string(&path).expect("a readable source");
            found.push((path, text));
        }
    }
    assert!(!found.is_empty(), "{place} holds sources");
    found
}

pub(super) fn cargo(arguments: &[&str]) -> String {
    let program = std::env::var("CARGO").unwrap_or_else(|_unset| "cargo".to_owned());
    let output = Command::new(program)
        .args(arguments)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "cargo {arguments:?}: {complaint}");
    String::from_utf8(output.stdout).expect("cargo prints UTF-8")
}

pub(super) fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent()
        .expect("tests/ stands in the workspace")
        .to_owned()
}
