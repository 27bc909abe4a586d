//! A node of 0.5.0 has no list of a project's files, and does not notice that a deploy drops one.

use dunlin_api::{FileKind, StoredFile, VersionQuery};
use dunlin_state::model::ProjectKey;

use super::{names_env_files, names_files};
use crate::commands::deploy::file::{self, FileArgs};
use crate::context::Context;
use crate::failure::Failure;

/// Refuses a command that counts on the list, and would go without one of the project's stored files.
pub(super) async fn check(
    args: &FileArgs,
    project: &ProjectKey,
    context: &Context,
) -> Result<(), Failure> {
    let query = VersionQuery::default();
    let stored = context.client.project_files(project, &query).await;
    let found = file::paths(args);
    let is_forgotten = |file: &&StoredFile| match file.kind {
        FileKind::Compose => {
            !names_files(args) && !found.iter().any(|path| path.ends_with(&file.name))
        }
        FileKind::Variables => {
            !names_env_files(args) && ![".env", StoredFile::SHELL].contains(&file.name.as_str())
        }
        _ => false,
    };
    let stored = stored.unwrap_or_default().files;
    match stored.iter().find(is_forgotten) {
        Some(file) if !found.is_empty() => Err(Failure::Refused {
            message: format!(
                "project {} was deployed with {}, and this node's release does not use a project's files again; nothing was changed",
                project.name, file.name
            ),
            hint: Some("name the files with `-f` and `--env-file`, or upgrade the node".to_owned()),
        }),
        _ => Ok(()),
    }
}
