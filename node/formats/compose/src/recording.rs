//! Records what a reader learns from the disk, so that a node can read the same project without that disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Disk, Files};

/// The answers of a disk, by each path as the reader has spelled it. Other paths do not exist.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Recording(BTreeMap<String, Seen>);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Seen {
    exists: bool,
    is_file: bool,
    absolute: Option<String>,
    entries: Option<Vec<String>>,
    content: Option<Content>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Content {
    Bytes(#[serde(with = "base64")] Vec<u8>),
    /// Why the file cannot be read, although it exists.
    Unreadable(String),
}

impl Recording {
    /// A node reads the paths of a Windows client too.
    pub fn spelled(path: &Path) -> String {
        let text = path.to_string_lossy();
        match cfg!(windows) {
            true => text.replace('\\', "/"),
            false => text.into_owned(),
        }
    }

    /// The files that were read, by their absolute paths. Standard input has the name `-`.
    pub fn contents(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0
            .iter()
            .filter_map(|(path, seen)| match &seen.content {
                Some(Content::Bytes(bytes)) => Some((
                    seen.absolute
                        .as_deref()
                        .filter(|_| path != "-")
                        .unwrap_or(path),
                    &bytes[..],
                )),
                _ => None,
            })
    }

    fn seen(&self, path: &Path) -> Option<&Seen> {
        self.0.get(&Self::spelled(path))
    }
}

impl Files for Recording {
    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        match self.seen(path).and_then(|seen| seen.content.as_ref()) {
            Some(Content::Bytes(bytes)) => Ok(bytes.clone()),
            Some(Content::Unreadable(why)) => Err(Error::other(why.clone())),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn exists(&self, path: &Path) -> bool {
        self.seen(path).is_some_and(|seen| seen.exists)
    }

    fn is_file(&self, path: &Path) -> bool {
        self.seen(path).is_some_and(|seen| seen.is_file)
    }

    fn entries(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        Some(
            self.seen(folder)?
                .entries
                .as_ref()?
                .iter()
                .map(PathBuf::from)
                .collect(),
        )
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        let known = self.seen(path).and_then(|seen| seen.absolute.as_ref());
        Ok(known.map_or_else(|| Path::new("/").join(path), PathBuf::from))
    }
}

/// Reads the [`Disk`], and makes a [`Recording`] of it.
#[derive(Default)]
pub struct DiskRecorder(RefCell<Recording>);

impl DiskRecorder {
    pub fn finish(self) -> Recording {
        self.0.into_inner()
    }

    fn note<T>(&self, path: &Path, change: impl FnOnce(&mut Seen) -> T) -> T {
        let first = || Seen {
            exists: Disk.exists(path),
            is_file: Disk.is_file(path),
            absolute: Disk.absolute(path).ok().as_deref().map(Recording::spelled),
            ..Seen::default()
        };
        change(
            self.0
                .borrow_mut()
                .0
                .entry(Recording::spelled(path))
                .or_insert_with(first),
        )
    }
}

impl Files for DiskRecorder {
    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        let read = Disk.read_bytes(path);
        let content = match &read {
            Ok(bytes) => Some(Content::Bytes(bytes.clone())),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => Some(Content::Unreadable(error.to_string())),
        };
        self.note(path, |seen| seen.content = content);
        read
    }

    fn exists(&self, path: &Path) -> bool {
        self.note(path, |seen| seen.exists)
    }

    fn is_file(&self, path: &Path) -> bool {
        self.note(path, |seen| seen.is_file)
    }

    fn entries(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        let entries = Disk.entries(folder);
        let spelled = entries
            .as_ref()
            .map(|all| all.iter().map(|path| Recording::spelled(path)).collect());
        self.note(folder, |seen| seen.entries = spelled);
        entries
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        self.note(path, |_| ());
        Disk.absolute(path)
    }
}

/// JSON would take up to four characters for each byte.
pub(crate) mod base64 {
    use data_encoding::BASE64;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64
            .decode(String::deserialize(from)?.as_bytes())
            .map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Asked, load_from};

    #[test]
    fn a_recording_gives_the_project_that_the_disk_gave() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("app/.env.d")).unwrap();
        for (name, text) in [
            ("app/.env", "TAG=7"),
            ("common.yaml", "services: {db: {image: 'db:$TAG'}}"),
            ("app/password", "\u{0}sesame"),
            (
                "app/compose.yaml",
                "include: [../common.yaml]\nsecrets: {password: {file: password}}\n\
                 services: {web: {image: 'web:$TAG', secrets: [password], env_file: [{path: absent, required: false}]}}",
            ),
        ] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let paths = [folder.path().join("app/.env.d/../compose.yaml")];
        let read = |files: &dyn Files| {
            load_from(files, &paths, &Asked::default(), &BTreeMap::new()).unwrap()
        };
        let recorder = DiskRecorder::default();
        let here = read(&recorder);
        let sent = serde_json::to_vec(&recorder.finish()).unwrap();
        folder.close().unwrap();
        assert_eq!(
            read(&serde_json::from_slice::<Recording>(&sent).unwrap()),
            here
        );
    }
}
