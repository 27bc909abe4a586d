//! `dunlin git`

mod follow;

use self::follow::follow;
use dunlin_api::{CatalogueRequest, CommitRequest};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::{
    ErrorBody, ErrorCode, Exit, GitPhase, ProjectKey, Repository, RepositoryRequest, SyncRequest,
};
use dunlin_compose::write_variables;

use super::operation;
use super::project::key;
use super::user::{millis, report};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{self, Cell, Table};
use crate::progress::WaitArgs;
use crate::words;

/// Arguments of `dunlin git`.
#[derive(Debug, Args)]
pub struct GitArgs {
    #[command(subcommand)]
    command: GitCommand,
}

#[derive(Debug, Subcommand)]
enum GitCommand {
    /// Deploy a project from a repository, now and after every push, with your rights
    Add {
        /// The project's name
        name: String,
        /// https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH
        url: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a repository's settings and deploy; later deploys have your rights
    Update {
        /// The project
        name: String,
        /// Another address; it drops the token and the deploy key
        #[arg(long)]
        url: Option<String>,
        /// Remove a variable
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// List the repositories with the results of their newest commits
    #[command(visible_alias = "list")]
    Ls,
    /// Show a repository's settings and its last deploys
    #[command(visible_alias = "inspect")]
    Show(Name),
    /// Print the log of a deploy, with the output of its builds
    #[command(visible_alias = "logs")]
    Log {
        /// The project
        name: String,
        /// A number from `dunlin git show` [default: the newest]
        deploy: Option<u64>,
        /// Keep printing until the deploy has ended
        #[arg(short, long)]
        follow: bool,
    },
    /// Deploy the newest commit now, even if it has failed or was rolled back
    Sync {
        #[command(flatten)]
        args: Waiting,
        /// Deploy this commit or tag instead; it stays until the next push
        #[arg(
            long,
            visible_alias = "tag",
            value_name = "HASH|TAG",
            conflicts_with = "alone"
        )]
        commit: Option<String>,
    },
    /// Cancel the running deploy and roll back its changes
    Cancel(Name),
    /// List the templates that the panel offers, or name a repository with further ones
    #[command(visible_alias = "catalog")]
    Catalogue {
        /// A repository that needs no login, with a folder for each template; 'none' removes it
        url: Option<String>,
    },
    /// Let the commit that needs approval go on
    Approve(Waiting),
    /// Print an address and a new secret with which the git server announces pushes
    Webhook(Name),
    /// Stop deploying from a repository; the project keeps running
    #[command(visible_alias = "remove")]
    Rm(Name),
}

#[derive(Debug, Args)]
struct Name {
    /// The project
    name: String,
}

