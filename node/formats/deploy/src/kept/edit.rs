//! Shows stored files to a user, and applies the user's changes. Secrets can be replaced, but not read.

use std::path::{Path, PathBuf};

use dunlin_api::{FileKind, ProjectEdit, StoredFile};
use dunlin_compose::{Asked, Files as _, MAX_FILE_BYTES, PackedFiles, Withheld, write_variables};

use super::{Content, ENVIRONMENT, Kept};
use crate::Refusal;

pub struct Editable {
    pub kept: Kept,
    pub withheld: Withheld,
    /// Whether the environment files are free of secrets.
    is_separated: bool,
}

impl Kept {
    /// A path as the project's user would write it.
    pub fn name_of(&self, path: &Path) -> String {
        let above = self
            .folder()
            .parent()
            .filter(|above| above.parent().is_some());
        let beside =
            above.and_then(|above| Some(Path::new("..").join(path.strip_prefix(above).ok()?)));
        let within = path
            .strip_prefix(self.folder())
            .ok()
            .filter(|_| path != Path::new(ENVIRONMENT));
        within
            .or(beside.as_deref())
            .unwrap_or(path)
            .display()
            .to_string()
    }
}

impl Editable {
    /// For files that were never deployed.
    pub fn new(kept: Kept) -> Self {
        Self {
            kept,
            withheld: Withheld::default(),
            is_separated: true,
        }
    }

    /// Reads the project, which may take much memory and time.
    pub fn open(mut kept: Kept) -> Self {
        let deployed = Asked {
            project: kept.project.as_deref(),
            namespace: kept.namespace.as_deref(),
            env_files: &kept.env_files,
            ..Asked::default()
        };
        let files = kept.files();
        let mut withheld = Withheld::of(&files, &kept.compose, &deployed);
        let texts = withheld.separate(&files, &kept.env_files);
        for (path, text) in texts.iter().flatten() {
            kept.write(path, text);
        }
        Self {
            kept,
            withheld,
            is_separated: texts.is_some(),
        }
    }

    pub fn files(&self) -> Vec<StoredFile> {
        let kept = &self.kept;
        let others = kept
            .files
            .keys()
            .filter(|path| !kept.compose.contains(path) && *path != Path::new(Withheld::APART));
        let shown = kept.compose.iter().chain(others).filter_map(|path| {
            let file = kept.files.get(path)?;
            let (kind, text, bytes) = match &file.content {
                _ if self.withheld.has_file(path) => (FileKind::Secret, "", Vec::new()),
                Content::Bytes(bytes) => (FileKind::Binary, "", bytes.clone()),
                Content::Text(text) if kept.compose.contains(path) => {
                    (FileKind::Compose, &**text, Vec::new())
                }
                Content::Text(text) if kept.env_files.contains(path) => {
                    (FileKind::Variables, &**text, Vec::new())
                }
                Content::Text(text) => (FileKind::Text, &**text, Vec::new()),
            };
            Some(StoredFile {
                name: kept.name_of(path),
                kind,
                text: text.to_owned(),
                bytes,
                mode: file.access.map(|(mode, ..)| mode),
            })
        });
        let mut shown = Vec::from_iter(shown);
        shown.sort_by_key(|file| file.kind);
        shown
    }

    pub fn apply(&mut self, edit: &ProjectEdit) -> Result<(), Refusal> {
        for (name, value) in &edit.secret_variables {
            if self.withheld.variables().remove(name).is_none() || !self.is_separated {
                return Err(Refusal::of_request(format!(
                    "the project has no secret variable '{name:.80}' that can be changed here"
                )));
            }
            self.withheld
                .variables()
                .extend(value.clone().map(|value| (name.clone(), value)));
        }
        for (name, text) in &edit.files {
            self.change(name, text.as_deref())?;
        }
        if self.is_separated {
            let apart = PathBuf::from(Withheld::APART);
            self.kept.env_files.retain(|path| *path != apart);
            if !self.withheld.variables().is_empty() {
                self.kept
                    .write(&apart, &write_variables(&*self.withheld.variables()));
                self.kept.env_files.push(apart);
            }
        }
        Ok(())
    }

    fn change(&mut self, name: &str, text: Option<&str>) -> Result<(), Refusal> {
        let refuse = |why: &str| {
            Err(Refusal::of_request(format!(
                "'{name:.200}' {why}; nothing was changed"
            )))
        };
        let kept = &mut self.kept;
        let path = PackedFiles::new(kept.folder())
            .absolute(Path::new(name))
            .unwrap_or_default();
        if name.len() > 1_024
            || name.contains(char::is_control)
            || kept.folder().starts_with(&path)
            || path == Path::new(Withheld::APART)
        {
            return refuse("is not the name of a file");
        }
        let is_first = name == ProjectEdit::VARIABLES && !kept.files.contains_key(&path);
        if is_first || kept.env_files.contains(&path) {
            if !self.is_separated {
                return refuse(
                    "may hold a secret, so only `dunlin deploy` with your own files can change it",
                );
            }
            if let Some(variable) = text.and_then(|text| self.withheld.set_by(text)) {
                return refuse(&format!(
                    "sets {variable}, which is a secret: give the secret a new value, or remove it"
                ));
            }
        }
        match text {
            Some(text) if text.len() > MAX_FILE_BYTES => return refuse("has more than 1 MiB"),
            Some(text) => {
                kept.write(&path, text);
                if is_first {
                    // The shell's variables come first and last.
                    let at = kept
                        .env_files
                        .iter()
                        .rposition(|file| file == Path::new(ENVIRONMENT));
                    kept.env_files
                        .insert(at.unwrap_or(kept.env_files.len()), path);
                }
            }
            None if kept.compose.first() == Some(&path) => {
                return refuse("is the project's Compose file, and cannot be removed");
            }
            None => {
                kept.files.remove(&path);
                kept.compose.retain(|file| *file != path);
                kept.env_files.retain(|file| *file != path);
            }
        }
        Ok(())
    }
}
