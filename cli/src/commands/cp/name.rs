//! Decides the destination directory and name of a copy, by the rules of `docker cp`.

/// The kind of file at a path; symlinks are followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    Directory,
    /// Anything else.
    File,
}

/// A path to copy from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Source<'a> {
    /// The last path component; `None` if only the content is copied, as with `/etc/.`.
    name: Option<&'a str>,
    /// Whether all entries of the archive are below a top entry with this name.
    pub(super) has_top: bool,
}

/// The destination directory and the copy's name in it; without a name, only the content is copied.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) directory: String,
    pub(super) name: Option<String>,
}

impl<'a> Source<'a> {
    pub(super) fn new(path: &'a str) -> Self {
        let (_, last) = split(path);
        let is_content = path.ends_with("/.") || matches!(last, "" | "." | "..");
        let name = (!is_content).then_some(last);
        Self {
            name,
            has_top: name.is_some() && !path.ends_with('/'),
        }
    }
}

impl Target {
    /// Decides the destination, given the kind of file that exists at `path`.
    pub(super) fn new(
        source: &Source<'_>,
        is_directory: bool,
        path: &str,
        there: Found,
    ) -> Result<Self, &'static str> {
        match there {
            Found::Directory => Ok(Self {
                directory: path.to_owned(),
                name: source.name.map(str::to_owned),
            }),
            Found::File if is_directory => Err("a directory cannot take the place of a file"),
            Found::Nothing if !is_directory && path.ends_with('/') => {
                Err("that directory does not exist")
            }
            Found::File | Found::Nothing => {
                let (directory, name) = split(path);
                Ok(Self {
                    directory: directory.to_owned(),
                    name: Some(name.to_owned()),
                })
            }
        }
    }
}

/// The path to request an archive of. A symlink to a directory is followed only if the path ends with a slash.
pub(super) fn asked(path: &str) -> String {
    match path.ends_with('/') {
        true => format!("{path}."),
        false => path.to_owned(),
    }
}

/// The working directory of `tar`, and the name that it packs there.
pub(super) fn parts(asked: &str) -> (&str, &str) {
    match asked.strip_suffix("/.") {
        Some("") => ("/", "."),
        Some(directory) => (directory, "."),
        None => split(asked),
    }
}

/// Splits a path into its parent and its last component, ignoring trailing slashes and `/.`.
fn split(path: &str) -> (&str, &str) {
    let path = path.strip_suffix("/.").unwrap_or(path);
    let path = path.trim_end_matches('/');
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        // Without its slash, a drive stands for the working directory on it.
        Some((drive, _)) if cfg!(windows) && drive.ends_with(':') => path.split_at(drive.len() + 1),
        Some((above, name)) => (above, name),
        None => (".", path),
    }
}
