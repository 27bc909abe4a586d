//! The secrets in which the cluster keeps the files of Compose projects.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Action, ActionKind, ItemKey, ServiceKey, ServiceSpec};

/// The files that a project was last deployed from. They may contain passwords, so they are stored as a secret of the
/// project's namespace. Users who may change the project can read them.
#[derive(Debug, Clone, Copy)]
pub struct ProjectFiles;

impl ProjectFiles {
    const PREFIX: &str = "compose.";

    /// The label of the secrets that hold objects of manifests. Its value is [`Self::FIRST_PART`], or in further parts
    /// the content id of their first.
    pub const OBJECTS_LABEL: &str = "io.dunlin.objects";
    pub const FIRST_PART: &str = "true";

    /// `None` if the project's name is too long for a secret's name.
    pub fn key(namespace: &str, project: &str) -> Option<ItemKey> {
        ItemKey::new(namespace, &format!("{}{project}", Self::PREFIX)).ok()
    }

    /// The label that lists the objects which the newest write has deleted.
    pub const DELETED_LABEL: &str = "io.dunlin.deleted";

    /// The config that lists the claims which a project's manifests declare.
    pub fn claims(namespace: &str, project: &str) -> Option<ItemKey> {
        ItemKey::new(namespace, &format!("claims.{project}")).ok()
    }

    /// The most secrets over which large files are spread.
    pub const MAX_PARTS: usize = 8;

    /// The secrets for files that do not fit into the secret `files` itself.
    pub fn parts(files: &ItemKey) -> impl Iterator<Item = ItemKey> {
        (0..Self::MAX_PARTS).filter_map(move |index| {
            ItemKey::new(files.namespace(), &format!("{}.part{index}", files.name())).ok()
        })
    }

    /// The project's name, if the secret holds a project's files.
    pub fn project(secret: &ItemKey) -> Option<&str> {
        secret.name().strip_prefix(Self::PREFIX)
    }
}

/// The full name of a Compose project.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProjectKey {
    /// The namespace of its services.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl ProjectKey {
    /// An empty namespace stands for the project's own.
    ///
    /// # Errors
    /// When either part is invalid.
    pub fn new(namespace: &str, name: &str) -> Result<Self, String> {
        if !super::is_file_name(name) {
            return Err(Self::misnamed(name));
        }
        let namespace = match namespace {
            "" => ServiceKey::namespace_of(name),
            given => given.to_owned(),
        };
        ItemKey::new(&namespace, name).map_err(|bad| bad.to_string())?;
        Ok(Self {
            namespace,
            name: name.to_owned(),
        })
    }

    /// Checks that Compose would keep the name as it is, and that the project's files can be stored under it.
    ///
    /// # Errors
    /// When a new project cannot have the name.
    pub fn check_new(&self) -> Result<(), String> {
        match self.files().is_some()
            && !self
                .name
                .contains(|c: char| c.is_ascii_uppercase() || c == '.')
        {
            true => Ok(()),
            false => Err(Self::misnamed(&self.name)),
        }
    }

    fn misnamed(name: &str) -> String {
        format!(
            "'{name:.80}' cannot name a project: use 1 to 56 of a-z, 0-9, '_' and '-', and start with a letter or digit"
        )
    }

    pub fn of(service: &ServiceKey, project: Option<&str>) -> Option<Self> {
        Self::new(service.namespace(), project?).ok()
    }

    pub fn has(&self, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        service.namespace() == self.namespace && spec.policy.project.as_ref() == Some(&self.name)
    }

    /// The command that undoes its last deploy. `dunlin rollback` would prefer one of these services with its name.
    pub fn way_back<'a>(&self, mut services: impl Iterator<Item = &'a ServiceKey>) -> Action {
        if services.any(|service| service.name() == self.name) {
            ActionKind::RollBackNamesake.of(self)
        } else {
            ActionKind::RollBackProject.of(self)
        }
    }

    pub fn files(&self) -> Option<ItemKey> {
        ProjectFiles::key(&self.namespace, &self.name)
    }
}

impl fmt::Display for ProjectKey {
    /// The namespace is left out if it is the project's own.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace == ServiceKey::namespace_of(&self.name) {
            true => f.write_str(&self.name),
            false => write!(f, "{}/{}", self.namespace, self.name),
        }
    }
}
