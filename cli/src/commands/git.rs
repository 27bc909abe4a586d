//! `dunlin git`

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::{
    ErrorBody, ErrorCode, Exit, GitLogQuery, GitPhase, ProjectKey, Repository, RepositoryRequest,
    SyncRequest,
};
use dunlin_compose::write_variables;

use super::operation;
use super::project::key;
use super::user::{millis, report};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{self, Cell, Table};
use crate::progress::{self, Target, WaitArgs};
use crate::words;

/// Lines of its log that a failed deploy prints.
const LAST_LINES: usize = 20;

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
    },
    /// Deploy the newest commit now, even if it has failed or was rolled back
    Sync(Waiting),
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
        GitCommand::Sync(args) => return sync(&args, false, context).await,
        GitCommand::Approve(args) => return sync(&args, true, context).await,
        GitCommand::Ls => list(context).await?,
        GitCommand::Show(Name { name }) => {
            show(&find(&key(&name, context)?, context).await?, context)?
        }
        GitCommand::Log { name, deploy } => {
            let log = context
                .client
                .repository_log(&key(&name, context)?, &GitLogQuery { run: deploy })
                .await?;
            match context.json {
                true => context.out.json(&log)?,
                false => log
                    .text
                    .lines()
                    .try_for_each(|line| context.out.line(line))?,
            }
        }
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
            let answer = context.client.remove_repository(&project).await?;
            report(
                context,
                &answer,
                &format!("{name} is no longer deployed from git; its services stay"),
            )?;
        }
    }
    Ok(Exit::Ok)
}

async fn set(
    name: &str,
    request: RepositoryRequest,
    settings: Settings,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let request = RepositoryRequest {
        branch: settings.branch,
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
    let repository = operation::perform(&context.client, async |client| {
        client.set_repository(&project, &request).await
    })
    .await?;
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

/// Waits for the result of a requested deploy, and then for its rollout.
async fn follow(
    mut repository: Repository,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let (project, began) = (repository.project.clone(), Instant::now());
    let last = repository.runs.first().cloned();
    if let Some(node) = &repository.fetched_by {
        let text = format!("{node} fetches and deploys {}", repository.url);
        if wait.detach {
            report(context, &repository, &text)?;
            return Ok(Exit::Ok);
        }
        context.out.note(text)?;
    }
    while repository.pending {
        if !wait.timeout.is_zero() && began.elapsed() > wait.timeout {
            return Err(failure(
                ErrorCode::Timeout,
                format!("timed out; the deploy of {project} goes on"),
                format!("`dunlin git show {project}` shows its result"),
            ));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        repository = find(&project, context).await?;
    }
    // After a deploy with --alone, later commits wait again.
    let has_ended = repository
        .runs
        .first()
        .is_some_and(|run| run.phase.has_result() && Some(run) != last.as_ref());
    if repository.cut_off && has_ended {
        (repository.cut_off, repository.fault) = (false, None);
    }
    tell_result(&repository, context).await?;
    let own = context
        .client
        .projects()
        .await?
        .projects
        .into_iter()
        .filter(|one| one.project == project);
    progress::wait(
        &Vec::from_iter(own.flat_map(|one| one.services).map(Target::new)),
        wait,
        context,
    )
    .await
}

/// Fails unless the last commit is deployed.
async fn tell_result(repository: &Repository, context: &mut Context) -> Result<(), Failure> {
    let project = &repository.project;
    if repository.cut_off {
        return Err(failure(
            ErrorCode::Refused,
            format!("the deploy of {project} waits: {}", repository.state().1),
            format!(
                "start or remove the lost nodes; if they are off, `dunlin git sync {project} --alone` deploys without them"
            ),
        ));
    }
    let Some(run) = repository
        .runs
        .first()
        .filter(|_| repository.fault.is_none())
    else {
        let hint = format!(
            "the cluster keeps trying; `dunlin git update {project}` changes the settings, and `dunlin git rm {project}` ends it"
        );
        return Err(failure(
            ErrorCode::Refused,
            format!("cannot fetch {}: {}", repository.url, repository.state().1),
            hint,
        ));
    };
    let commit = run.commit.short();
    if run.phase == GitPhase::Waiting {
        return Err(failure(
            ErrorCode::Refused,
            format!("commit {commit} needs approval: {}", run.reason),
            format!("`dunlin git approve {project}` lets it go on"),
        ));
    }
    if run.phase != GitPhase::Deployed {
        let log = context
            .client
            .repository_log(
                project,
                &GitLogQuery {
                    run: Some(run.number),
                },
            )
            .await
            .unwrap_or_default()
            .text;
        log.lines()
            .skip(log.lines().count().saturating_sub(LAST_LINES))
            .try_for_each(|line| context.out.note(line))?;
        return Err(failure(
            ErrorCode::Refused,
            format!("commit {commit} was not deployed: {}", run.reason),
            format!("push a fix; `dunlin git log {project}` has the whole log"),
        ));
    }
    context
        .out
        .note(format!("commit {commit}: {}", run.commit.subject))?;
    if !run.reason.is_empty() {
        context.out.note(format!("warning: {}", run.reason))?;
    }
    Ok(())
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
        table.row(
            [
                one.project.to_string().as_str(),
                &one.url,
                or(&one.branch, "(default)"),
                commit,
                phase.word(),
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
