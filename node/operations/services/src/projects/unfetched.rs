//! The parts of a commit that a fetch does not bring: submodules out of reach, files in Git LFS, and encrypted files.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The beginning and the size of the file that stands for one in Git LFS.
const POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";
const POINTER_BYTES: Range<u64> = 100..1_024;

/// All paths begin at the repository's top.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Unfetched {
    submodules: BTreeSet<PathBuf>,
    pointers: BTreeSet<PathBuf>,
    filtered: BTreeSet<PathBuf>,
}

impl Unfetched {
    /// `listing` is the output of `git ls-tree -rlz` for the work tree.
    pub(crate) fn find(tree: &Path, listing: &str) -> Self {
        let mut found = Self::default();
        let is_pointer = |size: &str, path: &str| {
            size.parse().is_ok_and(|size| POINTER_BYTES.contains(&size))
                && tree.join(path).canonicalize().is_ok_and(|real| {
                    real == tree.join(path)
                        && std::fs::read(real).is_ok_and(|bytes| bytes.starts_with(POINTER))
                })
        };
        for (facts, path) in listing
            .split('\0')
            .filter_map(|entry| entry.split_once('\t'))
        {
            if facts.starts_with("160000") {
                found.submodules.insert(path.into());
            } else if is_pointer(facts.rsplit(' ').next().unwrap_or_default(), path) {
                found.pointers.insert(path.into());
            }
        }
        found
    }

    /// `attributes` is the output of `git check-attr -z filter`. A filter may decrypt a file in the developer's folder.
    pub(crate) fn add_filtered(&mut self, attributes: &str) {
        const HARMLESS: [&str; 5] = ["unspecified", "unset", "", "lfs", "nbstripout"];
        let words = Vec::from_iter(attributes.split('\0'));
        let entries = words.as_chunks().0.iter();
        let filtered = entries.filter(|[_, _, filter]| !HARMLESS.contains(filter));
        self.filtered
            .extend(filtered.map(|[path, _, _]| path.into()));
    }

    /// Takes note that a sealed file has replaced this one.
    pub(crate) fn replace(&mut self, path: &Path) {
        self.pointers.remove(path);
        self.filtered.remove(path);
    }

    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        self.submodules
            .iter()
            .chain(&self.pointers)
            .chain(&self.filtered)
    }

    /// Why this path has no content.
    pub(super) fn at(&self, path: &Path) -> Option<String> {
        let (path, what) = match path
            .ancestors()
            .find(|above| self.submodules.contains(*above))
        {
            Some(submodule) => (submodule, "is a submodule that the node cannot fetch"),
            None if self.filtered.contains(path) => (
                path,
                "is stored through a filter such as git-crypt, which nodes do not run (`git update --file` gives its real content)",
            ),
            None => (
                self.pointers.get(path)?.as_path(),
                "is in Git LFS, which nodes do not fetch",
            ),
        };
        Some(format!("{} {what}", path.display()))
    }

    /// Why a folder is incomplete. `ignored` is a `.dockerignore`, of which only plain paths count.
    pub(crate) fn below(&self, folder: &Path, ignored: &str) -> Option<String> {
        let lines = ignored
            .lines()
            .map(|line| line.trim().trim_start_matches('/'))
            .filter(|line| !line.is_empty());
        let ignored =
            BTreeSet::from_iter(lines.map(|line| folder.join(line.trim_start_matches("./"))));
        self.at(self.all().find(|path| {
            path.starts_with(folder) && !path.ancestors().any(|above| ignored.contains(above))
        })?)
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let first = self.at(self.all().next()?)?;
        Some(match self.all().count() {
            1 => first,
            count => format!("{first}; {count} such paths are left out"),
        })
    }
}
