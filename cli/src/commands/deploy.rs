//! `dunlin deploy`

mod build;
mod decider;
mod file;
mod files;
mod hooks;
pub(super) mod images;
mod items;
mod logins;
pub(super) mod objects;
pub(super) mod once;

mod seeds;
mod send;
mod snapshot;
pub(super) mod takeover;
#[cfg(test)]
mod tests;
mod transfer;

use std::ops::ControlFlow;

use clap::{Args, ValueEnum};
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{
    ChangedSecrets, DeployReport, DeployRequest, DeployedService, ErrorCode, Exit, ReplaceRequest,
    ServiceChange, UpdateRequest,
};
use dunlin_compose as compose;
use dunlin_deploy::{Deployment, Options, services_of};
use dunlin_state::model::ServiceKey;

use super::sharing::Accepted;
use super::sharing::{self, ShareArgs};
use super::{end, operation, status};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

pub(super) use build::LocalImage;
pub(super) use decider::Decider;
pub(crate) use file::namespace_here;
pub(super) use file::{FileArgs, FileOptions, look};

/// The most services in one request: few enough for one change of the document, unless they are very large.
const MAX_PART: usize = 100;

/// What to deploy. `plan` takes the same arguments as `deploy`.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// The Compose file options.
    #[command(flatten)]
    pub file: FileArgs,
    /// Update only the first N replicas of each service, or the nodes that meet a constraint, until
    /// `dunlin rollout promote` or `abort`
    #[arg(long, value_name = "N|CONSTRAINT")]
    pub canary: Option<dunlin_state::model::Canary>,
    /// Deploy only this service and its dependencies; other services stay as they are
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    pub only: Vec<String>,
    /// With --only, leave out the dependencies
    #[arg(long, requires = "only")]
    pub no_deps: bool,
    /// Remove services of the project that are no longer in the file
    #[arg(long)]
    pub remove_orphans: bool,
    /// Keep the stored values of Secrets in Kubernetes' manifests, for charts that make new passwords each time
    #[arg(long, conflicts_with = "replace_secrets")]
    pub keep_secrets: bool,
    /// Store changed values of Secrets in Kubernetes' manifests, in place of the stored ones
    #[arg(long)]
    pub replace_secrets: bool,
    /// The pull policy.
    #[command(flatten)]
    pub pull: images::PullArgs,
}

impl ScopeArgs {
    fn chosen(&self) -> FileArgs {
        self.file.only(&self.only, !self.no_deps)
    }

    pub(super) async fn decider(
        &self,
        options: Options,
        context: &mut Context,
    ) -> Result<Decider, Failure> {
        let options = Options {
            remove_orphans: self.remove_orphans,
            canary: self.canary.clone(),
            pull: self.pull.when(),
            secrets: self
                .keep_secrets
                .then_some(ChangedSecrets::Keep)
                .or(self.replace_secrets.then_some(ChangedSecrets::Replace)),
            ..options
        };
        Decider::of_file(self.chosen(), options, context).await
    }
}

/// Arguments of `dunlin deploy`.
#[derive(Debug, Args)]
pub struct DeployArgs {
    /// The file and its services.
    #[command(flatten)]
    pub scope: ScopeArgs,
    /// Print the parsed file as JSON and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The output format of --dry-run
    #[arg(long, value_enum, default_value_t = Format::Specs, requires = "dry_run")]
    pub format: Format,
    /// Confirmation of shared volumes.
    #[command(flatten)]
    pub share: ShareArgs,
    /// Options for taking the project over from Docker Compose.
    #[command(flatten)]
    pub takeover: takeover::TakeoverArgs,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// The output formats of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// The specifications that the cluster would get
    Specs,
    /// The canonical model of `docker compose config`
    Compose,
}

/// Reads the file, deploys its services, and waits until they are ready.
pub async fn run(args: &DeployArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.dry_run {
        return dry_run(args, context);
    }
    match deploy(args, context).await {
        Err(Failure::Client(ClientError::Answered(mut body)))
            if body.code == ErrorCode::Forbidden && context.namespace.is_none() =>
        {
            let text = "`-n NAMESPACE` deploys into a namespace that you may change";
            let more = body.hint.map(|hint| format!("; or {hint}"));
            body.hint = Some(format!("{text}{}", more.unwrap_or_default()));
            Err(ClientError::Answered(body).into())
        }
        ended => ended,
    }
}

