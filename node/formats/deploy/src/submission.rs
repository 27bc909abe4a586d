//! What the command line sends for a deploy: its files, its options, and its answers to the daemon's questions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_api::{ImageContent, ImageQuestion};
use dunlin_compose::Recording;
use dunlin_state::model::{CheckoutPath, ProjectKey, ServiceKey};
use serde::{Deserialize, Serialize};

use crate::builds::BuildWhen;
use crate::{Built, Facts, OnDisk, Options};

/// Without `Debug`, since it holds passwords. The fields of the client's machine are those of [`Facts`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Submission {
    pub source: Source,
    pub options: Options,
    pub disk: Recording,
    /// The variables of the client's environment that the files may use.
    pub variables: BTreeMap<String, String>,
    pub is_node: bool,
    pub home: Option<PathBuf>,
    /// Whether the user has logins for registries, and the client has not stored them yet.
    pub has_logins: bool,
    pub paths: BTreeMap<String, OnDisk>,
    #[serde(default)]
    pub checkouts: BTreeMap<String, CheckoutPath>,
    pub built: BTreeMap<ServiceKey, Built>,
    pub images: Vec<(ImageQuestion, Option<ImageContent>)>,
    /// The services that an earlier decision has told the user it would stop. No other may give its data away.
    pub announced: Option<Vec<ServiceKey>>,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Source {
    /// Compose files or manifests.
    Files(NamedFiles),
    /// A Compose document that the arguments of `dunlin run` stand for.
    Arguments {
        document: String,
        directory: PathBuf,
        namespace: String,
    },
    /// The stored objects of a project, without those of these kinds and names.
    Without {
        project: ProjectKey,
        objects: Vec<(String, String)>,
    },
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct NamedFiles {
    pub paths: Vec<PathBuf>,
    pub env_files: Vec<PathBuf>,
    pub project: Option<String>,
    pub namespace: Option<String>,
    /// Objects of manifests to leave out.
    pub skip: Vec<String>,
}

impl Submission {
    /// Twice what a Compose project may read, which leaves room for base 64 and for mounted files.
    pub const MAX_BYTES: usize = 64 << 20;

    /// Takes from `environment` what the source may use. The rest stays on the client's machine.
    pub fn new(
        source: Source,
        options: Options,
        disk: Recording,
        mut environment: BTreeMap<String, String>,
    ) -> Self {
        // Without its zeros, a file in UTF-16 has the names of its variables as any other.
        let plain = |(_, bytes): (&str, &[u8])| String::from_utf8_lossy(bytes).replace('\0', "");
        let mut texts = Vec::from_iter(disk.contents().map(plain));
        if let Source::Arguments { document, .. } = &source {
            texts.push(document.clone());
        }
        environment.retain(|name, _| {
            name == "HOME"
                || name.starts_with("COMPOSE_")
                || texts.iter().any(|text| text.contains(name))
        });
        Self {
            source,
            options,
            disk,
            variables: environment,
            is_node: false,
            home: None,
            has_logins: false,
            paths: BTreeMap::new(),
            checkouts: BTreeMap::new(),
            built: BTreeMap::new(),
            images: Vec::new(),
            announced: None,
        }
    }

    pub fn facts(&self) -> Facts {
        Facts {
            is_node: self.is_node,
            can_seed: true,
            home: self.home.clone(),
            paths: self.paths.clone(),
            checkouts: self.checkouts.clone(),
            built: self.built.clone(),
            is_unbuilt: self.options.build == Some(BuildWhen::Never),
            images: self.images.clone(),
            ..Facts::default()
        }
    }

    /// The sources of the project's bind mounts that [`Self::paths`] lacks.
    pub fn unknown_paths(&self, project: &dunlin_compose::Project) -> Vec<String> {
        let mounts = project.services.iter().flat_map(|one| &one.spec.volumes);
        let unknown = mounts
            .filter(|mount| mount.kind().is_bind() && !self.paths.contains_key(&mount.source));
        unknown.map(|mount| mount.source.clone()).collect()
    }

    /// Reads the document of [`Source::Arguments`]. Only `-e KEY` uses the variables.
    ///
    /// # Errors
    /// The faults of the document.
    pub fn read_arguments(
        document: &str,
        (directory, namespace): (&Path, &str),
        variables: &BTreeMap<String, String>,
    ) -> Result<dunlin_compose::Project, Vec<dunlin_compose::ComposeError>> {
        let context = dunlin_compose::Context {
            file: "command line",
            directory: Some(directory),
            project: None,
            namespace: Some(namespace),
            variables,
            files: &Recording::default(),
        };
        dunlin_compose::parse(document, &context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_variables_that_the_source_names_leave_the_machine() {
        let source = Source::Arguments {
            document: "environment: [my.level]".to_owned(),
            directory: "/".into(),
            namespace: "shop".to_owned(),
        };
        let environment = [
            "AWS_SECRET_ACCESS_KEY",
            "COMPOSE_PROFILES",
            "HOME",
            "my.level",
        ]
        .map(|name| (name.to_owned(), String::new()));
        let sent = Submission::new(
            source,
            Options::default(),
            Recording::default(),
            environment.into(),
        );
        assert_eq!(
            Vec::from_iter(sent.variables.keys()),
            ["COMPOSE_PROFILES", "HOME", "my.level"]
        );
    }
}
