//! Reads the objects that a project of manifests has stored, and deletes some of them.

use std::path::PathBuf;

use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, Exit, FileKind, ItemSummary, ProjectKey, StoredObjects, VersionQuery};
use dunlin_compose::{Asked, Disk, Project};
use dunlin_deploy::{Holdings, Options, Source};
use dunlin_kubernetes::{Given, Stored, are_manifests};
use dunlin_state::model::ProjectFiles;

use super::file::{self, FileArgs};
use super::{Draft, operation};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

fn paths(args: &FileArgs) -> Vec<PathBuf> {
    args.path
        .iter()
        .chain(&args.options.file)
        .cloned()
        .collect()
}

/// The objects of the files, if they are manifests.
fn given(args: &FileArgs, context: &Context) -> Option<Given> {
    let (paths, options) = (paths(args), &args.options);
    let asked = Asked {
        project: options.project_name.as_deref(),
        namespace: context.namespace.as_deref(),
        ..Asked::default()
    };
    are_manifests(&Disk, &paths).then(|| Given::read(&Disk, &paths, &asked, &options.skip))?
}

/// The names and texts of files.
type Texts = Vec<(String, String)>;

/// The project whose objects a secret holds.
pub(in crate::commands) fn project_of(secret: &ItemSummary) -> Option<ProjectKey> {
    let label = secret.labels.get(ProjectFiles::OBJECTS_LABEL)?;
    let name = ProjectFiles::project(&secret.name).filter(|_| label == ProjectFiles::FIRST_PART)?;
    ProjectKey::new(secret.name.namespace(), name).ok()
}

/// The present objects of a project; `None` if the user or the node cannot read them.
async fn texts(
    project: &ProjectKey,
    context: &Context,
) -> Result<Option<(Texts, StoredObjects)>, Failure> {
    let query = VersionQuery::default();
    let stored = match operation::patient(&context.client)
        .project_files(project, &query)
        .await
    {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::Forbidden => {
            return Ok(None);
        }
        stored => stored?,
    };
    let manifests = stored
        .files
        .into_iter()
        .filter(|file| file.kind == FileKind::Compose);
    let texts = manifests.map(|file| (file.name, file.text)).collect();
    Ok(stored.lack.is_none().then_some((texts, stored.objects)))
}

/// The stored objects of the project; `None` if the user or the node cannot read them.
pub(in crate::commands) async fn stored(
    given: &Given,
    context: &Context,
) -> Result<Option<Stored>, Failure> {
    let snapshot = context.client.snapshot(&Default::default()).await?;
    let holdings = Holdings::of(&given.project, &given.namespace, &snapshot);
    let own = match &holdings.own {
        Some(project) => texts(project, context).await?,
        None => Some(Default::default()),
    };
    let mut neighbours = Vec::new();
    for project in &holdings.neighbours {
        neighbours.extend(texts(project, context).await?.map(|(files, _)| files));
    }
    Ok(own.map(|(files, state)| Stored {
        files,
        neighbours,
        services: holdings.services,
        configs: holdings.configs,
        basis: Some(state.basis),
        unmerged: state.unmerged,
    }))
}

/// The workloads, secrets and configs of the files themselves, which may refer to stored objects.
pub(in crate::commands) async fn alone(
    args: &FileArgs,
    context: &mut Context,
) -> Result<(Project, Option<Given>), Failure> {
    let Some(given) = given(args, context) else {
        return Ok((file::look(args, context)?, None));
    };
    let (stored, paths) = (stored(&given, context).await?, paths(args));
    let Some(stored) = stored else {
        return Ok((file::look(args, context)?, None));
    };
    let mut project = given
        .apply(&Disk, &paths, &args.options.skip, &stored, false)
        .map_err(|faults| file::refuse(&paths[0], &faults, context))?;
    project.services = dunlin_compose::folded(&project.services);
    project
        .services
        .retain(|service| !project.origin.carried.contains_key(&service.key));
    Ok((project, Some(given)))
}

/// Takes objects out of their project, and updates the workloads that they concerned. `None` if none of them is stored.
pub(in crate::commands) async fn delete(
    given: &Given,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Option<Exit>, Failure> {
    let project = ProjectKey::new(&given.namespace, &given.project).map_err(Failure::usage)?;
    let source = Source::Without {
        project,
        objects: given.objects.clone(),
    };
    let mut draft = Draft::new(
        source,
        Options {
            is_named: true,
            ..Options::default()
        },
        None,
        context,
    );
    let Some(decision) = draft.decide_if_any(context).await? else {
        return Ok(None);
    };
    let project = draft.finish(&decision, wait, context).await?;
    match project.services.is_empty() {
        true => Ok(Some(Exit::Ok)),
        false => super::wait(&project, &decision.request, wait, context)
            .await
            .map(Some),
    }
}
