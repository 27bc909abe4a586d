//! Deploys projects from git repositories. [`dunlin_core::git`] decides; the operations here only change records, which
//! the fetching node follows.

mod attempt;
mod build;
pub mod catalogue;
mod dockerfile;
mod keys;
mod log;
pub(crate) mod majority;
mod overlay;
mod poller;
mod previews;
mod program;
mod records;
mod repository;

use std::time::Duration;

use dunlin_api::{
    ChangeResponse, ErrorBody, ErrorCode, NewWebhook, Repository, RepositoryList,
    RepositoryRequest, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, Call, Caller, Failure, owner};
use dunlin_compose::read_variables;
use dunlin_core::engine::Engine;
use dunlin_core::git;
use dunlin_state::desired::Extent;
use dunlin_state::model::{GitPhase, GitQuestion, GitRecord, GitSource, ProjectKey};

use self::records::Secrets;
use crate::Services;

pub use log::{log, serve_log};
pub use majority::state_here;
pub(crate) use poller::Shared;
pub use poller::{follow, poll_here};

/// Each repository takes three of the cluster's secrets.
const MAX_REPOSITORIES: usize = 100;
const MAX_PER_NAMESPACE: usize = 10;

const DEFAULT_POLL_MS: u64 = 60_000;

const NO_FETCHER: &str =
    "no node can fetch it: install git on a node with the role operator or admin";

fn invalid(text: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::Invalid, text)
}

fn refused(text: impl ToString) -> Failure {
    Failure::new(ErrorCode::Refused, text.to_string())
}

fn unknown(project: &ProjectKey) -> Failure {
    Failure::new(
        ErrorCode::NoSuchItem,
        format!("project '{project}' is not deployed from git"),
    )
}

fn shown(engine: &Engine, mut source: GitSource) -> Repository {
    previews::inherit(engine, &mut source);
    let state = git::state(engine.desired(), &source.project);
    let fetcher = git::fetcher(engine, &source.project).and_then(|node| engine.register(node));
    let runs = git::runs(engine.desired(), &state);
    let cut_off = !source.goes_alone(&state) && !engine.git_majority().is_alive();
    let pending = match &state.fault {
        Some((_, tried)) => *tried != source.request,
        None => {
            state.request != source.request
                || state
                    .runs
                    .first()
                    .is_some_and(|run| !run.phase.has_result())
        }
    };
    Repository {
        has_webhook: engine
            .desired()
            .items
            .secrets
            .contains_key(&GitRecord::Webhook.key(&source.project)),
        fetched_by: fetcher.map(|register| register.report.name.clone()),
        pending: pending && fetcher.is_some() && !cut_off,
        fault: match fetcher {
            None => Some(NO_FETCHER.to_owned()),
            Some(_) if cut_off => Some(git::Majority::LACKING.to_owned()),
            Some(_) => state.fault.map(|(reason, _)| reason),
        },
        cut_off: cut_off && fetcher.is_some(),
        deployed: state.deployed.map(|commit| commit.id),
        http: if source.preview_of.is_some() {
            source.previews.host(&source.project)
        } else {
            source.http
        },
        files: source.files,
        previews: source.previews,
        preview_of: source.preview_of,
        runs,
        project: source.project,
        url: source.url,
        branch: source.branch,
        path: source.path,
        every_ms: source.every_ms,
        host_access: source.host_access,
        owner: source.owner.name,
        deploy_key: source.deploy_key,
        variables: source.variables,
    }
}

pub async fn list(context: &Services, call: Call<op::Repositories>) -> Answer<RepositoryList> {
    let caller = call.caller;
    let listed = context.engine.ask(move |engine| {
        let seen =
            git::sources(engine.desired()).filter(|source| caller.sees(&source.project.namespace));
        Vec::from_iter(seen.map(|source| shown(engine, source)))
    });
    let mut repositories = listed.await?;
    repositories.sort_by(|one, other| one.project.cmp(&other.project));
    Ok(RepositoryList { repositories })
}