#[derive(Debug, Args)]
struct Waiting {
    /// The project
    name: String,
    /// Deploy even without a majority of the nodes; only if the others are off
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
struct Settings {
    /// The branch [default: the repository's default branch]
    #[arg(short, long)]
    branch: Option<String>,
    /// The Compose file, a manifest, or their folder in the repository [default: the top folder]
    #[arg(long)]
    path: Option<String>,
    /// The time between two polls [default: 1m]
    #[arg(long, value_parser = words::duration, value_name = "DURATION")]
    every: Option<Duration>,
    /// A file with the token for HTTPS; '-' reads standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// A file with a private SSH key [default: a new deploy key]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Set a variable, as if it were in the repository's .env
    #[arg(short, long, value_parser = words::pair, value_name = "NAME=VALUE")]
    env: Vec<(String, String)>,
    /// Set the variables of this file
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// Seal a local file and lay it over each commit at PATH; 'PATH=' removes it
    #[arg(long, value_name = "PATH[=LOCAL]")]
    file: Vec<String>,
    /// The host name, for a repository that has only a Dockerfile [default port: its EXPOSE, or 80]
    #[arg(long, value_name = "HOST[:PORT]")]
    http: Option<String>,
    /// Give each matching branch a project of its own, such as 'feature/*'; empty for none
    #[arg(long, value_name = "PATTERN")]
    previews: Option<String>,
    /// The domain below which previews get their host names
    #[arg(long, value_name = "DOMAIN", requires = "previews")]
    preview_domain: Option<String>,
    /// The most previews at a time
    #[arg(long, value_name = "N", default_value_t = 5, requires = "previews")]
    max_previews: u32,
    /// A file with all variables of previews, which get none of the project's
    #[arg(long, value_name = "FILE")]
    preview_env_file: Option<PathBuf>,
    /// Let commits use paths, processes and privileges of hosts without an approval
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    host_access: Option<bool>,
    #[command(flatten)]
    wait: WaitArgs,
}

fn read(path: Option<&Path>) -> Result<Option<String>, Failure> {
    let Some(path) = path else {
        return Ok(None);
    };
    // More than the node accepts, so that it refuses a file that is too long.
    let text = |from: &mut dyn Read| {
        let mut bytes = Vec::new();
        from.take(1 << 20).read_to_end(&mut bytes)?;
        dunlin_compose::decoded_variables(bytes)
    };
    let text = match path == Path::new("-") {
        true => text(&mut std::io::stdin()),
        false => std::fs::File::open(path).and_then(|mut file| text(&mut file)),
    };
    text.map(Some)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
}

pub async fn run(args: GitArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        GitCommand::Add {
            name,
            url,
            settings,
        } => {
            super::deploy::takeover::check_none_runs(&key(&name, context)?, context).await?;
            let request = RepositoryRequest {
                existing: Some(false),
                url: Some(url),
                ..RepositoryRequest::default()
            };
            return set(&name, request, settings, context).await;
        }
        GitCommand::Update {
            name,
            url,
            unset,
            settings,
        } => {
            let request = RepositoryRequest {
                existing: Some(true),
                url,
                unset,
                ..RepositoryRequest::default()
            };
            return set(&name, request, settings, context).await;
        }
        GitCommand::Sync { args, commit: None } => return sync(&args, false, context).await,
        GitCommand::Sync {
            args,
            commit: Some(commit),
        } => return deploy_commit(&args, commit, context).await,
        GitCommand::Cancel(Name { name }) => {
            return follow::cancel(&key(&name, context)?, context).await;
        }
        GitCommand::Catalogue { url } => catalogue(url, context).await?,
        GitCommand::Approve(args) => return sync(&args, true, context).await,
        GitCommand::Ls => list(context).await?,
        GitCommand::Show(Name { name }) => {
            show(&find(&key(&name, context)?, context).await?, context)?
        }
        GitCommand::Log {
            name,
            deploy,
            follow,
        } => follow::log(&key(&name, context)?, deploy, follow, context).await?,
        GitCommand::Webhook(Name { name }) => {
            let webhook = context
                .client
                .repository_webhook(&key(&name, context)?)
                .await?;
            report(context, &webhook, &format!("address: {}", webhook.url))?;
            if !context.json {
                context.out.line(format!("secret:  {}", webhook.secret))?;
            }
        }
        GitCommand::Rm(Name { name }) => {
            let project = key(&name, context)?;
            remove(&project, context).await?;
        }
    }
    Ok(Exit::Ok)
}

async fn remove(project: &ProjectKey, context: &mut Context) -> Result<(), Failure> {
    let ending = ending_previews(project, "", context).await?;
    let answer = context.client.remove_repository(project).await?;
    ending.iter().try_for_each(|note| context.out.note(note))?;
    report(
        context,
        &answer,
        &format!("{project} is no longer deployed from git; its services stay"),
    )?;
    Ok(())
}

/// A note for each preview whose branch is not among `branches`.
async fn ending_previews(
    project: &ProjectKey,
    branches: &str,
    context: &Context,
) -> Result<Vec<String>, Failure> {
    let all = context
        .client
        .repositories()
        .await?
        .repositories
        .into_iter();
    let ending = all.filter(|one| {
        one.preview_of.as_ref() == Some(project)
            && !dunlin_state::model::is_branch_among(branches, &one.branch)
    });
    Ok(ending
        .map(|one| {
            format!(
                "the preview {} is being removed; `dunlin volume history` lists its data for a day",
                one.project
            )
        })
        .collect())
}

