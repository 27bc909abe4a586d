//! Environment variables that locate a user's files.
//!
//! All code that reads such files gets the variables here. Unit tests see none of them, so they never read or change
//! the files of the user who runs them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use dunlin_compose::{Disk, Files as _};

pub(crate) const HOME: &str = if cfg!(windows) { "USERPROFILE" } else { "HOME" };

/// A variable that is set and not empty.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.filter(|_| !cfg!(test))
}

/// The home directory, in the form that the paths of a Compose project have.
pub(crate) fn compose_home() -> Option<PathBuf> {
    let home = PathBuf::from(variable(HOME)?);
    match cfg!(windows) {
        true => Disk.absolute(&home).ok(),
        false => Some(home),
    }
}

/// The environment for a Compose file, without variables that are not UTF-8, which a specification cannot hold.
pub(crate) fn variables() -> BTreeMap<String, String> {
    // `~` stands for HOME, which Windows does not set.
    let home = compose_home().map(|home| ("HOME".into(), home.into()));
    std::env::vars_os()
        .chain(home)
        .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    fn sources(folder: &Path) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(folder).unwrap().flatten();
        let paths = entries.map(|entry| entry.path());
        let all = paths.flat_map(|path| match path.is_dir() {
            true => sources(&path),
            false => vec![path],
        });
        all.collect()
    }

    #[test]
    fn no_test_gets_at_the_files_of_who_runs_it() {
        let of_user = ["(\"HOME\"", "(HOME", "(\"XDG_", "(\"DOCKER_CONFIG\""];
        let unguarded = ["Command::new(env!(\"CARGO_BIN", "env::var"];
        for path in sources(Path::new(env!("CARGO_MANIFEST_DIR"))) {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let is_this = path.ends_with("src/environment.rs");
            for line in text.lines().filter(|_| !is_this) {
                let reads = line.contains(unguarded[1]) && of_user.iter().any(|v| line.contains(v));
                let is_bad = reads || line.contains(unguarded[0]);
                assert!(!is_bad, "{}: {line}", path.display());
            }
        }
    }
}