pub async fn set(context: &Services, call: Call<op::SetRepository>) -> Answer<Repository> {
    let (caller, project, request) = (call.caller, call.target, call.body);
    let _alone = context.git.changes.lock().await;
    let all = context
        .engine
        .ask(|engine| Vec::from_iter(git::sources(engine.desired())))
        .await?;
    let (mut source, mut secrets) = match (
        all.iter().find(|source| source.project == project),
        request.existing,
    ) {
        (None, Some(true)) => return Err(unknown(&project)),
        // An `add` that has never fetched anything may be repeated, as with a token.
        (Some(known), Some(false))
            if request.url.as_ref() != Some(&known.url)
                || !records::read(context, &project).await?.1.runs.is_empty() =>
        {
            return Err(refused(format!(
                "{project} is deployed from {} already: change its settings instead",
                known.url
            )));
        }
        (Some(known), _) => {
            check_no_preview(known)?;
            (known.clone(), records::secrets(context, &project).await?)
        }
        (None, _) => {
            project.check_new().map_err(invalid)?;
            if project.namespace.starts_with("dunlin-") {
                return Err(invalid(
                    "names that begin with 'dunlin-' are the cluster's own",
                ));
            }
            let near = all
                .iter()
                .filter(|source| source.project.namespace == project.namespace);
            if all.len() >= MAX_REPOSITORIES || near.count() >= MAX_PER_NAMESPACE {
                return Err(refused(format!(
                    "a cluster has at most {MAX_REPOSITORIES} repositories, and a namespace {MAX_PER_NAMESPACE}"
                )));
            }
            (
                GitSource {
                    project,
                    every_ms: DEFAULT_POLL_MS,
                    ..GitSource::default()
                },
                Secrets::default(),
            )
        }
    };
    if request.host_access == Some(true) {
        may_open_hosts(context, &caller, &source)?;
    }
    // Otherwise a person could point another's rights at a repository of their own.
    source.owner = owner::of(&context.authority, &caller);
    source.host_access &= may_open_hosts(context, &caller, &source).is_ok();
    apply_checkout(&caller, &request, &mut source, &mut secrets)?;
    apply(request, &mut source, &mut secrets).await?;
    let shown = request_deploy(context, &caller, source, Some(&secrets), false).await?;
    previews::wake(context, &shown.project)
        .await
        .map(|()| shown)
}

fn apply_checkout(
    caller: &Caller,
    request: &RepositoryRequest,
    source: &mut GitSource,
    secrets: &mut Secrets,
) -> Answer<()> {
    source.keeps_commit = true;
    source.commit.clear();
    if let Some(http) = &request.http {
        source.http = http.trim().to_lowercase();
    }
    if let Some(previews) = &request.previews {
        source.previews.clone_from(previews);
    }
    if let Some(text) = &request.preview_variables {
        if text.len() > records::MAX_VARIABLES {
            return Err(invalid("the variables have more than 16 KiB"));
        }
        secrets.preview_variables = read_variables(text).map_err(invalid)?.into_iter().collect();
    }
    for (path, content) in &request.files {
        let path = path.trim_start_matches("./");
        match content {
            Some(text) if data_encoding::BASE64.decode(text.as_bytes()).is_ok() => {
                drop(secrets.files.insert(path.to_owned(), text.clone()))
            }
            Some(_) => {
                return Err(invalid(format!(
                    "the content of '{path:.80}' is not base64"
                )));
            }
            None => drop(secrets.files.remove(path).ok_or_else(|| {
                invalid(format!("the repository has no sealed file '{path:.80}'"))
            })?),
        }
    }
    source.files = secrets.files.keys().cloned().collect();
    let has_previews = !source.previews.branches.is_empty();
    if has_previews && caller.confined().is_some() {
        return Err(Failure::new(
            ErrorCode::Forbidden,
            "each preview gets a new namespace, so only an operator of all namespaces may save a repository with previews",
        ));
    }
    Ok(())
}

