//! Keeps the secrets among a project's stored files from a user who edits its Compose file.
//!
//! Errors quote files, and plans show variables. So a file or variable that the deployed project used only for secrets
//! cannot be used for anything else in the edited one.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

use dunlin_state::model::ItemKind;

use super::dotenv::{read_variables, without};
use super::interpolate::Variables;
use super::load::all_variables;
use super::{
    Asked, ComposeError, Files, Packed, PackedFiles, Project, is_named_like_secret, load_from,
};

pub(super) const ONLY: &str = "may hold a secret, so only 'secrets:' can use it here; `dunlin deploy` with your own files can change that";

/// The files and variables that only secrets may use.
#[derive(Clone, Default)]
pub struct Withheld {
    files: BTreeSet<PathBuf>,
    /// Whether an environment file reaches a replica as a whole, or may do so. It cannot be rewritten then.
    is_fixed: bool,
    variables: Variables,
}

impl Withheld {
    /// The file with the withheld variables. It is read last, so no text of a user can refer to them.
    pub const APART: &str = "/<secrets>";

    pub fn has_file(&self, path: &Path) -> bool {
        self.files.contains(path)
    }

    pub fn variables(&mut self) -> &mut Variables {
        &mut self.variables
    }

    /// Takes the withheld variables out of the environment files, which are then free to read, and returns their new
    /// texts. `None` if they have to stay withheld.
    pub fn separate(
        &mut self,
        files: &PackedFiles,
        env_files: &[PathBuf],
    ) -> Option<Vec<(PathBuf, String)>> {
        if self.is_fixed && env_files.iter().any(|path| self.has_file(path)) {
            return None;
        }
        let (mut texts, mut hidden, mut known) = (Vec::new(), Vec::new(), Variables::new());
        for path in env_files {
            let (text, names) = without(
                &files.read_variables(path).unwrap_or_default(),
                &self.variables,
                &mut known,
            );
            if self.files.remove(path) {
                texts.push((path.clone(), text));
                hidden.extend(names);
            }
        }
        // The others are in a file that a service gets as its environment.
        self.variables.retain(|name, _| hidden.contains(name));
        self.files.insert(Self::APART.into());
        Some(texts)
    }

    /// A withheld variable that this environment file would set in vain.
    pub fn set_by(&self, text: &str) -> Option<String> {
        without(text, &self.variables, &mut Variables::new())
            .1
            .pop()
    }

    /// Examines a project as it was deployed. If it cannot be read, all but its Compose files is withheld.
    pub fn of(files: &PackedFiles, paths: &[PathBuf], asked: &Asked<'_>) -> Self {
        let none = Variables::new();
        let deployed = load_from(files, paths, asked, &none).ok();
        let suspects = Self::suspects(files, paths, asked, deployed.as_ref());
        let Some(deployed) = deployed else {
            return suspects;
        };
        // What the project also puts into a specification or a config is no secret to its operators.
        let suffices = |withheld: &Self| {
            let read = withheld.load(files, paths, asked, &none);
            read.is_ok_and(|read| {
                read.services == deployed.services && read.items == deployed.items
            })
        };
        if suffices(&suspects) {
            return suspects;
        }
        let mut withheld = Self {
            is_fixed: suspects.is_fixed,
            ..Self::default()
        };
        for path in suspects.files {
            withheld.files.insert(path.clone());
            if !suffices(&withheld) {
                withheld.files.remove(&path);
            }
        }
        for (name, value) in suspects.variables {
            withheld.variables.insert(name.clone(), value);
            if !suffices(&withheld) {
                withheld.variables.remove(&name);
            }
        }
        withheld
    }

    fn suspects(
        files: &PackedFiles,
        paths: &[PathBuf],
        asked: &Asked<'_>,
        deployed: Option<&Project>,
    ) -> Self {
        let has_secret = |bytes: &[u8]| {
            deployed.is_none_or(|project| {
                let mut items = project.items.iter();
                items.any(|item| item.kind == ItemKind::Secret && holds(bytes, &item.value))
            })
        };
        let directory = paths.first().and_then(|path| path.parent());
        let variables = all_variables(files, directory, asked.env_files, &Variables::new());
        let mut variables = variables.unwrap_or_default();
        let apart = files.read(Path::new(Self::APART)).unwrap_or_default();
        let apart = read_variables(&apart).unwrap_or_default();
        variables.retain(|name, value| apart.contains_key(name) || has_secret(value.as_bytes()));
        let is_used_whole = |path: &PathBuf| {
            deployed.is_none_or(|project| {
                let mut mounts = project
                    .services
                    .iter()
                    .flat_map(|service| &service.spec.volumes);
                let bytes = files.read_bytes(path).unwrap_or_default();
                mounts.any(|mount| Path::new(&mount.source) == path)
                    || project.items.iter().any(|item| item.value == bytes)
            })
        };
        let is_among = |paths: &[PathBuf], path: &Path| {
            paths
                .iter()
                .any(|one| files.absolute(one).is_ok_and(|one| one == path))
        };
        let suspects = files.below(Path::new("/")).filter(|(path, packed)| {
            let Packed::File(file) = packed else {
                return false;
            };
            // A deploy turns a mounted file into a secret by its mode and name.
            let is_secret = match is_among(asked.env_files, path) {
                true => !variables.is_empty(),
                false => file.is_private() || is_named_like_secret(&path.to_string_lossy()),
            };
            !is_among(paths, path) && (is_secret || has_secret(&file.bytes))
        });
        Self {
            is_fixed: asked.env_files.iter().any(is_used_whole),
            files: suspects.map(|(path, _)| path.to_owned()).collect(),
            variables,
        }
    }

