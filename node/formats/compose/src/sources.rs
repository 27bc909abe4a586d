//! Records the inputs of a project, so that another machine can read it again with the same result.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use super::load::STDIN;
use super::{Asked, Files, Project};

/// Variables that take effect even if no file refers to them.
const ALWAYS: [&str; 2] = ["COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME"];

/// Maximum bytes that loading a project reads. A file counts each time it is read.
const MAX_READ: usize = 32 * 1024 * 1024;

/// The files and variables behind a project, by absolute path. `Debug` leaves out their content.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Sources {
    /// The Compose files. Later ones override earlier ones.
    pub compose: Vec<PathBuf>,
    /// The environment files. Later ones override earlier ones.
    pub env_files: Vec<PathBuf>,
    /// All files that were read.
    pub files: BTreeMap<PathBuf, Vec<u8>>,
    /// The environment variables that the files may use. They override variables from environment files.
    pub variables: BTreeMap<String, String>,
    /// The project's name and namespace, where the caller has given them.
    pub project: Option<String>,
    pub namespace: Option<String>,
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.files.keys()).finish()
    }
}

/// Records the files that are read.
pub(super) struct Recorder<'f> {
    files: &'f dyn Files,
    read: RefCell<BTreeMap<PathBuf, Vec<u8>>>,
    bytes: Cell<usize>,
}

impl<'f> Recorder<'f> {
    pub(super) fn new(files: &'f dyn Files) -> Self {
        Self {
            files,
            read: RefCell::default(),
            bytes: Cell::new(0),
        }
    }

    fn record(
        &self,
        path: &Path,
        read: impl FnOnce() -> std::io::Result<Vec<u8>>,
    ) -> std::io::Result<Vec<u8>> {
        if self.bytes.get() > MAX_READ {
            let text = format!(
                "the project reads more than {} MiB of files",
                MAX_READ >> 20
            );
            return Err(std::io::Error::other(text));
        }
        let bytes = read()?;
        self.bytes.set(self.bytes.get() + bytes.len());
        let path = place(self.files, path);
        self.read.borrow_mut().insert(path, bytes.clone());
        Ok(bytes)
    }

    pub(super) fn sources(
        self,
        paths: &[PathBuf],
        asked: &Asked<'_>,
        environment: &BTreeMap<String, String>,
        project: &Project,
    ) -> Sources {
        let full = |path: &PathBuf| place(self.files, path);
        let usual = project.origin.directory.as_ref().map(|d| d.join(".env"));
        let usual = usual.filter(|path| asked.env_files.is_empty() && self.files.exists(path));
        let env_files = asked.env_files.iter().chain(&usual).map(full).collect();
        let files = self.read.into_inner();
        let is_stdin = paths.first().is_some_and(|path| path == Path::new(STDIN));
        let of_folder = is_stdin && project.origin.is_of_folder;
        Sources {
            compose: paths.iter().map(full).collect(),
            env_files,
            variables: used(environment, &files),
            files,
            project: match of_folder {
                true => Some(project.name.clone()),
                false => asked.project.map(str::to_owned),
            },
            namespace: asked.namespace.map(str::to_owned),
        }
    }
}

impl Files for Recorder<'_> {
    fn has_command_line(&self) -> bool {
        self.files.has_command_line()
    }

    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        self.record(path, || self.files.read_bytes(path))
    }

    fn read_confidential(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        self.record(path, || self.files.read_confidential(path))
    }

    fn confidential_variable(&self, name: &str) -> Option<&str> {
        self.files.confidential_variable(name)
    }

    fn exists(&self, path: &Path) -> bool {
        self.files.exists(path)
    }

    fn is_file(&self, path: &Path) -> bool {
        self.files.is_file(path)
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        self.files.absolute(path)
    }

    fn may_lack_variables(&self) -> bool {
        self.files.may_lack_variables()
    }

    fn may_lack(&self) -> bool {
        self.files.may_lack()
    }
}

/// The absolute path of a file. Standard input has no directory.
fn place(files: &dyn Files, path: &Path) -> PathBuf {
    match path == Path::new(STDIN) {
        true => PathBuf::from("/compose.yaml"),
        false => files.absolute(path).unwrap_or_else(|_| path.to_path_buf()),
    }
}

/// The variables that any of the files mentions by name.
fn used(
    environment: &BTreeMap<String, String>,
    files: &BTreeMap<PathBuf, Vec<u8>>,
) -> BTreeMap<String, String> {
    let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let words = files
        .values()
        .flat_map(|bytes| bytes.split(|byte| !is_part(byte)));
    let words: BTreeSet<&[u8]> = words.chain(ALWAYS.map(str::as_bytes)).collect();
    let used = environment
        .iter()
        .filter(|(name, _)| words.contains(name.as_bytes()));
    used.map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load;

    #[test]
    fn all_that_is_read_is_remembered() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for (name, text) in [
            (".env", "TAG=$RELEASE"),
            ("web.env", "A=1"),
            (
                "compose.yaml",
                "services: {web: {image: 'web:$TAG', env_file: web.env}}",
            ),
        ] {
            std::fs::write(path(name), text).unwrap();
        }
        let environment = [
            ("RELEASE", "7"),
            ("HISTFILE", "x"),
            ("COMPOSE_PROFILES", ""),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let compose = [path("compose.yaml")];
        let project = load(&compose, &Asked::default(), &environment.into()).unwrap();
        let sources = project.sources;
        assert_eq!(
            (&sources.compose[..], &sources.env_files),
            (&compose[..], &vec![path(".env")])
        );
        assert_eq!(sources.files.len(), 3, "{sources:?}");
        let variables: Vec<&str> = sources.variables.keys().map(String::as_str).collect();
        assert_eq!(variables, ["COMPOSE_PROFILES", "RELEASE"]);
        assert!(!format!("{sources:?}").contains("A=1"));
    }
}
