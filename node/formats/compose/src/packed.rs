//! The files of a project that are sent to a node, and how the node reads them. Only these files are available: the
//! node never reads its own host's files, whatever a Compose file names.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Error, ErrorKind};
use std::path::{Component, Path, PathBuf};

use super::Files;
use super::disk::too_large;

/// An entry received under a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Packed {
    File(RegularFile),
    /// A file that exceeds the size limit.
    TooLarge,
    Folder,
    /// A link, a device or similar. Links are not followed, because their targets are not part of the upload.
    Other,
}

/// A regular file. Its content is never printed.
#[derive(Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct RegularFile {
    #[serde(with = "crate::recording::base64")]
    pub bytes: Vec<u8>,
    /// The permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

impl RegularFile {
    /// Whether the mode or the content says that others must not read it.
    pub fn is_private(&self) -> bool {
        self.mode & 0o004 == 0 || self.bytes.windows(11).any(|part| part == b"PRIVATE KEY")
    }
}

impl fmt::Debug for RegularFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegularFile({} bytes)", self.bytes.len())
    }
}

/// The received files, in memory.
#[derive(Debug, Clone, Default)]
pub struct PackedFiles {
    /// Base directory for relative paths.
    directory: PathBuf,
    entries: BTreeMap<PathBuf, Packed>,
    /// Whether these are a project's stored files, which users edit in the panel or a repository, and no archive.
    is_stored: bool,
}

impl PackedFiles {
    pub fn stored() -> Self {
        Self {
            is_stored: true,
            ..Self::new("/")
        }
    }

    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
            ..Self::default()
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Adds an entry. If a path appears twice, the later entry wins, as when an archive is unpacked.
    pub fn insert(&mut self, path: &Path, packed: Packed) {
        self.entries.insert(self.normal(path), packed);
    }

    /// The entry at a path, or `None` if none was received.
    pub fn get(&self, path: &Path) -> Option<&Packed> {
        let path = self.normal(path);
        let below = || self.below(&path).next().map(|_| &Packed::Folder);
        self.entries.get(&path).or_else(below)
    }

    /// The received entries below a directory.
    pub fn below<'s>(&'s self, folder: &Path) -> impl Iterator<Item = (&'s Path, &'s Packed)> {
        let folder = self.normal(folder);
        let from = self.entries.range(folder.clone()..);
        let all = from.map(|(path, packed)| (path.as_path(), packed));
        let below = all.skip_while({
            let folder = folder.clone();
            move |(path, _)| *path == folder
        });
        below.take_while(move |(path, _)| path.starts_with(&folder))
    }

    /// The absolute path without `.` and `..`.
    fn normal(&self, path: &Path) -> PathBuf {
        let mut normal = PathBuf::new();
        for part in self.directory.join(path).components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir => drop(normal.pop()),
                Component::Prefix(_) | Component::RootDir | Component::Normal(_) => {
                    normal.push(part);
                }
            }
        }
        normal
    }
}