async fn set(
    name: &str,
    request: RepositoryRequest,
    settings: Settings,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let request = RepositoryRequest {
        branch: settings.branch,
        http: settings.http,
        files: settings
            .file
            .iter()
            .map(|text| sealed(text))
            .collect::<Result<_, _>>()?,
        previews: settings
            .previews
            .map(|branches| dunlin_state::model::Previews {
                branches,
                domain: settings.preview_domain.unwrap_or_default(),
                max: settings.max_previews,
            }),
        preview_variables: read(settings.preview_env_file.as_deref())?,
        path: settings.path,
        every_ms: settings.every.map(millis),
        host_access: settings.host_access,
        token: read(settings.token_file.as_deref())?,
        private_key: read(settings.key_file.as_deref())?,
        variables: read(settings.env_file.as_deref())?.unwrap_or_default()
            + "\n"
            + &write_variables(&BTreeMap::from_iter(settings.env)),
        ..request
    };
    let project = key(name, context)?;
    let ending = match &request.previews {
        Some(new) => ending_previews(&project, &new.branches, context).await?,
        None => Vec::new(),
    };
    let repository = operation::patient(&context.client)
        .set_repository(&project, &request)
        .await?;
    ending.iter().try_for_each(|note| context.out.note(note))?;
    if let Some(public) = repository
        .deploy_key
        .as_ref()
        .filter(|_| request.url.is_some() && request.private_key.is_none())
    {
        report(context, &repository, public)?;
        context.out.note(format!("Add this deploy key to the repository, for reading. `dunlin git sync {project}` then shows the first deploy."))?;
        return Ok(Exit::Ok);
    }
    follow(repository, &settings.wait, context).await
}

async fn sync(args: &Waiting, approves: bool, context: &mut Context) -> Result<Exit, Failure> {
    let (project, mut request) = (key(&args.name, context)?, SyncRequest::default());
    request.alone = args.alone;
    if approves {
        let waiting = find(&project, context)
            .await?
            .runs
            .into_iter()
            .next()
            .filter(|run| run.phase == GitPhase::Waiting);
        let run = waiting.ok_or_else(|| Failure::Refused {
            message: format!("no commit of {project} needs approval"),
            hint: None,
        })?;
        context.out.note(format!(
            "approving commit {}: {}",
            run.commit.short(),
            run.reason
        ))?;
        request.approve = Some(run.number);
    }
    follow(
        context.client.sync_repository(&project, &request).await?,
        &args.wait,
        context,
    )
    .await
}

fn sealed(text: &str) -> Result<(String, Option<String>), Failure> {
    let ((path, local), mut bytes) = (text.split_once('=').unwrap_or((text, text)), Vec::new());
    if local.is_empty() {
        return Ok((path.to_owned(), None));
    }
    std::fs::File::open(local)
        .and_then(|file| file.take(64 << 10).read_to_end(&mut bytes))
        .map_err(|error| Failure::usage(format!("cannot read {local}: {error}")))?;
    Ok((path.to_owned(), Some(data_encoding::BASE64.encode(&bytes))))
}

async fn deploy_commit(
    args: &Waiting,
    commit: String,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let repository = context
        .client
        .deploy_commit(&key(&args.name, context)?, &CommitRequest { commit })
        .await?;
    follow(repository, &args.wait, context).await
}

async fn catalogue(url: Option<String>, context: &mut Context) -> Result<(), Failure> {
    let client = operation::patient(&context.client);
    let found = match url {
        Some(url) => {
            let url = if url == "none" { String::new() } else { url };
            client.set_catalogue(&CatalogueRequest { url }).await?
        }
        None => client.templates().await?,
    };
    found
        .faults
        .iter()
        .try_for_each(|fault| context.out.note(format!("warning: {fault}")))?;
    let mut table = Table::new(["TEMPLATE", "DESCRIPTION"]).prose(&["DESCRIPTION"]);
    for one in &found.templates {
        table.row([&one.name, &one.description].map(Cell::from));
    }
    Ok(if context.json {
        context.out.json(&found)
    } else {
        context.out.table(&table)
    }?)
}