async fn deploy(args: &DeployArgs, context: &mut Context) -> Result<Exit, Failure> {
    let options = Options {
        share_data: args.share.yes,
        accept: args.share.risks.list(),
        ..Options::default()
    };
    let mut decider = args.scope.decider(options, context).await?;
    let deployment = decider.decide(context).await?;
    let deployment = match Box::pin(hooks::run(deployment, &mut decider, args, context)).await? {
        ControlFlow::Continue(rest) => rest,
        ControlFlow::Break(exit) => return Ok(exit),
    };
    let known = (&args.takeover, &decider.snapshot);
    let docker = takeover::offer(&deployment.project, known, context).await?;
    decider.brings_data = docker.is_any();
    let (deployment, deployed) =
        Box::pin(write(&mut decider, deployment, docker, args, context)).await?;
    let is_wanted = |deployed: &DeployedService| {
        let mut services = deployment.request.services.iter();
        services.any(|one| !one.stopped && one.service == deployed.service)
    };
    let targets = targets(deployed.into_iter().filter(is_wanted)).into_iter();
    let targets: Vec<Target> = targets
        .map(|one| one.new_unless_in(&decider.snapshot))
        .collect();
    let client = context.client.clone();
    let unstored = deployment
        .files
        .as_ref()
        .filter(|_| deployment.project.origin.basis.is_none());
    let (exit, kept) = tokio::join!(
        progress::wait(&targets, &args.wait, context),
        items::keep(unstored, &client)
    );
    match targets.is_empty() {
        true => items::report_stored(&deployment.project, kept, context)?,
        false => items::report_kept(kept, context)?,
    }
    let removed = report_orphans(&deployment, args, context).await?;
    if matches!(exit, Ok(Exit::Failed)) {
        items::report_new_secrets(&deployment.project, &decider, context)?;
    }
    let waited = Some(exit?).filter(|_| !args.wait.detach);
    let exit = status::report(&deployment.request, waited, context).await?;
    if !args.wait.detach && exit == Exit::Ok {
        super::volume::standby::report(&deployment.request, args.wait.timeout, context).await?;
        status::report_data_risks(&deployment.request, context).await?;
    }
    Ok(match exit {
        Exit::Ok => removed,
        exit => exit,
    })
}

async fn report_orphans(
    deployment: &Deployment,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if !args.scope.remove_orphans || deployment.orphans.is_empty() {
        return Ok(Exit::Ok);
    }
    let names: Vec<&str> = deployment.orphans.iter().map(ServiceKey::name).collect();
    context.out.note(format!(
        "removed, since the file does not name them: {}",
        names.join(", ")
    ))?;
    match args.wait.detach {
        true => Ok(Exit::Ok),
        false => end::report(
            &end::listed(&deployment.orphans, &context.client).await?,
            context,
        ),
    }
}

