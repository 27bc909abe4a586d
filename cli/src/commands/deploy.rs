//! `dunlin deploy`

pub(super) mod build;
mod checkout;
mod draft;
mod file;
mod files;
mod identity;
pub(super) mod images;
pub(super) mod logins;
pub(super) mod objects;
mod recall;
mod release;
mod report;
mod seeds;
mod send;
pub(super) mod takeover;
mod transfer;

use clap::{Args, ValueEnum};
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{
    ChangedSecrets, Decision, DeployedService, ErrorCode, Exit, ServiceChange, SubmissionAnswer,
    UpdateRequest,
};
use dunlin_compose as compose;
use dunlin_deploy::{Options, services_of};
use dunlin_state::model::ServiceKey;

use super::operation;
use super::sharing::{self, Accepted, ShareArgs};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

pub(super) use build::LocalImage;
pub(super) use draft::Draft;
pub(super) use file::{
    FileArgs, FileOptions, look, look_as_written, look_at_names, project_variables,
};
pub(crate) use file::{namespace_here, project_here};
pub(super) use recall::recall;
pub(super) use report::wait;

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
    /// When images are built.
    #[command(flatten)]
    pub build: build::BuildFlags,
}

impl ScopeArgs {
    fn chosen(&self) -> FileArgs {
        self.file.only(&self.only, !self.no_deps)
    }

    pub(super) async fn draft(
        &self,
        options: Options,
        context: &mut Context,
    ) -> Result<Draft, Failure> {
        let options = Options {
            remove_orphans: self.remove_orphans,
            canary: self.canary.clone(),
            pull: self.pull.when(),
            build: self.build.when(),
            secrets: self
                .keep_secrets
                .then_some(ChangedSecrets::Keep)
                .or(self.replace_secrets.then_some(ChangedSecrets::Replace)),
            ..options
        };
        let file = Box::pin(recall(&self.chosen(), context)).await?;
        Draft::of_file(file, options, context)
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
        return dry_run(args, context).await;
    }
    match deploy(args, context).await {
        Err(Failure::Client(ClientError::Answered(mut body)))
            if body.code == ErrorCode::Forbidden && context.namespace.is_none() =>
        {
            let text =
                "if your role is for another namespace, `-n NAMESPACE` deploys into that one";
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
        is_fresh: args.takeover.fresh,
        ..Options::default()
    };
    let mut draft = args.scope.draft(options, context).await?;
    let decision = draft.decide(context).await?;
    let docker = match draft.as_decided(&decision) {
        Some(project) if !args.takeover.fresh => {
            takeover::offer(&project, &args.takeover, context).await?
        }
        _ => takeover::Takeover::default(),
    };
    if !decision.hooks.is_empty() {
        let names = Vec::from_iter(decision.hooks.iter().map(ServiceKey::name)).join(", ");
        context.out.note(format!(
            "the deploy waits for the hook {names} before it changes anything else"
        ))?;
    }
    let answer = tokio::select! {
        answer = Box::pin(write(&mut draft, &decision, docker, args, context)) => Some(answer?),
        _ = tokio::signal::ctrl_c(), if !decision.hooks.is_empty() => None,
    };
    let Some(answer) = answer else {
        context.out.note("the node continues the deploy once the hooks have succeeded; `dunlin stop HOOK` ends it")?;
        return Ok(Exit::Interrupted);
    };
    match answer {
        SubmissionAnswer::Halted(halted) => report::halted(&halted, &decision, context).await,
        answer => {
            report::deployed(&draft::written(answer)?, &decision.request, args, context).await
        }
    }
}

/// Deploys in place of the project's Docker Compose containers, which are on this machine. They start again if the deploy
/// fails.
async fn write(
    draft: &mut Draft,
    decision: &Decision,
    docker: takeover::Takeover,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<SubmissionAnswer, Failure> {
    draft.prepare(decision, &docker, context).await?;
    let mut writers = docker.services().to_vec();
    let taken = docker.begin(args.wait.timeout(), context).await?;
    match draft.write(&args.wait, context).await {
        Ok(answer) => {
            let orphans = decision
                .project
                .orphans
                .iter()
                .filter(|_| args.scope.remove_orphans);
            let named = Vec::from_iter(
                decision
                    .request
                    .services
                    .iter()
                    .map(|one| &one.service)
                    .chain(orphans),
            );
            writers.retain(|key| !named.contains(&key));
            for key in &writers {
                context.client.start(key).await?;
            }
            taken.keep(context).map(|()| answer)
        }
        Err(failure) => taken.give_back(context).await.and(Err(failure)),
    }
}

async fn dry_run(args: &DeployArgs, context: &mut Context) -> Result<Exit, Failure> {
    let mut file = args.scope.chosen();
    // Otherwise a dry run needs no cluster.
    if file.options.project_name.is_some() {
        file = Box::pin(recall(&file, context)).await?;
    }
    let project = look_as_written(&file, context)?;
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

fn targets(deployed: impl IntoIterator<Item = DeployedService>) -> Vec<Target> {
    let deployed = deployed.into_iter();
    deployed
        .map(|s| Target::new(s.service).of_revision(s.revision))
        .collect()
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
        operation::patient(client).update(&request).await
    };
    let report = sharing::send(accepted, context, send).await?;
    for note in report.notes {
        context.out.note(note)?;
    }
    let targets = targets(report.services).into_iter().map(match change {
        ServiceChange::Restart { .. } => Target::of_restart,
        _ => std::convert::identity,
    });
    progress::wait(&Vec::from_iter(targets), wait, context).await
}