    /// Like [`load_from`], and refuses other uses of what is withheld.
    pub fn load(
        &self,
        files: &PackedFiles,
        paths: &[PathBuf],
        asked: &Asked<'_>,
        environment: &Variables,
    ) -> Result<Project, Vec<ComposeError>> {
        load_from(&Guarded(self, files), paths, asked, environment)
    }
}

/// Short secrets occur in other texts by chance.
fn holds(bytes: &[u8], secret: &[u8]) -> bool {
    match secret.len() {
        0 => false,
        1..8 => bytes == secret,
        length => bytes.windows(length).any(|part| part == secret),
    }
}

struct Guarded<'a>(&'a Withheld, &'a PackedFiles);

impl Files for Guarded<'_> {
    fn has_command_line(&self) -> bool {
        self.1.has_command_line()
    }

    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        match self.0.files.contains(&self.absolute(path)?) {
            true => Err(Error::new(
                ErrorKind::PermissionDenied,
                format!("it {ONLY}"),
            )),
            false => self.1.read_bytes(path),
        }
    }

    fn read_confidential(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        self.1.read_bytes(path)
    }

    fn confidential_variable(&self, name: &str) -> Option<&str> {
        self.0.variables.get(name).map(String::as_str)
    }

    fn exists(&self, path: &Path) -> bool {
        self.1.exists(path)
    }

    fn is_file(&self, path: &Path) -> bool {
        self.1.is_file(path)
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        self.1.absolute(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RegularFile;

    const DEPLOYED: &str = "
services: {db: {image: 'db:$TAG', env_file: db.env, volumes: ['./tls.key:/k:ro']}}
secrets: {a: {file: a.txt}, b: {environment: B}}";

    fn edited(text: &str) -> Result<Project, Vec<ComposeError>> {
        let [deployed, edited] = [DEPLOYED, text].map(|compose| {
            let mut files = PackedFiles::new("/shop");
            for (name, text) in [
                ("compose.yaml", compose),
                (".env", "TAG=1\nB=MARKER-b\nURL=db://$B"),
                ("db.env", "A=1"),
                ("value-B", "A=${B:-default}"),
                ("value-URL", "A=$URL"),
                ("name-B", "B"),
                ("name-URL", "URL"),
                ("a.txt", "MARKER a"),
                ("tls.key", "MARKER c"),
            ] {
                let file = RegularFile {
                    bytes: text.into(),
                    mode: 0o644,
                    ..RegularFile::default()
                };
                files.insert(Path::new(name), Packed::File(file));
            }
            files
        });
        let (paths, env_files) = (["/shop/compose.yaml".into()], &["/shop/.env".into()]);
        let asked = Asked {
            env_files,
            ..Asked::default()
        };
        Withheld::of(&deployed, &paths, &asked).load(&edited, &paths, &asked, &Variables::new())
    }

    #[test]
    fn an_edited_project_keeps_its_secrets() {
        let project = edited(&DEPLOYED.replace("db:$TAG", "other:$TAG")).unwrap();
        assert_eq!(project.services[0].spec.image, "other:1");
        let values: Vec<_> = project.items.iter().map(|item| &item.value[..]).collect();
        assert_eq!(values, [b"MARKER a", b"MARKER-b"]);
        assert_eq!(project.sources.files.len(), 4);
    }

    #[test]
    fn many_warnings_do_not_hide_the_use_of_a_withheld_variable() {
        let noise = String::from_iter((0..150).map(|number| format!("$UNSET{number}")));
        for used in ["B", "PASSWORD=$B"] {
            let text = format!("services: {{db: {{image: a, environment: [A={noise}, {used}]}}}}");
            assert_eq!(edited(&text).unwrap_err()[0].message, format!("B {ONLY}"));
        }
    }

    // docs/operate/security.md: secrets in errors and plans
    #[test]
    fn no_edit_shows_a_secret() {
        let of_files = [
            "include: [%]",
            "include: [{path: db.env, env_file: %}]",
            "services: {db: {extends: {file: %, service: a}}}",
            "services: {db: {image: a, env_file: %}}",
            "services: {db: {image: a, label_file: %}}",
            "services: {db: {image: a, security_opt: ['seccomp=%']}}",
            "services: {db: {image: a}}\nconfigs: {c: {file: %}}",
        ];
        let of_variables = [
            "services: {db: {image: 'a$%'}}",
            "services: {db: {image: 'a${%:-default}'}}",
            "services: {db: {image: 'a${%+set}'}}",
            "services: {db: {image: a, env_file: value-%}}",
            "services: {db: {image: a, env_file: name-%}}",
            "services: {db: {image: a, env_file: [{path: name-%, format: raw}]}}",
            "services: {db: {image: '${NONE?$%}'}}",
            "services: {db: {image: a, environment: [%]}}",
            "services: {db: {image: a}}\nconfigs: {c: {environment: %}}",
        ];
        let files = ["a.txt", "x/../a.txt", ".env", "tls.key"];
        for (texts, names) in [(&of_files[..], &files[..]), (&of_variables, &["B", "URL"])] {
            for text in texts
                .iter()
                .flat_map(|text| names.iter().map(|name| text.replace('%', name)))
            {
                let errors = format!("{:?}", edited(&text).expect_err(&text));
                assert!(!errors.contains("MARKER"), "{errors}");
            }
        }
    }
}
