//! Tells the daemon which checkout a deploy comes from: the git repository, and the project's path in it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dunlin_compose::{Disk, Files as _, Recording, normal_path};
use dunlin_deploy::Checkout;

/// The path in the form that the paths of a project have.
pub(super) fn absolute(path: &Path) -> PathBuf {
    let full = Disk.absolute(path);
    normal_path(full.as_deref().unwrap_or(path)).into()
}

/// The top of the git repository that has this folder.
pub(super) fn repository_of(folder: &Path) -> Option<&Path> {
    folder.ancestors().find(|above| above.join(".git").exists())
}

/// The path to a folder from the top of its repository, or else from the working directory.
pub(super) fn within(folder: &Path) -> Option<String> {
    let folder = absolute(folder);
    let here = absolute(Path::new("."));
    let top = repository_of(&folder).unwrap_or(&here);
    Some(Recording::spelled(folder.strip_prefix(top).ok()?))
}

/// `folder` is that of the Compose file; standard input has none.
pub(super) fn checkout(folder: Option<&Path>) -> Checkout {
    let full = absolute(folder.unwrap_or(Path::new(".")));
    let plain = Checkout {
        folder: folder.is_none().then(|| full.clone()),
        ..Checkout::default()
    };
    let Some(top) = repository_of(&full) else {
        return plain;
    };
    let is_whole = git(top, "rev-parse --is-shallow-repository").as_deref() == Some("false");
    let first_commit = || git(top, "rev-list --first-parent --max-parents=0 HEAD");
    Checkout {
        remote: git(top, "config remote.origin.url").and_then(|url| remote(&url)),
        first_commit: is_whole.then(first_commit).flatten(),
        path: within(&full),
        ..plain
    }
}

fn git(repository: &Path, words: &str) -> Option<String> {
    let output = Command::new("git")
        .args(words.split(' '))
        .current_dir(repository)
        .stdin(Stdio::null())
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The host and path of an address, which are the same by SSH and by HTTPS, and hold no token. `None` for a folder.
fn remote(url: &str) -> Option<String> {
    let (authority, path) = match url.split_once("://") {
        Some((_scheme, rest)) => rest.split_once('/')?,
        None => url.split_once(':')?,
    };
    let host = authority.rsplit('@').next()?.split(':').next()?;
    let path = path.trim_matches('/').trim_end_matches(".git");
    // One letter is a drive of Windows.
    (host.len() > 1 && !host.contains('/')).then(|| format!("{host}/{path}").to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_has_one_name_by_every_protocol() {
        for url in [
            "git@git.example:Acme/shop.git",
            "ssh://git@git.example:2222/acme/shop",
            "https://ci:token@git.example/acme/shop.git/",
        ] {
            assert_eq!(remote(url).as_deref(), Some("git.example/acme/shop"));
        }
        for folder in ["/srv/shop.git", "file:///srv/shop", "C:/shop", "../a:b"] {
            assert_eq!(remote(folder), None, "{folder}");
        }
    }
}
