//! Merges manifests into the objects that their project has stored, and deletes objects from those.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_api::client::ClientError;
use dunlin_api::{
    ErrorCode, Exit, FileKind, ItemRequest, ItemSummary, ProjectKey, ReplaceRequest, Snapshot,
    StoredObjects, VersionQuery,
};
use dunlin_compose::{Asked, Disk, Project};
use dunlin_deploy::{Deployment, Holdings, Options};
use dunlin_kubernetes::{Given, Stored, are_manifests};
use dunlin_state::model::{Keys, ProjectFiles};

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

/// The names and texts of files.
type Texts = Vec<(String, String)>;

/// How often a deploy tries to be the next that changes the stored objects. In each round one deploy succeeds.
pub(super) const ATTEMPTS: u32 = 64;

/// Waits a little, and differently in each process, so that deploys of one project take turns.
pub(super) async fn give_way(attempt: u32) {
    let spread = 50 * attempt.min(20);
    let scattered = std::process::id()
        .wrapping_add(attempt)
        .wrapping_mul(2_654_435_761)
        >> 8;
    tokio::time::sleep(Duration::from_millis(u64::from(scattered % spread.max(1)))).await;
}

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
    let texts = manifests.map(|file| (file.name, file.text)).collect();
    Ok(stored.lack.is_none().then_some((texts, stored.objects)))
}

/// The stored objects of the project, and a snapshot of the same moment.
async fn read(given: &Given, context: &Context) -> Result<Option<(Stored, Snapshot)>, Failure> {
    let holdings = |snapshot: &Snapshot| Holdings::of(&given.project, &given.namespace, snapshot);
    let key = ProjectFiles::key(&given.namespace, &given.project);
    let content = |snapshot: &Snapshot| {
        let mut secrets = snapshot.secrets.iter();
        secrets
            .find(|secret| Some(&secret.name) == key.as_ref())
            .map(|secret| secret.content)
    };
    let mut snapshot = snapshot::take(&given.namespace, context).await?;
    let (mut files, mut state) = (Vec::new(), StoredObjects::default());
    for _ in 0..ATTEMPTS {
        let Some(project) = holdings(&snapshot).own else {
            (files, state) = Default::default();
            break;
        };
        let Some(read) = texts(&project, context).await? else {
            return Ok(None);
        };
        (files, state) = read;
        // An earlier snapshot could lack a workload of these files, which would then count as removed.
        let before = std::mem::replace(
            &mut snapshot,
            snapshot::take(&given.namespace, context).await?,
        );
        if content(&before) == content(&snapshot) {
            break;
        }
    }
    let (
        holdings,
        StoredObjects {
            basis, unmerged, ..
        },
    ) = (holdings(&snapshot), state);
    let mut stored = Stored {
        files,
        neighbours: Vec::new(),
        services: holdings.services,
        configs: holdings.configs,
        basis: snapshot.takes_files.then_some(basis),
        unmerged,
    };
    for project in holdings.neighbours {
        stored
            .neighbours
            .extend(texts(&project, context).await?.map(|(files, _)| files));
    }
    Ok(Some((stored, snapshot)))
}

pub(in crate::commands) async fn stored(
    given: &Given,
    context: &Context,
) -> Result<Option<Stored>, Failure> {
    Ok(read(given, context).await?.map(|(stored, _)| stored))
}

/// The project with the files merged into its stored objects, and the snapshot that belongs to those. `None` if the
/// files must stand for the whole project.
pub(super) async fn merged(
    args: &FileArgs,
    options: &Options,
    context: &mut Context,
) -> Result<Option<(Project, Snapshot)>, Failure> {
    let Some(given) = given(args, context) else {
        return Ok(None);
    };
    let Some((stored, snapshot)) = read(&given, context).await? else {
        check_unread(&given, options, context).await?;
        context.out.note("warning: the project's stored objects cannot be read here, so the deploy sees only these files")?;
        return Ok(None);
    };
    let (paths, whole) = (paths(args), options.remove_orphans);
    let project = given.apply(&Disk, &paths, &args.options.skip, &stored, whole);
    project
        .map(|project| Some((project, snapshot)))
        .map_err(|faults| file::refuse(&paths[0], &faults, context))
}

/// A role that may not read the objects may not deploy either, and gets that answer from the daemon.
async fn check_unread(given: &Given, options: &Options, context: &Context) -> Result<(), Failure> {
    let snapshot = snapshot::take(&given.namespace, context).await?;
    let query = VersionQuery::default();
    if let Some(project) = Holdings::of(&given.project, &given.namespace, &snapshot).own
        && context.client.project_files(&project, &query).await.is_ok()
    {
        Holdings::check_unread((&given.project, &given.namespace), options, &snapshot)?;
    }
    Ok(())
}

/// The files that the daemon stores together with the services, if it can.
pub(super) fn files_of(deployment: &Deployment) -> Option<ItemRequest> {
    let files = deployment
        .project
        .origin
        .basis
        .as_ref()
        .and(deployment.files.as_ref());
    files.map(items::request)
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
    let mut attempt = 1;
    loop {
        match Box::pin(delete_once(given, wait, context)).await {
            Err(Failure::Client(ClientError::Answered(body)))
                if body.code == ErrorCode::Conflict && attempt < ATTEMPTS =>
            {
                give_way(attempt).await;
                attempt += 1;
            }
            ended => return ended,
        }
    }
}

async fn delete_once(
    given: &Given,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Option<Exit>, Failure> {
    let Some((stored, snapshot)) = read(given, context).await? else {
        return Ok(None);
    };
    let rest = given
        .delete(&Disk, &stored)
        .map_err(|faults| file::refuse(Path::new("."), &faults, context))?;
    let Some(rest) = rest else {
        return Ok(None);
    };
    let accept = consent(given, rest.services.iter().map(|one| one.key.name()));
    let options = Options {
        is_named: true,
        accept,
        ..Options::default()
    };
    let deployment = Decider::on(rest, options, snapshot, context)
        .decide(context)
        .await?;
    let nothing = ItemRequest {
        value: String::new(),
        labels: None,
        existing: None,
    };
    let mut files = deployment.files.as_ref().map_or(nothing, items::request);
    if let Some(labels) = &mut files.labels {
        let objects = given
            .objects
            .iter()
            .filter(|(kind, _)| dunlin_kubernetes::is_workload(kind));
        let names = Keys::list(objects.map(|(_, name)| name.as_str()));
        labels.insert(ProjectFiles::DELETED_LABEL.to_owned(), names);
    }
    let request = ReplaceRequest {
        deploy: deployment.request.clone(),
        files: Some(files),
        ..ReplaceRequest::default()
    };
    let mut deployed = match stored.basis {
        Some(_) => super::submit(&request, context).await?,
        None => {
            return Err(Failure::Refused {
                message: "this node runs an earlier release, which cannot delete single objects; nothing was changed".to_owned(),
                hint: Some("upgrade it, or ask an upgraded node".to_owned()),
            });
        }
    };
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