fn failure(code: ErrorCode, text: String, hint: String) -> Failure {
    ClientError::Answered(ErrorBody::new(code, text).with_hint(hint)).into()
}

async fn find(project: &ProjectKey, context: &Context) -> Result<Repository, Failure> {
    let found = context
        .client
        .repositories()
        .await?
        .repositories
        .into_iter()
        .find(|one| one.project == *project);
    found.ok_or_else(|| {
        failure(
            ErrorCode::NoSuchItem,
            format!("project '{project}' is not deployed from git"),
            "`dunlin git ls` lists those that are".to_owned(),
        )
    })
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let mut all = context.client.repositories().await?.repositories;
    all.retain(|one| {
        context
            .namespace
            .iter()
            .all(|namespace| *namespace == one.project.namespace)
    });
    if context.json {
        return Ok(context.out.json(&all)?);
    }
    let query = dunlin_api::ServiceQuery::within(context.namespace.clone());
    let services = context.client.services(&query).await?;
    let mut table = Table::new([
        "PROJECT",
        "REPOSITORY",
        "BRANCH",
        "COMMIT",
        "STATE",
        "REASON",
    ])
    .prose(&["REASON"]);
    for one in &all {
        let ((phase, reason), commit) = (
            one.state(),
            one.runs.first().map_or("-", |run| run.commit.short()),
        );
        let own = services.iter().filter(|service| {
            service.service.namespace() == one.project.namespace
                && service.project.as_ref() == Some(&one.project.name)
        });
        let state = match own.map(|service| service.running).max() {
            None if phase == GitPhase::Deployed => "removed",
            Some(false) if phase == GitPhase::Deployed => "stopped",
            _ => phase.word(),
        };
        table.row(
            [
                one.project.to_string().as_str(),
                &one.url,
                or(&one.branch, "(default)"),
                commit,
                state,
                reason,
            ]
            .map(Cell::from),
        );
    }
    Ok(context.out.table(&table)?)
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

fn show(one: &Repository, context: &mut Context) -> Result<(), Failure> {
    if context.json {
        return Ok(context.out.json(one)?);
    }
    let yes = |is| if is { "yes" } else { "no" };
    for (name, value) in [
        ("repository", one.url.as_str()),
        ("branch", or(&one.branch, "(default)")),
        ("path", &one.path),
        ("host name", &one.http),
        ("sealed files", &one.files.join(", ")),
        (
            "previews",
            &match one.previews.branches.as_str() {
                "" => String::new(),
                branches => format!(
                    "{branches}; at most {}, below {}",
                    one.previews.max, one.previews.domain
                ),
            },
        ),
        ("polled every", &output::age(one.every_ms)),
        ("webhook", yes(one.has_webhook)),
        ("fetched by", one.fetched_by.as_deref().unwrap_or_default()),
        ("rights of", &one.owner),
        ("host access", yes(one.host_access)),
        ("variables", &one.variables.join(", ")),
        ("deploy key", one.deploy_key.as_deref().unwrap_or_default()),
        ("cannot fetch", one.fault.as_deref().unwrap_or_default()),
    ] {
        if !value.is_empty() {
            context.out.line(format!("{name:13} {value}"))?;
        }
    }
    let mut table = Table::new([
        "DEPLOY", "AGE", "COMMIT", "SUBJECT", "NODE", "STATE", "REASON",
    ])
    .prose(&["SUBJECT", "REASON"]);
    for run in &one.runs {
        table.row(
            [
                run.number.to_string().as_str(),
                &context.out.age(run.at),
                run.commit.short(),
                &run.commit.subject,
                &run.node,
                run.phase.word(),
                &run.reason,
            ]
            .map(Cell::from),
        );
    }
    context.out.line("")?;
    Ok(context.out.table(&table)?)
}
