//! Finds the commit that `dunlin --version` names, and the linker's options. Only this crate is compiled again after a commit.

use std::path::Path;
use std::process::Command;

/// Keeps one of several functions with equal code, which saves 2 MB.
const FOLD: &str = "-Wl,--icf=all";

fn main() {
    // A source archive has no repository, so its packager can name the commit.
    println!("cargo::rerun-if-env-changed=DUNLIN_COMMIT");
    let given = std::env::var("DUNLIN_COMMIT").ok();
    let commit = given.filter(|commit| !commit.is_empty());
    let commit = commit.or_else(checked_out);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=DUNLIN_BUILT_FROM={commit}");
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release") && linker_takes(FOLD) {
        println!("cargo::rustc-link-arg-bins={FOLD}");
    }
}

/// Rust's own linker has more options than the one that distributions and cross compilers use.
fn linker_takes(option: &str) -> bool {
    let [Ok(rustc), Ok(folder), Ok(host), Ok(target)] =
        ["RUSTC", "OUT_DIR", "HOST", "TARGET"].map(std::env::var)
    else {
        return false;
    };
    let is_default =
        host == target && target.contains("linux") && std::env::var_os("RUSTC_LINKER").is_none();
    let flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let mut link = Command::new(rustc);
    link.current_dir(&folder)
        .args(flags.split_terminator('\x1f'))
        .args(["empty.rs", &format!("-Clink-arg={option}")]);
    is_default
        && std::fs::write(Path::new(&folder).join("empty.rs"), "fn main() {}").is_ok()
        && link.output().is_ok_and(|ended| ended.status.success())
}

fn checked_out() -> Option<String> {
    // Sources that were unpacked inside another repository must not get its commit.
    if !Path::new("../.git").exists() {
        return None;
    }
    watch("HEAD");
    if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"]) {
        watch(&branch);
    }
    git(&["rev-parse", "--short=10", "HEAD"])
}

/// Cargo would run this script in every build if it watched a missing file. A packed branch has no file until its next
/// commit, so its folder is watched.
fn watch(name: &str) {
    let path = git(&["rev-parse", "--git-path", name]).unwrap_or_default();
    if let Some(existing) = Path::new(&path).ancestors().find(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", existing.display());
    }
}

fn git(words: &[&str]) -> Option<String> {
    let output = Command::new("git").args(words).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