fn may_open_hosts(context: &Services, caller: &Caller, source: &GitSource) -> Answer<()> {
    let text = "only an admin, or an operator of all namespaces in one with --host-access, may give a repository access to hosts";
    match context
        .authority
        .directory
        .view()
        .extent(caller, &source.project.namespace)
    {
        Extent::Host => Ok(()),
        Extent::Namespace | Extent::Cluster => Err(Failure::new(ErrorCode::Forbidden, text)),
    }
}

async fn apply(
    request: RepositoryRequest,
    source: &mut GitSource,
    secrets: &mut Secrets,
) -> Answer<()> {
    if let Some(url) = request.url.filter(|url| *url != source.url) {
        // Credentials go only to the repository for which they were given.
        (source.url, source.deploy_key, secrets.token, secrets.key) =
            (url, None, String::new(), String::new());
    }
    for (setting, new) in [
        (&mut source.branch, request.branch),
        (&mut source.path, request.path),
        (&mut secrets.token, request.token),
    ] {
        if let Some(new) = new {
            new.trim().clone_into(setting);
        }
    }
    source.every_ms = request.every_ms.unwrap_or(source.every_ms);
    source.host_access = request.host_access.unwrap_or(source.host_access);
    for name in &request.unset {
        secrets
            .variables
            .remove(name)
            .ok_or_else(|| invalid(format!("the repository has no variable '{name:.80}'")))?;
    }
    if request.variables.len() > records::MAX_VARIABLES {
        return Err(invalid("the variables have more than 16 KiB"));
    }
    secrets
        .variables
        .extend(read_variables(&request.variables).map_err(invalid)?);
    source.variables = secrets.variables.keys().cloned().collect();
    let scheme = source.check().map_err(invalid)?.scheme;
    if !secrets.token.is_empty() && scheme != "https" {
        return Err(invalid(
            "a token needs an address with https://; over SSH, a deploy key takes its place",
        ));
    }
    if secrets.token.contains(char::is_control) {
        return Err(invalid("a token is one line"));
    }
    if scheme != "ssh" && request.private_key.is_some() {
        return Err(invalid(
            "a deploy key needs an SSH address, such as git@HOST:PATH",
        ));
    }
    if scheme == "ssh" && (request.private_key.is_some() || secrets.key.is_empty()) {
        let (private, public) = keys::pair(request.private_key, &source.project)
            .await
            .map_err(invalid)?;
        (secrets.key, source.deploy_key) = (private, Some(public));
    }
    Ok(())
}

async fn request_deploy(
    context: &Services,
    caller: &Caller,
    mut source: GitSource,
    secrets: Option<&Secrets>,
    is_alone: bool,
) -> Answer<Repository> {
    source.request = wall_millis().max(source.request.saturating_add(1));
    source.alone = is_alone.then_some(source.request);
    records::write_source(context, caller, &source, secrets).await?;
    poll_now(context, &source.project).await?;
    Ok(context
        .engine
        .ask(move |engine| shown(engine, source))
        .await?)
}

pub async fn sync(context: &Services, call: Call<op::SyncRepository>) -> Answer<Repository> {
    let _alone = context.git.changes.lock().await;
    let (mut source, state) = records::read(context, &call.target).await?;
    if let Some(number) = call.body.approve {
        let waiting = state
            .runs
            .first()
            .filter(|run| run.number == number && run.phase == GitPhase::Waiting);
        let waiting = waiting.and_then(|run| Some((run.commit.id.clone(), run.question?)));
        let (commit, question) = waiting.ok_or_else(|| {
            refused(format!(
                "deploy {number} of {} does not wait for an approval",
                call.target
            ))
        })?;
        if question == GitQuestion::HostAccess {
            may_open_hosts(context, &call.caller, &source)?;
            source.host_access = true;
        }
        source
            .approved
            .retain(|known| known.0 == commit && known.1 != question);
        source.approved.push((commit, question));
        if state.passed_over.is_none() {
            source.commit.clear();
        }
    } else {
        source.approved.clear();
        source.keeps_commit = false;
        source.commit.clear();
    }
    request_deploy(context, &call.caller, source, None, call.body.alone).await
}

