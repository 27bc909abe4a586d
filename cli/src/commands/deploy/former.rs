//! Deploys to a node of an earlier release, which takes a project only as an archive.

use std::path::{Path, PathBuf};

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{DeployRequest, DeployService, Exit, ProjectQuery, PullWhen};
use dunlin_compose::{Disk, Files as _, Recording, write_variables};
use dunlin_deploy::{NamedFiles, OnDisk, Pull, Source, Submission};
use tar::{EntryType, Header};

use super::{DeployArgs, Draft, logins, report, takeover};
use crate::commands::operation;
use crate::commands::sharing::{self, Accepted};
use crate::context::Context;
use crate::failure::Failure;

/// The file that stands for the shell's variables.
const SHELL: &str = dunlin_api::StoredFile::SHELL;

pub(super) fn is_needed(failure: &Failure) -> bool {
    matches!(failure, Failure::Client(ClientError::Answered(body)) if body.cause == Some(dunlin_api::Cause::EarlierRelease))
}

pub(super) async fn deploy(
    draft: &Draft,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let Source::Files(named) = &draft.submission.source else {
        return Err(Failure::usage("there are no files to deploy"));
    };
    if let Some(obstacle) = obstacle(draft, named, args, context).await? {
        return Err(operation::too_old(&context.client, obstacle).await.into());
    }
    let archive = pack(&draft.submission, named).map_err(|source| Failure::System {
        message: "cannot pack the project's files".to_owned(),
        source,
    })?;
    if let Some(project) = draft
        .project
        .as_ref()
        .filter(|_| draft.submission.has_logins)
    {
        logins::bring(
            &dunlin_deploy::registries(project),
            (&project.namespace, &project.name),
            context,
        )
        .await?;
    }
    let (query, before) = (
        query(&draft.submission, named),
        context.client.services(&Default::default()).await?,
    );
    let send = async |client: &Client, accepted: Accepted| {
        let query = ProjectQuery {
            yes: accepted.share_data,
            accept: accepted.risks,
            ..query.clone()
        };
        operation::perform(client, async |client| {
            client.deploy_project(&query, archive.clone()).await
        })
        .await
    };
    let project = sharing::send(args.share.accepted(), context, send).await?;
    project
        .notes
        .iter()
        .try_for_each(|note| context.out.note(note))?;
    context.plain.insert(project.namespace.clone());
    let mut request = DeployRequest::default();
    for one in &project.services {
        let (service, spec) = (
            one.service.clone(),
            context.client.inspect(&one.service).await?.spec,
        );
        let known = before.iter().find(|known| known.service == service);
        request
            .decided_on
            .insert(service.clone(), known.map(|known| known.revision.clone()));
        request.services.push(DeployService {
            service,
            spec,
            replicas: None,
            canary: None,
            stopped: false,
            runs_on: false,
        });
    }
    report::deployed(&project, &request, args, context).await
}

/// What the deploy needs beyond an archive.
async fn obstacle(
    draft: &Draft,
    named: &NamedFiles,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<Option<&'static str>, Failure> {
    let sent = &draft.submission;
    let mut names = named
        .paths
        .iter()
        .chain(&named.env_files)
        .map(|path| absolute(path));
    let chosen = |project: &dunlin_compose::Project| {
        let mut project = project.clone();
        sent.options
            .choice
            .iter()
            .try_for_each(|choice| dunlin_deploy::choose(&mut project, choice))
            .map(|()| project)
    };
    let project = draft.project.as_ref().map(chosen).transpose()?;
    let is_of_host = |path: &String| dunlin_state::model::is_system_path(Path::new(path));
    Ok(match project {
        _ if args.takeover.fresh => Some("--fresh"),
        _ if names.any(|name| name.contains(',')) => Some("a file with a comma in its path"),
        _ if !sent.is_node && !sent.paths.keys().all(is_of_host) => {
            Some("bind mounts from another machine")
        }
        Some(project) if project.services.iter().any(|one| one.build.is_some()) => Some("builds"),
        Some(project)
            if takeover::offer(&project, &args.takeover, context)
                .await?
                .is_any() =>
        {
            Some("a takeover")
        }
        _ => None,
    })
}

fn absolute(path: &Path) -> String {
    match path == Path::new("-") {
        true => "/compose.yaml".to_owned(),
        false => Recording::spelled(&Disk.absolute(path).unwrap_or_else(|_| path.to_owned())),
    }
}

/// The archive's paths begin at the root, so that files may refer to those of other folders.
fn pack(sent: &Submission, named: &NamedFiles) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |path: &str, kind: EntryType, (mode, uid, gid): (u32, u32, u32), bytes: &[u8]| {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(bytes.len() as u64);
        header.set_mode(mode);
        header.set_uid(uid.into());
        header.set_gid(gid.into());
        let plain = dunlin_compose::PackedFiles::new("/").absolute(Path::new(path))?;
        archive.append_data(&mut header, PathBuf::from_iter(plain.iter().skip(1)), bytes)
    };
    let plain = (0o644, 0, 0);
    let variables = project_variables(sent, named);
    add(SHELL, EntryType::Regular, plain, variables.as_bytes())?;
    for (path, bytes) in sent.disk.contents() {
        add(&absolute(Path::new(path)), EntryType::Regular, plain, bytes)?;
    }
    for (path, found) in sent
        .paths
        .iter()
        .filter(|(path, _)| sent.is_node && *path != "/")
    {
        match found {
            OnDisk::File(file) => add(
                path,
                EntryType::Regular,
                (file.mode, file.uid, file.gid),
                &file.bytes,
            )?,
            OnDisk::Folder | OnDisk::EmptyFolder => {
                add(path, EntryType::Directory, (0o755, 0, 0), &[])?
            }
            OnDisk::Missing | OnDisk::LargeFile | OnDisk::Other => {}
        }
    }
    archive.into_inner()
}

/// The variables of the shell and of the project's environment files, as one such file.
fn project_variables(sent: &Submission, named: &NamedFiles) -> String {
    let first = named
        .paths
        .first()
        .filter(|path| *path != Path::new("-"))
        .and_then(|path| Disk.absolute(path).ok());
    let all = dunlin_compose::all_variables(
        &Disk,
        first.as_deref().and_then(Path::parent),
        &named.env_files,
        &sent.variables,
    );
    write_variables(&all.unwrap_or_default())
}

fn query(sent: &Submission, named: &NamedFiles) -> ProjectQuery {
    let (options, list) = (&sent.options, |all: Vec<String>| {
        Some(all.join(",")).filter(|all| !all.is_empty())
    });
    let is_piped = named
        .paths
        .first()
        .is_some_and(|path| path == Path::new("-"));
    let piped_name = || Some(super::file::given(sent)?.project);
    ProjectQuery {
        project_name: named.project.clone().or_else(|| is_piped.then(piped_name)?),
        namespace: named.namespace.clone(),
        directory: Some("/".to_owned()),
        file: list(named.paths.iter().map(|path| absolute(path)).collect()),
        env_file: Some(SHELL.to_owned()),
        only: options
            .choice
            .as_ref()
            .and_then(|choice| list(choice.names.clone())),
        no_deps: options
            .choice
            .as_ref()
            .is_some_and(|choice| !choice.with_needed),
        remove_orphans: options.remove_orphans,
        pull: options.pull.map(|pull| match pull {
            Pull::Always => PullWhen::Always,
            Pull::Missing => PullWhen::Missing,
            Pull::Never => PullWhen::Never,
        }),
        canary: options.canary.clone(),
        skip: list(named.skip.clone()),
        secrets: options.secrets,
        ..ProjectQuery::default()
    }
}
