//! `dunlin deploy`

mod build;
mod decider;
mod file;
mod files;
pub(super) mod images;
mod items;
mod logins;
pub(super) mod once;
mod orphans;
mod send;
mod snapshot;
mod takeover;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{DeployRequest, DeployService, DeployedService, ErrorCode, Exit};
use dunlin_compose as compose;
use dunlin_deploy::{Deployment, Options, not_replaced, services_of};
use dunlin_state::model::ServiceKey;

use super::sharing::{self, ShareArgs};
use super::{end, http_proxy};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

pub(super) use build::LocalImage;
pub(super) use decider::Decider;
pub(crate) use file::namespace_here;
pub(super) use file::{FileArgs, FileOptions, look};
pub(super) use orphans::ended;

/// The most services in one request: few enough for one change of the document, unless they are very large.
const MAX_PART: usize = 100;

/// What to deploy. `plan` takes the same arguments as `deploy`.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// The Compose file options.
    #[command(flatten)]
    pub file: FileArgs,
    /// Update only the first N replicas of each service until `dunlin rollout promote` or `abort`
    #[arg(long, value_name = "N")]
    pub canary: Option<u32>,
    /// Deploy only this service and its dependencies; other services stay as they are
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    pub only: Vec<String>,
    /// With --only, leave out the dependencies
    #[arg(long, requires = "only")]
    pub no_deps: bool,
    /// Remove services of the project that are no longer in the file
    #[arg(long)]
    pub remove_orphans: bool,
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
            canary: self.canary,
            pull: self.pull.when(),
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
        ..Options::default()
    };
    let mut decider = args.scope.decider(options, context).await?;
    let deployment = decider.decide(context).await?;
    let known = (&args.takeover, &decider.snapshot);
    let docker = takeover::offer(&deployment.project, known, context).await?;
    let is_simple = deployment.stops.is_empty() && !docker.is_any();
    let mut deployment = decider.prepare(deployment, context).await?;
    let deployed = match replace(&deployment, docker, &args.wait, context).await {
        Err(Failure::Client(ClientError::Answered(body)))
            if body.code == ErrorCode::Conflict && is_simple =>
        {
            // Another deploy has changed the cluster in the meantime.
            deployment = decider.renew(context).await?;
            let nothing = takeover::Takeover::default();
            replace(&deployment, nothing, &args.wait, context).await?
        }
        deployed => deployed?,
    };
    let is_wanted = |deployed: &DeployedService| {
        let mut services = deployment.request.services.iter();
        services.any(|one| !one.stopped && one.service == deployed.service)
    };
    let targets = targets(deployed.into_iter().filter(is_wanted)).into_iter();
    let targets: Vec<Target> = targets
        .map(|one| one.new_unless_in(&decider.snapshot))
        .collect();
    let client = context.client.clone();
    if !args.scope.remove_orphans {
        let (ended, kept) = tokio::join!(
            progress::wait(&targets, &args.wait, context),
            items::keep(deployment.files.as_ref(), &client)
        );
        items::report_kept(kept, context)?;
        http_proxy::report(&deployment.request, context).await?;
        return ended;
    }
    let (exit, left, kept) = tokio::join!(
        progress::wait(&targets, &args.wait, context),
        orphans::remove(&deployment.orphans, &targets, &args.wait, &client),
        items::keep(deployment.files.as_ref(), &client)
    );
    items::report_kept(kept, context)?;
    let left = left?;
    orphans::report_removed(&deployment.orphans, context)?;
    let removed = end::report(&left, context)?;
    http_proxy::report(&deployment.request, context).await?;
    Ok(match exit? {
        Exit::Ok => removed,
        exit => exit,
    })
}

