//! Checks that the files of bind mounts exist before a replica starts.
//!
//! A container engine creates a missing directory, and a database would then start with no data.

use std::fs;
use std::path::Path;

use dunlin_workloads::{NeededFiles, Workload};

use super::StartError;

/// Refuses a container if its files are not on this host.
pub(super) fn check(workload: &Workload) -> Result<(), StartError> {
    workload.files.iter().try_for_each(check_one)
}

/// The check for a process. A process opens its own files and notices if they are missing, but it cannot know that
/// another host has them.
pub(super) fn check_restored(workload: &Workload) -> Result<(), StartError> {
    let mut files = workload.files.iter();
    files.try_for_each(|files| match files.elsewhere {
        Some(_) => check_one(files),
        None => Ok(()),
    })
}

fn check_one(files: &NeededFiles) -> Result<(), StartError> {
    let path = Path::new(&files.path);
    // The engine may have access to a path that this daemon cannot inspect.
    let is_missing = matches!(fs::exists(path), Ok(false));
    let is_empty = || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    match &files.elsewhere {
        Some(elsewhere) if is_missing || is_empty() => {
            Err(StartError::permanent(elsewhere.clone()))
        }
        None if is_missing => Err(StartError::transient(format!(
            "its files are not where they were, in {}: mount that again, restore them, or make the \
             folder to start empty",
            path.display()
        ))),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_folder_is_not_what_another_host_has() {
        let dir = tempfile::tempdir().unwrap();
        let files = |name: &str, elsewhere: Option<&str>| NeededFiles {
            path: dir.path().join(name).to_string_lossy().into_owned(),
            elsewhere: elsewhere.map(str::to_owned),
        };
        let of_n1 = Some("its files are on n1");
        assert!(check_one(&files("pg", None)).is_err());
        assert!(check_one(&files("pg", of_n1)).is_err());
        fs::create_dir(dir.path().join("pg")).unwrap();
        assert!(check_one(&files("pg", None)).is_ok());
        let refused = check_one(&files("pg", of_n1)).unwrap_err().to_string();
        assert_eq!(refused, "its files are on n1");
        fs::write(dir.path().join("pg/rows"), "1").unwrap();
        assert!(check_one(&files("pg", of_n1)).is_ok());
    }
}