impl Files for PackedFiles {
    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        match self.get(path) {
            Some(Packed::File(file)) => Ok(file.bytes.clone()),
            Some(Packed::TooLarge) => Err(too_large()),
            Some(Packed::Folder) => Err(Error::new(ErrorKind::IsADirectory, "it is a folder")),
            Some(Packed::Other) => {
                let text = "it is not a regular file; `tar --dereference` packs what links lead to";
                Err(Error::new(ErrorKind::InvalidInput, text))
            }
            None if self.is_stored => Err(Error::new(
                ErrorKind::NotFound,
                "the project has no such file",
            )),
            None => Err(Error::new(
                ErrorKind::NotFound,
                "the archive has no such file",
            )),
        }
    }

    fn exists(&self, path: &Path) -> bool {
        self.get(path).is_some()
    }

    fn is_file(&self, path: &Path) -> bool {
        matches!(self.get(path), Some(Packed::File(_) | Packed::TooLarge))
    }

    fn entries(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        let full = self.normal(folder);
        let names = self
            .below(folder)
            .filter_map(|(path, _)| path.strip_prefix(&full).ok()?.iter().next());
        let mut paths: Vec<_> = names.map(|name| folder.join(name)).collect();
        paths.dedup();
        matches!(self.get(folder), Some(Packed::Folder)).then_some(paths)
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        Ok(self.normal(path))
    }

    fn has_command_line(&self) -> bool {
        !self.is_stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Asked, Disk, find_files_in, load_from};

    fn file(text: &str) -> Packed {
        Packed::File(RegularFile {
            bytes: text.as_bytes().to_vec(),
            ..RegularFile::default()
        })
    }

    #[test]
    fn paths_lead_where_they_would_on_a_disk() {
        let mut files = PackedFiles::new("/srv/shop");
        files.insert(Path::new("config/site.conf"), file("a"));
        files.insert(Path::new("../common.yaml"), file("b"));
        files.insert(Path::new("config-old"), Packed::Other);
        files.insert(Path::new("empty"), Packed::Folder);
        let read = |path: &str| files.read(Path::new(path)).map_err(|e| e.kind());
        assert_eq!(read("./config/../config/site.conf").as_deref(), Ok("a"));
        assert_eq!(read("/srv/common.yaml").as_deref(), Ok("b"));
        assert_eq!(read("config"), Err(ErrorKind::IsADirectory));
        assert_eq!(read("config-old"), Err(ErrorKind::InvalidInput));
        assert_eq!(read("../../../../etc/passwd"), Err(ErrorKind::NotFound));
        let below = |path: &str| files.below(Path::new(path)).count();
        assert_eq!((below("config"), below("empty"), below("/")), (1, 0, 4));
    }

    #[test]
    fn packed_files_mean_what_they_mean_on_a_disk() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::write(folder.path().join(name), text).unwrap();
        };
        write(".env", "TAG=7");
        write("web.env", "A=$TAG");
        write("more.yaml", "services: {db: {image: 'db:$TAG'}}");
        write("pw", "secret");
        write(
            "compose.yaml",
            "include: [more.yaml]\nservices: {web: {image: 'web:$TAG', env_file: web.env, secrets: [pw]}}\n\
             secrets: {pw: {file: ./pw}}\n",
        );
        let none = BTreeMap::new();
        let paths = find_files_in(&Disk, folder.path(), &[], &none);
        let here = load_from(&Disk, &paths, &Asked::default(), &none).unwrap();
        let mut packed = PackedFiles::new("/elsewhere");
        for entry in std::fs::read_dir(folder.path()).unwrap() {
            let path = entry.unwrap().path();
            packed.insert(&path, file(&std::fs::read_to_string(&path).unwrap()));
        }
        std::fs::remove_dir_all(folder.path()).unwrap();
        let there = load_from(&packed, &paths, &Asked::default(), &none).unwrap();
        assert_eq!(there, here);
    }

    #[test]
    fn files_of_the_host_are_not_read() {
        let mut files = PackedFiles::new("/");
        let text = "
name: shop
services: {web: {image: a, env_file: /etc/passwd, label_file: /etc/hosts}}
configs: {c: {file: /etc/hostname}}
include: []
";
        files.insert(Path::new("compose.yaml"), file(text));
        let paths = [PathBuf::from("compose.yaml")];
        let faults = load_from(&files, &paths, &Asked::default(), &BTreeMap::new());
        let faults: Vec<String> = faults.unwrap_err().into_iter().map(|f| f.message).collect();
        assert_eq!(faults.len(), 3, "{faults:?}");
        for (fault, path) in faults
            .iter()
            .zip(["/etc/passwd", "/etc/hosts", "/etc/hostname"])
        {
            assert_eq!(
                *fault,
                format!("cannot read {path}: the archive has no such file")
            );
        }
    }
}
