//! `dunlin project`

use dunlin_api::client::Client;
use dunlin_api::{DataRollbackRequest, RollbackRequest, RollbackSubject};
use std::io::Write as _;
use std::path::{Component, Path, PathBuf};

use clap::{Args, Subcommand};
use dunlin_api::{Exit, FileKind, ProjectKey, StoredFile, StoredFiles, VersionQuery};
use dunlin_files::modes;

use super::operation;
use super::sharing::{self, AcceptArgs, Accepted};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};
use crate::progress::{self, Target, WaitArgs};
use crate::sealed::system;

/// Arguments of `dunlin project`.
#[derive(Debug, Args)]
pub struct ProjectArgs {
    #[command(subcommand)]
    command: ProjectCommand,
}

#[derive(Debug, Subcommand)]
enum ProjectCommand {
    /// List projects, also removed ones that can be brought back
    #[command(visible_alias = "list")]
    Ls,
    /// List the stored versions of a project's files
    History {
        /// The project
        project: String,
    },
    /// Write a project's stored files into a new or empty folder, without its secrets
    Export {
        /// The project
        project: String,
        /// The folder [default: the project's name]
        folder: Option<PathBuf>,
        /// A version from `dunlin project history` [default: the one that runs]
        #[arg(long, value_name = "VERSION")]
        at: Option<usize>,
    },
    /// Return a project's services, secrets and files to the version before its last deploy
    Rollback {
        /// The project
        project: String,
        /// Also restore the backup from before that deploy, which gives up all later writes
        #[arg(long)]
        data: bool,
        /// Do not ask
        #[arg(short, long, requires = "data")]
        yes: bool,
        /// Keep the present passwords, if the earlier version had others
        #[arg(long, conflicts_with = "data")]
        keep_passwords: bool,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        risks: AcceptArgs,
    },
}

/// Reads `NAME` or `NAMESPACE/NAME`.
pub(super) fn key(text: &str, context: &Context) -> Result<ProjectKey, Failure> {
    let (namespace, name) = text
        .split_once('/')
        .unwrap_or((context.namespace.as_deref().unwrap_or_default(), text));
    ProjectKey::new(namespace, name).map_err(Failure::usage)
}

/// Like [`key`], but a plain name also finds the only project of that name, such as a chart's release in `default`.
pub(super) async fn find(text: &str, context: &Context) -> Result<ProjectKey, Failure> {
    let own = key(text, context)?;
    if text.contains('/') || context.namespace.is_some() {
        return Ok(own);
    }
    // The command itself reports what keeps the node from answering.
    let all = context
        .client
        .projects()
        .await
        .unwrap_or_default()
        .projects
        .into_iter();
    match &Vec::from_iter(
        all.map(|one| one.project)
            .filter(|project| project.name == text),
    )[..]
    {
        [only] => Ok(only.clone()),
        _ => Ok(own),
    }
}

pub async fn run(args: ProjectArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        ProjectCommand::Ls => list(context).await?,
        ProjectCommand::History { project } => {
            history(&find(&project, context).await?, context).await?
        }
        ProjectCommand::Export {
            project,
            folder,
            at,
        } => {
            let (project, query) = (find(&project, context).await?, VersionQuery { version: at });
            let stored = operation::patient(&context.client)
                .project_files(&project, &query)
                .await?;
            export(
                &project,
                &stored,
                &folder.unwrap_or_else(|| PathBuf::from(&project.name)),
                context,
            )?;
        }
        ProjectCommand::Rollback {
            project,
            data,
            yes,
            keep_passwords,
            wait,
            risks,
        } => {
            let project = find(&project, context).await?;
            if !data {
                let request = RollbackRequest {
                    name: project.name,
                    namespace: Some(project.namespace),
                    subject: Some(RollbackSubject::Deploy),
                    keep_passwords,
                    accept: risks.list(),
                    ..RollbackRequest::default()
                };
                return super::rollback::send(request, &wait, context).await;
            }
            let backup = agree_on_backup(&project, yes, context).await?;
            let send = async |client: &Client, accepted: Accepted| {
                let request = DataRollbackRequest {
                    backup: backup.clone(),
                    accept: accepted.risks,
                };
                let client = operation::patient(client);
                client.roll_back_data(&project, &request).await
            };
            let done = sharing::send(Accepted::new(false, risks.list()), context, send).await?;
            let report = done.report.unwrap_or_default();
            for note in report.notes {
                context.out.note(note)?;
            }
            let targets = report.services.into_iter().map(|one| {
                Target::new(one.service)
                    .of_revision(one.revision)
                    .of_rollback()
            });
            return progress::wait(&Vec::from_iter(targets), &wait, context).await;
        }
    }
    Ok(Exit::Ok)
}

