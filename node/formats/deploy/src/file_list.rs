//! Records the Compose files, env files and profiles of a project, so that its next deploy forgets none of them.

mod dropped;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_api::FileList;
use dunlin_compose::{Sources, normal_path};
use dunlin_state::model::ContentId;
use serde::{Deserialize, Serialize};

pub(crate) use dropped::settle;

/// The name of standard input.
pub const STDIN: &str = "-";

/// The env file that stands for none, also for no `.env`.
pub const NO_ENV_FILE: &str = "/dev/null";

pub const PROFILES: &str = "COMPOSE_PROFILES";

/// Where [`Sources`] has standard input.
const STDIN_PATH: &str = "/compose.yaml";

/// What only the caller knows about the files of a deploy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    /// See [`FileList::within`].
    pub within: Option<String>,
    /// See [`FileList::is_found`].
    pub is_found: Option<bool>,
    /// The recorded files that the caller's checkout has, whether the deploy uses them or not.
    pub present: BTreeSet<String>,
    /// Whether a profile that is not active leaves the record. Docker Compose's users name profiles anew in each command.
    pub drops_profiles: bool,
}

/// What a project remembers about the files of a deploy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileRecord {
    pub list: FileList,
    /// For each env file, the names of the variables to which it gives a value.
    variables: BTreeMap<String, BTreeSet<String>>,
    /// The services that the files define. Empty if that is not known.
    services: BTreeSet<String>,
    /// Of the content of the Compose files and env files.
    digest: String,
}

impl FileRecord {
    pub(crate) fn of(sources: &Sources, listing: &Listing) -> Self {
        let first = sources.compose.first().and_then(|first| first.parent());
        let folder = normal_path(first.unwrap_or(Path::new("/")));
        let depth = listing
            .within
            .iter()
            .flat_map(|within| Path::new(within).components())
            .count();
        let name = |path: &PathBuf| name_of(path, Path::new(&folder), depth);
        let content = |path: &PathBuf| sources.files.get(path).map_or(&[][..], Vec::as_slice);
        let all = sources.compose.iter().chain(&sources.env_files);
        let hashes: String = all
            .map(|path| ContentId::of(content(path)).to_string())
            .collect();
        let profiles = sources.variables.get(PROFILES).into_iter();
        Self {
            variables: sources
                .env_files
                .iter()
                .map(|path| (name(path), variables::set_by(content(path))))
                .collect(),
            services: BTreeSet::new(),
            digest: ContentId::of(hashes.as_bytes()).to_string(),
            list: FileList {
                compose: sources.compose.iter().map(name).collect(),
                env_files: sources.env_files.iter().map(name).collect(),
                profiles: profiles
                    .flat_map(|list| list.split(','))
                    .map(|profile| profile.trim().to_owned())
                    .filter(|profile| !profile.is_empty())
                    .collect(),
                folder,
                within: listing.within.clone(),
                is_found: listing.is_found,
                chosen_by: None,
            },
        }
    }

    /// Names a confined author as the one who has chosen the files, unless a trusted list has had them all.
    pub(crate) fn attribute(&mut self, author: &str, before: Option<&Self>) {
        let list = &self.list;
        let is_trusted = before.map(|old| &old.list).is_some_and(|old| {
            let has_all = |old: &[String], new: &[String]| {
                new.iter()
                    .all(|name| name == NO_ENV_FILE || old.contains(name))
            };
            // Without `within`, the folder says where a client looks for the files.
            let has_place =
                old.within == list.within && (list.within.is_some() || old.folder == list.folder);
            old.chosen_by.is_none()
                && has_place
                && has_all(&old.compose, &list.compose)
                && has_all(&old.env_files, &list.env_files)
        });
        self.list.chosen_by = (!is_trusted).then(|| author.to_owned());
    }

    /// Whether these Compose files and env files have the recorded content.
    pub(crate) fn has_content_of(&self, sources: &Sources) -> bool {
        Self::of(sources, &Listing::default()).digest == self.digest
    }
}

/// A file's name relative to `folder`, which is `depth` levels below the top of its checkout. A file that is further
/// away does not move with the checkout, so it keeps its absolute path.
fn name_of(path: &Path, folder: &Path, depth: usize) -> String {
    let path = PathBuf::from(normal_path(path));
    if path == Path::new(STDIN_PATH) {
        return STDIN.to_owned();
    }
    let near = folder.ancestors().take(depth.max(1) + 1);
    let relative = near
        .filter(|above| above.parent().is_some())
        .enumerate()
        .find_map(|(up, above)| {
            let rest = path.strip_prefix(above).ok()?;
            Some(format!("{}{}", "../".repeat(up), rest.display()))
        });
    relative.unwrap_or_else(|| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_the_checkout_have_relative_names() {
        let name = |path, folder, depth| name_of(Path::new(path), Path::new(folder), depth);
        assert_eq!(name("/srv/shop/./a/b.yaml", "/srv/shop", 0), "a/b.yaml");
        assert_eq!(name("/srv/shop/../b.env", "/srv/shop", 0), "../b.env");
        assert_eq!(name("/x/shop/b.env", "/x/shop/ops/prod", 2), "../../b.env");
        assert_eq!(name("/x/b.env", "/x/shop/ops/prod", 2), "/x/b.env");
        assert_eq!(name("/etc/b.env", "/shop", 0), "/etc/b.env");
        assert_eq!(name(STDIN_PATH, "/", 0), STDIN);
    }
}
