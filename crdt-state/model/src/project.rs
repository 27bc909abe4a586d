//! The secrets in which the cluster keeps the files of Compose projects.

use super::ItemKey;

/// The files that a project was last deployed from. They may contain passwords, so they are stored as a secret of the
/// project's namespace. Users who may change the project can read them.
#[derive(Debug, Clone, Copy)]
pub struct ProjectFiles;

impl ProjectFiles {
    const PREFIX: &str = "compose.";

    /// `None` if the project's name is too long for a secret's name.
    pub fn key(namespace: &str, project: &str) -> Option<ItemKey> {
        ItemKey::new(namespace, &format!("{}{project}", Self::PREFIX)).ok()
    }

    /// The project's name, if the secret holds a project's files.
    pub fn project(secret: &ItemKey) -> Option<&str> {
        secret.name().strip_prefix(Self::PREFIX)
    }
}