pub async fn remove(
    context: &Services,
    call: Call<op::RemoveRepository>,
) -> Answer<ChangeResponse> {
    let _alone = context.git.changes.lock().await;
    check_no_preview(&records::read(context, &call.target).await?.0)?;
    records::remove(context, &call.caller, &call.target).await?;
    previews::wake(context, &call.target).await?;
    Ok(ChangeResponse { changed: true })
}

fn check_no_preview(source: &GitSource) -> Answer<()> {
    source.preview_of.as_ref().map_or(Ok(()), |of| {
        Err(refused(format!(
            "{} is a preview, and follows its branch and the settings of {of}",
            source.project
        )))
    })
}

pub async fn deploy_commit(context: &Services, call: Call<op::DeployCommit>) -> Answer<Repository> {
    let _alone = context.git.changes.lock().await;
    let source = GitSource {
        commit: call.body.commit,
        chooser: Some(owner::of(&context.authority, &call.caller)),
        approved: Vec::new(),
        ..records::read(context, &call.target).await?.0
    };
    check_no_preview(&source)?;
    if source.commit.is_empty() {
        return Err(invalid("name a commit or a tag"));
    }
    source.check().map_err(invalid)?;
    request_deploy(context, &call.caller, source, None, false).await
}

pub async fn cancel(context: &Services, call: Call<op::CancelDeploy>) -> Answer<Repository> {
    let _alone = context.git.changes.lock().await;
    let (mut source, state) = records::read(context, &call.target).await?;
    if state
        .runs
        .first()
        .is_none_or(|last| last.number != call.body.run || last.phase.has_result())
    {
        return Err(refused(format!(
            "deploy {} of {} is not under way",
            call.body.run, call.target
        )));
    }
    // A request that came during the run would begin it anew.
    (source.cancelled, source.request) = (call.body.run, state.begun_for);
    records::write_source(context, &call.caller, &source, None).await?;
    Ok(context
        .engine
        .ask(move |engine| shown(engine, source))
        .await?)
}

pub async fn webhook(context: &Services, call: Call<op::RepositoryWebhook>) -> Answer<NewWebhook> {
    records::read(context, &call.target).await?;
    let ProjectKey { namespace, name } = &call.target;
    let webhook = new_webhook(context, &format!("{namespace}/{name}/git"))?;
    records::write_webhook(context, &call.caller, &call.target, &webhook.secret).await?;
    Ok(webhook)
}

/// An address below `/webhooks/` and a secret, which is not stored yet.
pub fn new_webhook(context: &Services, path: &str) -> Answer<NewWebhook> {
    let site = context.authority.directory.view().site;
    if site.host.is_empty() {
        let error = ErrorBody::new(
            ErrorCode::Refused,
            "webhooks are served beside the panel, which has no host name yet",
        );
        return Err(Failure(
            error.with_hint("give it one with `dunlin panel publish HOST`"),
        ));
    }
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(refused)?;
    Ok(NewWebhook {
        url: format!("https://{}/webhooks/{path}", site.host),
        secret: data_encoding::BASE64URL_NOPAD.encode(&secret),
    })
}

/// Has the fetching node poll a repository now. Returns whether there is such a node.
pub async fn poll_now(context: &Services, project: &ProjectKey) -> Answer<bool> {
    let asked = project.clone();
    let to = context.engine.ask(move |engine| {
        engine
            .register(git::fetcher(engine, &asked)?)
            .map(|register| Destination::of(register))
    });
    match to.await? {
        None => return Ok(false),
        Some(to) if to.node == context.node => poll_here(context, project.clone()),
        Some(to) => {
            // If the node is lost, the next one begins with a poll.
            let asked = context.streams.ask::<()>(
                to.node,
                to.address,
                Question::PollRepository,
                project,
                Duration::from_secs(2),
            );
            let _lost = asked.await;
        }
    }
    Ok(true)
}