/// Deploys in place of the services that have left the file and of the project's Docker Compose containers. Both are
/// started again if the deploy fails.
async fn replace(
    deployment: &Deployment,
    docker: takeover::Takeover,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Vec<DeployedService>, Failure> {
    let request = &deployment.request;
    if !deployment.stops.is_empty() || docker.is_any() {
        // Plan first, so that no running service is stopped for a deploy that would be refused.
        context.client.plan(request).await?;
    }
    let writers = docker.services().to_vec();
    let stops = [&deployment.stops[..], &writers].concat();
    orphans::stop(&stops, wait.timeout, context).await?;
    let deployed = match orphans::hand_on(&deployment.copies, context).await {
        Ok(()) => take_over(request, docker, context).await,
        Err(failure) => Err(failure),
    };
    let left = match &deployed {
        Ok(all) => {
            let is_deployed = |key: &&ServiceKey| all.iter().any(|one| one.service == **key);
            writers
                .iter()
                .filter(|key| !is_deployed(key))
                .cloned()
                .collect()
        }
        Err(Failure::Client(ClientError::Answered(body)))
            if body.code == ErrorCode::Conflict && !stops.is_empty() =>
        {
            let now = snapshot::take(&deployment.project.namespace, context).await?;
            not_replaced(&stops, request, &now)
        }
        Err(_) => stops,
    };
    orphans::start(&left, context).await?;
    deployed
}

async fn take_over(
    request: &DeployRequest,
    docker: takeover::Takeover,
    context: &mut Context,
) -> Result<Vec<DeployedService>, Failure> {
    let taken = docker.begin(context).await?;
    match send_all(request, context).await {
        Ok(deployed) => {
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
    let project = look(&args.scope.chosen(), context)?;
    for warning in &project.warnings {
        context.out.note(warning.to_string())?;
    }
    let mut services = services_of(&project);
    for service in &mut services {
        service.canary = args.scope.canary;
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
    http_proxy::report(request, context).await?;
    Ok(ended)
}

fn targets(deployed: impl IntoIterator<Item = DeployedService>) -> Vec<Target> {
    let deployed = deployed.into_iter();
    deployed
        .map(|s| Target::new(s.service).of_revision(s.revision))
        .collect()
}

/// Fails if the daemon would refuse the request, and returns whether the user has agreed that replicas share data. Only
/// the first change of a large deploy is checked, because the daemon limits the size of a request.
async fn check(request: &DeployRequest, context: &mut Context) -> Result<bool, Failure> {
    let mut first = request.clone();
    first.services.truncate(MAX_PART);
    let question = match context.client.plan(&first).await {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::TooLarge => None,
        planned => planned?.question,
    };
    match question.filter(|_| !request.share_data) {
        Some(body) => sharing::ask(body, context).map(|()| true),
        None => Ok(request.share_data),
    }
}

/// Sends services as one change, or as several where one would be too large.
pub(super) async fn send_all(
    request: &DeployRequest,
    context: &mut Context,
) -> Result<Vec<DeployedService>, Failure> {
    let parts = request.services.chunks(MAX_PART).rev();
    // A stack: the last part is sent next.
    let mut left: Vec<&[DeployService]> = parts.collect();
    let mut deployed = Vec::new();
    while let Some(part) = left.pop() {
        let services = part.to_vec();
        let of_part = |key: &ServiceKey| part.iter().any(|service| service.service == *key);
        let decided_on = request.decided_on.iter().filter(|(key, _)| of_part(key));
        let decided_on = decided_on.map(|(key, revision)| (key.clone(), revision.clone()));
        let decided_on: BTreeMap<ServiceKey, Option<String>> = decided_on.collect();
        let is_first = deployed.is_empty();
        let send = async |client: &Client, share_data| {
            let services = services.clone();
            let request = DeployRequest {
                services,
                share_data,
                decided_on: decided_on.clone(),
                // Once a part is written, the rest must follow.
                project: request.project.clone().filter(|_| is_first),
            };
            client.deploy(&request).await
        };
        match sharing::send(request.share_data, context, send).await {
            Ok(answer) => deployed.extend(answer.services),
            Err(Failure::Client(ClientError::Answered(body)))
                if body.code == ErrorCode::TooLarge && part.len() > 1 =>
            {
                let (first, second) = part.split_at(part.len() / 2);
                left.extend([second, first]);
            }
            Err(error) => {
                if !deployed.is_empty() {
                    let (done, all) = (deployed.len(), request.services.len());
                    let note = format!("{done} of {all} services are deployed, the others not");
                    context.out.note(note)?;
                }
                return Err(error);
            }
        }
    }
    Ok(deployed)
}
