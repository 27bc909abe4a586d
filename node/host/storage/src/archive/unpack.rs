//! Unpacks an archive into a directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Component, Path};

use data_encoding::BASE64_NOPAD;
use dunlin_files::archive::HeaderLimit;
use rustix::fs::Timespec;
use tar::{Archive, Entry, EntryType};
use thiserror::Error;

use super::tree::{Attributes, Tree};
use super::{ENCODED, EXTENDED, MAX_DEPTH, explain, finish, is_kept, open};

/// The reason why an archive is rejected. The caller must discard anything already unpacked.
#[derive(Debug, Error)]
pub enum BadArchive {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// An entry would escape the volume.
    #[error("it is refused: '{path}' {why}")]
    Hostile { path: String, why: &'static str },
    #[error("'{path}': {source}")]
    Entry { path: String, source: io::Error },
}

/// Maximum number of directories whose attributes wait in memory, since further entries may go into them.
const MAX_UNFINISHED: usize = 100_000;

/// Directories by their paths. In reverse order, each comes before those above it.
type Unfinished = BTreeMap<Vec<OsString>, Attributes>;

/// Unpacks an archive below `root`, which must be empty and unused by other programs. Files keep their modes, times and
/// extended attributes, and their owners if this process runs as root. The same holds for `root` itself if the archive
/// has an entry for it. The input is read to its end, including any data after the archive.
///
/// # Errors
/// When the archive is damaged or truncated, or contains entries that do not belong in a volume: absolute paths, `..`,
/// hard links that point outside, or devices.
pub fn unpack(from: impl Read, root: &Path) -> Result<(), BadArchive> {
    unpack_within(from, root, MAX_UNFINISHED)
}

/// Like [`unpack`], but only these directories at the top of the archive, with their content.
///
/// # Errors
/// As for [`unpack`].
pub fn unpack_selected(from: impl Read, root: &Path, names: &[&str]) -> Result<(), BadArchive> {
    unpack_from(from, root, MAX_UNFINISHED, Some(names))
}

pub(super) fn unpack_within(
    from: impl Read,
    root: &Path,
    max_unfinished: usize,
) -> Result<(), BadArchive> {
    unpack_from(from, root, max_unfinished, None)
}

fn unpack_from(
    from: impl Read,
    root: &Path,
    max_unfinished: usize,
    selected: Option<&[&str]>,
) -> Result<(), BadArchive> {
    let limit = HeaderLimit::default();
    let mut archive = open(limit.reader(from))?;
    let tree = Tree::open(root)?;
    match unpack_entries(&mut archive, &limit, &tree, max_unfinished, selected) {
        Err(BadArchive::Io(error)) => Err(explain(archive, &error).into()),
        Err(error) => Err(error),
        Ok(directories) => {
            finish(archive)?;
            Ok(finish_all(&tree, &directories)?)
        }
    }
}

fn finish_all(tree: &Tree, directories: &Unfinished) -> io::Result<()> {
    let mut deepest_first = directories.iter().rev();
    deepest_first.try_for_each(|(path, attributes)| tree.finish(path, attributes))
}

/// Unpacks all entries, and returns the directories that do not have their attributes yet.
fn unpack_entries(
    archive: &mut Archive<impl Read>,
    limit: &HeaderLimit,
    tree: &Tree,
    max_unfinished: usize,
    selected: Option<&[&str]>,
) -> Result<Unfinished, BadArchive> {
    let mut directories = BTreeMap::from([(Vec::new(), ROOT)]);
    for entry in limit.entries(archive.entries()?) {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let shown: String = path.display().to_string().chars().take(200).collect();
        let hostile = |why| BadArchive::Hostile {
            path: shown.clone(),
            why,
        };
        let Some(parts) = inside(&path) else {
            return Err(hostile("is an absolute path, or has '..' in it"));
        };
        if selected.is_some_and(|names| !is_below(&parts, names)) {
            continue;
        }
        // Allow one more level for a file in the deepest directory, and one for a selected directory.
        if parts.len() > MAX_DEPTH + 1 + usize::from(selected.is_some()) {
            return Err(hostile("is too deep"));
        }
        let attributes = attributes(&mut entry)?;
        let link = entry.link_name()?.unwrap_or_default().into_owned();
        let made = match entry.header().entry_type() {
            EntryType::Directory => {
                // Exports and `tar` list a directory's content in one piece, so only the parents get more entries.
                if directories.len() >= max_unfinished {
                    let complete = directories.extract_if(.., |path, _| !parts.starts_with(path));
                    finish_all(tree, &complete.collect())?;
                }
                let made = tree.directory(&parts).map(drop);
                directories.insert(parts, attributes);
                made
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                tree.file(&parts, &attributes, &mut entry)
            }
            // The link is resolved where the volume is mounted, and is never followed here.
            EntryType::Symlink => tree.symbolic_link(&parts, &attributes, &link),
            EntryType::Link => match inside(&link).filter(|target| !target.is_empty()) {
                Some(target) => tree.hard_link(&parts, &target),
                None => return Err(hostile("is a link to something outside the volume")),
            },
            EntryType::Fifo => tree.pipe(&parts, &attributes),
            EntryType::XGlobalHeader => {
                return Err(hostile("is a header for all of the archive"));
            }
            _ => return Err(hostile("is a device or another special file")),
        };
        made.map_err(|source| BadArchive::Entry {
            path: shown,
            source,
        })?;
    }
    Ok(directories)
}

fn is_below(path: &[OsString], names: &[&str]) -> bool {
    path.first()
        .is_some_and(|top| names.iter().any(|name| top == name))
}

/// Attributes of the volume's root directory if the archive has no entry for it.
const ROOT: Attributes = Attributes {
    mode: 0o755,
    uid: 0,
    gid: 0,
    modified: seconds(0),
    extended: Vec::new(),
};

const fn seconds(tv_sec: i64) -> Timespec {
    Timespec { tv_sec, tv_nsec: 0 }
}

fn attributes(entry: &mut Entry<'_, impl Read>) -> io::Result<Attributes> {
    let mut extended = Vec::new();
    let extensions = entry.pax_extensions()?.into_iter().flatten();
    for extension in extensions.filter_map(Result::ok) {
        let (key, value) = (extension.key().unwrap_or_default(), extension.value_bytes());
        let found = match key.strip_prefix(ENCODED).filter(|name| !name.contains('%')) {
            Some(name) => Some(name).zip(BASE64_NOPAD.decode(value).ok()),
            None => key
                .strip_prefix(EXTENDED)
                .map(|name| (name, value.to_vec())),
        };
        let kept = found.filter(|(name, _)| is_kept(name));
        extended.extend(kept.map(|(name, value)| (name.to_owned(), value)));
    }
    let header = entry.header();
    let number = |id: u64| {
        let id = u32::try_from(id).ok().filter(|id| *id != u32::MAX);
        id.ok_or_else(|| io::Error::other("an owner's number is too large"))
    };
    Ok(Attributes {
        mode: header.mode()?,
        uid: number(header.uid()?)?,
        gid: number(header.gid()?)?,
        modified: seconds(i64::try_from(header.mtime()?).unwrap_or(0)),
        extended,
    })
}

/// The components of a path, or `None` if the path escapes the root.
fn inside(path: &Path) -> Option<Vec<OsString>> {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => parts.push(name.to_owned()),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(parts)
}
