//! Reads the project's own mounted paths: the folders that a deploy may deliver, and the files that git tracks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use dunlin_compose::{Project, Recording};
use dunlin_deploy::OnDisk;
use dunlin_deploy::reruns::runs_at_deploy;
use dunlin_files::modes;
use dunlin_state::model::{CheckoutPath, ContentId, SentFolder, TrackedFile, Tracking, overlap};

use super::identity::absolute;

/// Bytes of all folders of one deploy, so that they fit into its request.
const MAX_SENT: usize = 6 * SentFolder::MAX_BYTES;

pub(super) fn read(project: &Project) -> BTreeMap<String, CheckoutPath> {
    let specs = || project.services.iter().map(|one| &one.spec);
    let mut room = MAX_SENT;
    let mut read = |path: &String| {
        let index = Index::read(Path::new(path));
        let holds_data = specs()
            .filter(|spec| !runs_at_deploy(spec))
            .flat_map(|spec| spec.own_binds())
            .any(|mount| !mount.read_only && overlap(&mount.source, path));
        let is_of_job = specs().any(|spec| runs_at_deploy(spec) && spec.mounts_part_of(path));
        CheckoutPath {
            folder: if holds_data {
                None
            } else {
                folder(Path::new(path), index.as_ref(), &mut room)
            },
            tracked: index.and_then(|index| index.tracked(Path::new(path))),
            changed_at: (is_of_job && !holds_data)
                .then(|| last_change(Path::new(path)))
                .flatten(),
        }
    };
    project
        .origin
        .relative
        .iter()
        .map(|path| (path.clone(), read(path)))
        .collect()
}

/// The latest change of a path or of an entry below it. A folder changes when it gains or loses an entry.
fn last_change(root: &Path) -> Option<u64> {
    let mut latest = modes::changed_at(&root.metadata().ok()?);
    let mut open = vec![root.to_owned()];
    let mut room = OnDisk::MANY_FILES;
    while let Some(directory) = open.pop() {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries
            .filter(|entry| entry.file_name() != ".git")
            .take(room)
        {
            room -= 1;
            let Ok(found) = entry.metadata() else {
                continue;
            };
            latest = latest.max(modes::changed_at(&found));
            if found.is_dir() {
                open.push(entry.path());
            }
        }
    }
    latest
}

/// Whether a file is in a git repository that does not track it.
pub(super) fn is_untracked(file: &Path) -> bool {
    list_files(&absolute(file), &[]).is_some_and(|files| files.is_empty())
}

pub(super) fn tracked_names(folder: &Path) -> Vec<String> {
    Vec::from_iter(list_files(folder, &[]).unwrap_or_default().into_keys())
}

/// The files that git lists at a path, each with the fields before its name. `None` without git or a repository.
fn list_files(path: &Path, options: &[&str]) -> Option<BTreeMap<String, String>> {
    // From outside, because a container may have written a repository of its own into the folder.
    let (directory, name) = match path.parent().zip(path.file_name()) {
        Some((parent, name)) if !std::env::current_dir().ok()?.starts_with(path) => {
            (parent, name.to_str()?)
        }
        _ => (path, "."),
    };
    let mut git = Command::new("git");
    git.args([
        "--literal-pathspecs",
        "-c",
        "core.fsmonitor=false",
        "ls-files",
        "-z",
    ])
    .args(options)
    .args(["--", name]);
    let output = git
        .current_dir(directory)
        .stdin(Stdio::null())
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    let text = String::from_utf8_lossy(&output.stdout);
    let entries = text.split_terminator('\0').map(|line| {
        let (fields, file) = line.split_once('\t').unwrap_or(("", line));
        (
            Recording::spelled(
                Path::new(file)
                    .strip_prefix(name)
                    .unwrap_or(Path::new(file)),
            ),
            fields.to_owned(),
        )
    });
    Some(entries.collect())
}

/// The mode, id and stage of each tracked file.
struct Index(BTreeMap<String, String>);

impl Index {
    fn read(path: &Path) -> Option<Self> {
        list_files(path, &["--stage"]).map(Self)
    }

    fn tracked(self, path: &Path) -> Option<BTreeMap<String, TrackedFile>> {
        if self.0.len() > CheckoutPath::MAX_TRACKED {
            return None;
        }
        let modified = if self.0.is_empty() {
            BTreeMap::new()
        } else {
            list_files(path, &["--modified"])?
        };
        let files = self.0.into_iter().filter_map(|(name, fields)| {
            let file = if name.is_empty() {
                path.to_owned()
            } else {
                path.join(&name)
            };
            let (found, blob) = (
                file.symlink_metadata().ok().filter(fs::Metadata::is_file)?,
                fields.split(' ').nth(1)?.to_owned(),
            );
            // Of a large file, only a committed change counts.
            let bytes = (found.len() <= SentFolder::MAX_BYTES as u64)
                .then(|| fs::read(file).ok())
                .flatten();
            let file = TrackedFile {
                content: ContentId::of(bytes.as_deref().unwrap_or(blob.as_bytes())),
                is_binary: bytes.is_none_or(|bytes| bytes.contains(&0)),
                is_modified: modified.contains_key(&name),
                blob,
            };
            Some((name, file))
        });
        Some(files.collect())
    }
}

/// `None` unless the path is a small folder that this user can read whole.
fn folder(root: &Path, index: Option<&Index>, room: &mut usize) -> Option<SentFolder> {
    let (mut open, mut files, mut entries, mut bytes) = (vec![root.to_owned()], Vec::new(), 0, 0);
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(directory).ok()? {
            let entry = entry.ok()?;
            let found = entry.metadata().ok()?;
            if entry.file_name() == ".git" {
                continue;
            }
            entries += 1;
            if found.is_dir() {
                open.push(entry.path());
            } else if found.is_file() || found.is_symlink() {
                bytes += usize::try_from(found.len()).ok()?;
                files.push((entry.path(), found));
            }
            if entries > SentFolder::MAX_FILES || bytes > SentFolder::MAX_BYTES.min(*room) {
                return None;
            }
        }
    }
    *room -= bytes;
    let ignored =
        index.and_then(|_| list_files(root, &["--others", "--ignored", "--exclude-standard"]));
    let (ignored, mut folder) = (
        BTreeSet::from_iter(ignored.unwrap_or_default().into_keys()),
        SentFolder::default(),
    );
    for (path, found) in files {
        let name = Recording::spelled(
            path.strip_prefix(root)
                .ok()
                .filter(|name| name.to_str().is_some())?,
        );
        let git = if index.is_some_and(|index| index.0.contains_key(&name)) {
            Tracking::Tracked
        } else if ignored.contains(&name) {
            Tracking::Ignored
        } else {
            Tracking::Untracked
        };
        if found.is_symlink() {
            folder.add_link(
                name,
                Recording::spelled(&fs::read_link(path).ok()?).into_bytes(),
                git,
            );
        } else {
            let bytes = fs::read(path).ok()?;
            let access = super::files::access(&found, &bytes);
            folder.add(name, bytes, access, git);
        }
    }
    Some(folder)
}
