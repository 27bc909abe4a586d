//! Finds a project's recorded files in the checkout at hand.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dunlin_api::FileList;
use dunlin_compose::{Disk, Files as _, find_file, normal_path};
use dunlin_deploy::file_list::STDIN;

use crate::commands::deploy::file::{self, FileArgs};
use crate::commands::deploy::identity::{absolute, repository_of};
use crate::environment::compose_home;

pub(super) struct Place {
    /// The folder from which the recorded names start.
    folder: PathBuf,
    /// The top of the checkout.
    top: PathBuf,
    /// The folder that has the recorded first file, if the command names a file in another.
    other: Option<PathBuf>,
}

impl Place {
    /// `None` if the command has no Compose file.
    pub(super) fn find(args: &FileArgs, list: &FileList) -> Option<Self> {
        let searched = search(list);
        if !super::names_files(args) && searched.is_some() {
            return searched;
        }
        let first = file::paths(args).into_iter().next()?;
        let folder = absolute(&first).parent()?.to_owned();
        Some(Self {
            top: repository_of(&folder).unwrap_or(&folder).to_owned(),
            folder,
            other: searched.map(|place| place.folder),
        })
    }

    /// Where a recorded file belongs. `None` outside the checkout, since a node must not have this machine send it
    /// any other file.
    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        let path = absolute(&self.folder.join(name));
        let inner = path.strip_prefix(&self.top).ok()?;
        let is_git = inner.iter().any(|part| part.eq_ignore_ascii_case(".git"));
        (!is_git).then(|| shown(&path).into())
    }

    /// The recorded first file, if this checkout has it.
    pub(super) fn first(&self, list: &FileList) -> Option<PathBuf> {
        let first = list.compose.first().filter(|name| *name != STDIN)?;
        self.path(first).filter(|path| path.is_file())
    }

    pub(super) fn present(&self, list: &FileList) -> BTreeSet<String> {
        let names = list.compose.iter().chain(&list.env_files);
        let is_present = |name: &&String| {
            let mut folders = self.other.iter().chain([&self.folder]);
            folders.any(|folder| folder.join(name).is_file())
        };
        names.filter(is_present).cloned().collect()
    }

    /// Whether the last deploy came from this folder.
    pub(super) fn is_last(&self, list: &FileList) -> bool {
        self.folder == Path::new(&list.folder)
    }
}

/// Looks for the first file as Compose does, in the working directory and above it, and also along the recorded path.
fn search(list: &FileList) -> Option<Place> {
    let first = list.compose.first().filter(|name| *name != STDIN)?;
    let here = absolute(Path::new("."));
    let repository = repository_of(&here);
    let usual = here.ancestors().find(|above| find_file(above).is_some());
    let highest = usual.max(repository).unwrap_or(&here);
    let recorded = list.within.as_deref().map(Path::new);
    let below = Path::new(&list.folder).strip_prefix(&here).ok();
    // A home directory is no checkout, and has the files of many projects below it.
    let is_home = compose_home().is_some_and(|home| home.starts_with(&here));
    let way = recorded.or(below).filter(|_| !is_home);
    let within: Vec<_> = way.into_iter().flatten().collect();
    for above in here.ancestors().filter(|above| above.starts_with(highest)) {
        // The checkout may be a part of the recorded one, such as one folder of a large repository.
        for skipped in 0..=within.len() {
            let folder = absolute(&above.join(within[skipped..].iter().collect::<PathBuf>()));
            if folder.starts_with(above) && folder.join(first).is_file() {
                return Some(Place {
                    top: repository_of(&folder).unwrap_or(above).to_owned(),
                    folder,
                    other: None,
                });
            }
        }
    }
    None
}

pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    absolute(one) == absolute(other)
}

/// The path as a user would type it here.
pub(super) fn shown(path: &Path) -> String {
    let Some(full) = Disk
        .absolute(path)
        .ok()
        .filter(|_| path != Path::new(STDIN))
    else {
        return path.display().to_string();
    };
    let full = PathBuf::from(normal_path(&full));
    let inner = full.strip_prefix(absolute(Path::new(".")));
    inner.unwrap_or(&full).display().to_string()
}