/// Says which writes a rollback with data gives up, and returns the backup that the user has agreed to.
async fn agree_on_backup(
    project: &ProjectKey,
    yes: bool,
    context: &mut Context,
) -> Result<Option<String>, Failure> {
    let plan = operation::patient(&context.client)
        .roll_back_data(project, &DataRollbackRequest::default())
        .await?;
    if plan.only_data {
        context
            .out
            .note("The services are rolled back already, so only their data goes back.")?;
    }
    for backup in &plan.backups {
        context.out.note(format!(
            "{} gives up the writes of the last {}, since {}",
            backup.volume,
            context.out.age(backup.at),
            crate::output::timestamp(backup.at)
        ))?;
    }
    context.out.note("The project is stopped meanwhile. Its present data is kept for a day: `dunlin volume history` lists it.")?;
    if !yes {
        crate::prompt::confirm("Continue?")?;
    }
    Ok(plan.backups.into_iter().next().map(|first| first.id))
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let mut projects = context.client.projects().await?.projects;
    projects.retain(|one| {
        context
            .namespace
            .iter()
            .all(|namespace| *namespace == one.project.namespace)
    });
    if context.json {
        return Ok(context.out.json(&projects)?);
    }
    let mut table = Table::new(["PROJECT", "SERVICES"]).prose(&["SERVICES"]);
    for one in projects {
        let services = match one.removed_at {
            Some(at) => format!("removed {} ago", context.out.age(at)),
            None => Vec::from_iter(one.services.iter().map(|service| service.name())).join(", "),
        };
        table.row([one.project.to_string(), services].map(Cell::from));
    }
    Ok(context.out.table(&table)?)
}

async fn history(project: &ProjectKey, context: &mut Context) -> Result<(), Failure> {
    let history = context.client.project_history(project).await?;
    if history.versions.is_empty() && !history.basis.is_empty() {
        return Err(Failure::Refused {
            message: format!("this node cannot read the stored files of {project}"),
            hint: Some("ask an admin's node".to_owned()),
        });
    }
    if context.json {
        return Ok(context.out.json(&history)?);
    }
    let mut table = Table::new(["VERSION", "AGE", "AUTHOR", "STATE"]);
    for (index, version) in history.versions.into_iter().enumerate() {
        let state = match version.rolled_back {
            true => "rolled back",
            false if index == history.current => "current",
            false => "replaced",
        };
        let age = if version.at == 0 {
            "-".to_owned()
        } else {
            context.out.age(version.at)
        };
        table.row([index.to_string(), age, version.author, state.to_owned()].map(Cell::from));
    }
    Ok(context.out.table(&table)?)
}

/// A file's place in the folder. No name from the node leads out of it.
fn place(name: &str) -> PathBuf {
    let parts = Path::new(name)
        .components()
        .filter(|part| matches!(part, Component::Normal(_)));
    match parts.collect::<PathBuf>() {
        _ if name == StoredFile::SHELL => "shell.env".into(),
        inner if inner == Path::new(name) => inner,
        outer => Path::new("outside").join(outer),
    }
}

/// Returns the path of the new file.
fn write(file: &StoredFile, folder: &Path, context: &mut Context) -> Result<String, Failure> {
    let path = folder.join(place(&file.name));
    // A mounted file keeps its mode, which decides whether it becomes a config. Others may hold passwords.
    let made = std::fs::create_dir_all(path.parent().unwrap_or(folder)).and_then(|()| {
        modes::file(file.mode.unwrap_or(0o600) & 0o777)
            .create_new(true)
            .open(&path)
    });
    made.and_then(|mut out| out.write_all(&[file.text.as_bytes(), &file.bytes].concat()))
        .map_err(system(&format!("cannot write {}", path.display())))?;
    if file.name == StoredFile::SHELL {
        context.out.note(
            "shell.env has the variables that came from the shell; set them before a deploy",
        )?;
    } else if place(&file.name) != Path::new(&file.name) {
        context.out.note(format!(
            "the project expects {} at {}",
            path.display(),
            file.name
        ))?;
    }
    Ok(path.display().to_string())
}

fn export(
    project: &ProjectKey,
    stored: &StoredFiles,
    folder: &Path,
    context: &mut Context,
) -> Result<(), Failure> {
    let refuse = |message| {
        Err(Failure::Refused {
            message,
            hint: None,
        })
    };
    if let Some(lack) = &stored.lack {
        return refuse(format!("cannot export {project}: {lack}"));
    }
    if folder
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_some())
    {
        return refuse(format!(
            "{} is not empty: name a new folder",
            folder.display()
        ));
    }
    let (secret, files): (Vec<_>, Vec<_>) = stored
        .files
        .iter()
        .partition(|file| file.kind == FileKind::Secret);
    let mut written = Vec::new();
    for file in files {
        written.push(write(file, folder, context)?);
    }
    let left_out = Vec::from_iter(
        secret
            .iter()
            .map(|file| &file.name)
            .chain(&stored.secret_variables)
            .map(String::as_str),
    );
    match context.json {
        true => context
            .out
            .json(&serde_json::json!({ "files": written, "left_out": left_out }))?,
        false => written.iter().try_for_each(|path| context.out.line(path))?,
    }
    if !left_out.is_empty() {
        context.out.note(format!(
            "left out, since the cluster returns no secrets: {}",
            left_out.join(", ")
        ))?;
    }
    context.out.note(format!(
        "to update this project, deploy these files with `-p {}`",
        project.name
    ))?;
    if stored.objects.is_concurrent {
        context.out.note("warning: objects were applied on several nodes at the same time; where the files have one twice, remove the wrong one")?;
    }
    for service in stored
        .history
        .differing
        .iter()
        .filter(|_| stored.version == stored.history.current)
    {
        context.out.note(format!(
            "warning: {service} has changed since these files were deployed"
        ))?;
    }
    Ok(())
}
