//! Merges manifests into the objects that their project has stored, and deletes objects from those.

use std::path::{Path, PathBuf};

use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, Exit, FileKind, ProjectKey, VersionQuery};
use dunlin_compose::{Asked, Disk, Project};
use dunlin_deploy::{Holdings, Options};
use dunlin_kubernetes::{Given, Stored, are_manifests};
use dunlin_state::model::{ItemKind, ProjectFiles};

use super::file::{self, FileArgs};
use super::{Decider, items, operation, snapshot};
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

/// The newest files of a project; `None` if the user or the node cannot read them.
async fn texts(
    project: &ProjectKey,
    context: &Context,
) -> Result<Option<Vec<(String, String)>>, Failure> {
    let query = VersionQuery { version: Some(0) };
    let stored = match operation::perform(&context.client, async |client| {
        client.project_files(project, &query).await
    })
    .await
    {
        Err(ClientError::Answered(body))
            if matches!(body.code, ErrorCode::Forbidden | ErrorCode::NoSuchRoute) =>
        {
            return Ok(None);
        }
        stored => stored?,
    };
    let manifests = stored
        .files
        .into_iter()
        .filter(|file| file.kind == FileKind::Compose);
    Ok(stored
        .lack
        .is_none()
        .then(|| manifests.map(|file| (file.name, file.text)).collect()))
}

pub(in crate::commands) async fn stored(
    given: &Given,
    context: &Context,
) -> Result<Option<Stored>, Failure> {
    let snapshot = snapshot::take(&given.namespace, context).await?;
    let Holdings {
        own,
        neighbours,
        services,
        configs,
    } = Holdings::of(&given.project, &given.namespace, &snapshot);
    let mut stored = Stored {
        services,
        configs,
        ..Stored::default()
    };
    if let Some(project) = own {
        let Some(files) = texts(&project, context).await? else {
            return Ok(None);
        };
        stored.files = files;
    }
    for project in neighbours {
        stored.neighbours.extend(texts(&project, context).await?);
    }
    Ok(Some(stored))
}

/// The project with the files merged into its stored objects. `None` if the files must stand for the whole project.
pub(super) async fn merged(
    args: &FileArgs,
    whole: bool,
    context: &mut Context,
) -> Result<Option<Project>, Failure> {
    let Some(given) = given(args, context) else {
        return Ok(None);
    };
    let Some(stored) = stored(&given, context).await? else {
        context.out.note("warning: the project's stored objects cannot be read here, so the deploy sees only these files")?;
        return Ok(None);
    };
    let paths = paths(args);
    let project = given.apply(&Disk, &paths, &args.options.skip, &stored, whole);
    project
        .map(Some)
        .map_err(|faults| file::refuse(&paths[0], &faults, context))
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

/// A user who deletes a NetworkPolicy accepts that workloads lose its rules. Routes, whose risks are named by their
/// hosts, stay guarded.
fn consent<'a>(given: &Given, workloads: impl Iterator<Item = &'a str>) -> String {
    let has_policy = given
        .objects
        .iter()
        .any(|(kind, _)| kind == "NetworkPolicy");
    let risks = workloads
        .filter(|_| has_policy)
        .map(|name| format!("open-route:{name}"));
    Vec::from_iter(risks).join(",")
}

/// Takes objects out of their project, and updates the workloads that they concerned. `None` if none of them is stored.
pub(in crate::commands) async fn delete(
    given: &Given,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Option<Exit>, Failure> {
    let Some(stored) = stored(given, context).await? else {
        return Ok(None);
    };
    let rest = given
        .delete(&Disk, &stored)
        .map_err(|faults| file::refuse(Path::new("."), &faults, context))?;
    let Some(rest) = rest else {
        return Ok(None);
    };
    let accept = consent(given, rest.services.iter().map(|one| one.key.name()));
    let mut decider = Decider::of(
        rest,
        Options {
            is_named: true,
            accept,
            ..Options::default()
        },
        context,
    )
    .await?;
    let deployment = decider.decide(context).await?;
    let mut deployed = Vec::new();
    if !deployment.request.services.is_empty() {
        deployed = super::send_all(&deployment.request, context).await?;
    }
    match (
        &deployment.files,
        ProjectFiles::key(&given.namespace, &given.project),
    ) {
        (None, Some(files)) => {
            let present = decider
                .snapshot
                .secrets
                .iter()
                .map(|secret| &secret.name)
                .filter(|name| {
                    **name == files || ProjectFiles::parts(&files).any(|part| part == **name)
                });
            for secret in present {
                context.client.remove_item(ItemKind::Secret, secret).await?;
            }
        }
        (files, _) => items::keep(files.as_ref(), &context.client).await?,
    }
    deployed.retain(|one| {
        deployment
            .request
            .services
            .iter()
            .any(|asked| asked.service == one.service && !asked.stopped)
    });
    match deployed.is_empty() {
        true => Ok(Some(Exit::Ok)),
        false => crate::progress::wait(&super::targets(deployed), wait, context)
            .await
            .map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deleted_policy_is_consent_to_lose_rules() {
        let of = |kind: &str| {
            consent(
                &Given::named("a", "a", kind, "x"),
                ["web", "db"].into_iter(),
            )
        };
        assert_eq!(of("NetworkPolicy"), "open-route:web,open-route:db");
        assert_eq!(of("Middleware"), "");
    }
}