/// Prepares and writes the deploy, and decides it again if another one has changed the cluster in the meantime.
async fn write(
    decider: &mut Decider,
    mut deployment: Deployment,
    mut docker: takeover::Takeover,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<(Deployment, Vec<DeployedService>), Failure> {
    let attempts = match deployment.project.origin.basis {
        _ if docker.is_any() => 1,
        Some(_) => objects::ATTEMPTS,
        None => 2,
    };
    let mut attempt = 1;
    loop {
        let written = async {
            deployment = decider.prepare(deployment.clone(), context).await?;
            replace(&deployment, std::mem::take(&mut docker), args, context).await
        };
        let written = written.await;
        match written {
            Err(Failure::Client(ClientError::Answered(body)))
                if body.code == ErrorCode::Conflict && attempt < attempts =>
            {
                objects::give_way(attempt - 1).await;
                attempt += 1;
                let renames = !deployment.stops.is_empty();
                deployment = decider.renew(context).await?;
                // If that was not the same rename, the user must see what would be stopped now.
                if renames && !deployment.stops.is_empty() {
                    return Err(ClientError::Answered(body).into());
                }
            }
            deployed => return Ok((deployment, deployed?)),
        }
    }
}

/// Deploys in place of the services that have left the file and of the project's Docker Compose containers. The daemon
/// handles the former; the containers are on this machine. Both are started again if the deploy fails.
async fn replace(
    deployment: &Deployment,
    docker: takeover::Takeover,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<Vec<DeployedService>, Failure> {
    let orphans = deployment
        .orphans
        .iter()
        .filter(|_| args.scope.remove_orphans);
    let mut request = ReplaceRequest {
        fresh: args.takeover.fresh,
        files: objects::files_of(deployment),
        deploy: deployment.request.clone(),
        stops: deployment.stops.clone(),
        copies: deployment.copies.clone(),
        orphans: orphans.cloned().collect(),
        at_once: args.wait.detach,
        timeout_ms: Some(operation::millis(args.wait.timeout)),
    };
    if request.fresh {
        request.deploy.accept += &takeover::leaving_folders(&deployment.project, context).await?;
    }
    if docker.is_any() {
        // Plan first, so that nothing is stopped for a deploy that would be refused.
        match context.client.plan(&request.deploy).await {
            Err(error) if may_lack_data(&error) => {}
            planned => drop(planned?),
        }
    }
    let mut writers = docker.services().to_vec();
    let taken = docker.begin(args.wait.timeout, context).await?;
    match submit(&request, context).await {
        Ok(deployed) => {
            writers.retain(|key| {
                !request.stops.contains(key)
                    && !request.orphans.contains(key)
                    && deployed.iter().all(|one| one.service != *key)
            });
            for key in &writers {
                context.client.start(key).await?;
            }
            taken.keep(context)?;
            Ok(deployed)
        }
        Err(failure) => {
            taken.give_back(context).await?;
            Err(failure)
        }
    }
}

fn dry_run(args: &DeployArgs, context: &mut Context) -> Result<Exit, Failure> {
    let project = file::look_as_written(&args.scope.chosen(), context)?;
    if project.origin.is_manifests && matches!(args.format, Format::Compose) {
        return Err(Failure::usage(
            "a Compose file cannot say all that manifests do; leave --format out",
        ));
    }
    for warning in &project.warnings {
        context.out.note(warning.to_string())?;
    }
    let mut services = services_of(&project);
    for service in &mut services {
        service.canary.clone_from(&args.scope.canary);
    }
    match args.format {
        Format::Specs => context.out.json(&services)?,
        Format::Compose => context
            .out
            .json(&compose::InOrder(&compose::canonical(&project)))?,
    }
    Ok(Exit::Ok)
}

/// Deploys the services and waits until they are ready.
pub(super) async fn send(
    request: &DeployRequest,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let deployed = send_all(request, context).await?;
    let ended = progress::wait(&targets(deployed), wait, context).await?;
    status::report(request, (!wait.detach).then_some(ended), context).await
}

fn targets(deployed: impl IntoIterator<Item = DeployedService>) -> Vec<Target> {
    let deployed = deployed.into_iter();
    deployed
        .map(|s| Target::new(s.service).of_revision(s.revision))
        .collect()
}

/// Fails if the daemon would refuse the request, and returns the risks that the user has accepted. Only
/// the first change of a large deploy is checked, because the daemon limits the size of a request.
async fn check(
    request: &DeployRequest,
    brings_data: bool,
    context: &mut Context,
) -> Result<Accepted, Failure> {
    let accepted = Accepted::new(request.share_data, request.accept.clone());
    if request.services.is_empty() {
        return Ok(accepted);
    }
    let mut first = request.clone();
    first.services.truncate(MAX_PART);
    let question = match context.client.plan(&first).await {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::TooLarge => None,
        Err(error) if brings_data && may_lack_data(&error) => None,
        planned => planned?.question,
    };
    match question.filter(|body| !accepted.covers(body)) {
        Some(body) => accepted.confirm(body, context),
        None => Ok(accepted),
    }
}

/// A volume that has a backup and no data yet is a conflict, which a takeover ends. If the conflict is another one, the
/// deploy itself is refused, and the takeover is undone.
fn may_lack_data(error: &ClientError) -> bool {
    matches!(error, ClientError::Answered(body) if body.code == ErrorCode::Conflict)
}

pub(super) async fn send_all(
    request: &DeployRequest,
    context: &mut Context,
) -> Result<Vec<DeployedService>, Failure> {
    let request = ReplaceRequest {
        deploy: request.clone(),
        ..ReplaceRequest::default()
    };
    submit(&request, context).await
}

async fn submit(
    request: &ReplaceRequest,
    context: &mut Context,
) -> Result<Vec<DeployedService>, Failure> {
    let count = request.deploy.services.len();
    let is_one_step = (1..=MAX_PART).contains(&count)
        && !request.fresh
        && request.files.is_none()
        && request.stops.is_empty()
        && request.copies.is_empty()
        && request.orphans.is_empty();
    let send = async |client: &Client, accepted: Accepted| {
        let mut request = request.clone();
        (request.deploy.share_data, request.deploy.accept) = (accepted.share_data, accepted.risks);
        // Nodes of all versions have this route.
        if is_one_step {
            match client.deploy(&request.deploy).await {
                Err(ClientError::Answered(body))
                    if body.code == ErrorCode::TooLarge && count > 1 => {}
                answer => {
                    return answer.map(|answer| DeployReport {
                        services: answer.services,
                        notes: answer.notes,
                        ..DeployReport::default()
                    });
                }
            }
        }
        operation::perform(client, async |client| client.replace(&request).await).await
    };
    let accepted = Accepted::new(request.deploy.share_data, request.deploy.accept.clone());
    let report = sharing::send(accepted, context, send).await?;
    for note in report.notes {
        context.out.note(note)?;
    }
    Ok(report.services)
}

/// Has the daemon change the services' present specifications, and waits until they are ready.
pub(super) async fn update(
    services: Vec<ServiceKey>,
    change: ServiceChange,
    accepted: Accepted,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let send = async |client: &Client, accepted: Accepted| {
        let request = UpdateRequest {
            services: services.clone(),
            change: change.clone(),
            share_data: accepted.share_data,
            accept: accepted.risks,
        };
        operation::perform(client, async |client| client.update(&request).await).await
    };
    let report = sharing::send(accepted, context, send).await?;
    for note in report.notes {
        context.out.note(note)?;
    }
    let mut targets = targets(report.services);
    if matches!(change, ServiceChange::Revision(_)) {
        targets = targets.into_iter().map(Target::of_rollback).collect();
    }
    progress::wait(&targets, wait, context).await
}
