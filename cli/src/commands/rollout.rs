//! `dunlin rollout` and `dunlin rollback`

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::{
    ErrorBody, ErrorCode, Exit, RolloutRequest, RolloutStatus, RolloutStep, ServiceChange,
    UndoRequest,
};

use dunlin_state::model::{INSTANCE_MARK, Phrase, ServiceKey};

use super::sharing::{self, AcceptArgs, Accepted};
use super::{deploy, diff, show};
use crate::context::Context;
use crate::context::names::Jobs;
use crate::failure::Failure;
use crate::progress::{self, Own, Target, WaitArgs};

/// Arguments of `dunlin rollout`.
#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// The subcommand
    #[command(subcommand)]
    pub step: Step,
}

/// Subcommands for rollouts.
#[derive(Debug, Subcommand)]
pub enum Step {
    /// Show the rollout's progress
    Status(Service),
    /// Pause the rollout, or hold one site at its version
    Pause(Service),
    /// Resume the rollout and disregard its earlier failures, or release one site
    Resume(Service),
    /// Update all replicas to the canary's revision
    Promote {
        /// The service.
        #[command(flatten)]
        service: Service,
        /// Add only the nodes that meet this constraint to the canary
        #[arg(long, value_name = "CONSTRAINT")]
        to: Option<String>,
        /// Options for waiting.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Return to the previous revision
    Abort {
        /// The service.
        #[command(flatten)]
        service: Service,
        /// The accepted risks.
        #[command(flatten)]
        risks: AcceptArgs,
    },
    /// The same as `dunlin restart`
    Restart(super::restart::RestartArgs),
    /// The same as `dunlin rollback`
    Undo(RollbackArgs),
}

/// The service of a rollout.
#[derive(Debug, Args)]
pub struct Service {
    /// The service, or all services at one site: shop--at-berlin
    pub service: String,
}

/// Arguments of `dunlin rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The service to roll back, or a removed service, project or volume to bring back
    pub service: String,
    /// Return to this revision from `dunlin diff SERVICE --list`; a unique prefix is enough
    #[arg(long, value_name = "REVISION")]
    pub to: Option<String>,
    /// Bring back the copy of a volume with this id from `dunlin volume history`
    #[arg(long, value_name = "ID", conflicts_with = "to")]
    pub at: Option<String>,
    /// The accepted risks.
    #[command(flatten)]
    pub risks: AcceptArgs,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub async fn run(args: &RolloutArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (mut accepted, mut group) = (&AcceptArgs::default(), "");
    let (service, step) = match &args.step {
        Step::Restart(args) => return super::restart::run(args, context).await,
        Step::Undo(args) => return back(args, context).await,
        Step::Status(service) => (service, None),
        Step::Pause(service) => (service, Some(RolloutStep::Pause)),
        Step::Resume(service) => (service, Some(RolloutStep::Resume)),
        Step::Promote {
            service, to: None, ..
        } => (service, Some(RolloutStep::Promote)),
        Step::Promote {
            service,
            to: Some(to),
            ..
        } => {
            group = to;
            (service, Some(RolloutStep::Widen))
        }
        Step::Abort { service, risks } => {
            accepted = risks;
            (service, Some(RolloutStep::Rollback))
        }
    };
    let keys = match service.service.contains(INSTANCE_MARK) {
        true => {
            context
                .with_projects(std::slice::from_ref(&service.service), Jobs::All)
                .await?
        }
        false => vec![service.service.clone()],
    };
    let keys = context.services(&keys).await?;
    if step == Some(RolloutStep::Rollback) && keys.len() > 1 {
        return Err(Failure::usage(format!(
            "name the service to roll back, such as {}",
            keys[0]
        )));
    }
    let mut exit = Exit::Ok;
    for key in keys {
        let is_undone = |status: RolloutStatus| status.rollback && status.groups.is_empty();
        // A second rollback would bring the aborted version to all replicas.
        if step == Some(RolloutStep::Rollback) && is_undone(context.client.rollout(&key).await?) {
            context
                .out
                .note("The update has been rolled back already.")?;
        } else if let Some(step) = step {
            let request = RolloutRequest {
                step,
                to: group.to_owned(),
                accept: accepted.list(),
                aborts: step == RolloutStep::Rollback,
            };
            steer(&key, &request, context).await?;
        }
        let mut status = context.client.rollout(&key).await?;
        if let Step::Promote { wait, .. } = &args.step
            && !wait.detach
            && exit == Exit::Ok
        {
            let target = Target::new(key.clone()).of_revision(status.revision);
            exit = progress::wait_with(Own::Result, &[target], wait, context).await?;
            status = context.client.rollout(&key).await?;
        }
        print(&key, &status, context)?;
    }
    Ok(exit)
}

fn print(key: &ServiceKey, status: &RolloutStatus, context: &mut Context) -> Result<(), Failure> {
    if context.json {
        return Ok(context.out.json(status)?);
    }
    for line in lines(&context.display(key), status) {
        context.out.line(line)?;
    }
    Ok(())
}

async fn steer(
    key: &ServiceKey,
    request: &RolloutRequest,
    context: &mut Context,
) -> Result<(), Failure> {
    let accepted = Accepted::new(false, request.accept.clone());
    let report = sharing::send(accepted, context, async |client, accepted| {
        let request = RolloutRequest {
            accept: accepted.risks,
            ..request.clone()
        };
        client.steer_as(key, &request).await
    });
    for note in report.await?.notes {
        context.out.note(note)?;
    }
    Ok(())
}

fn lines(name: &str, status: &RolloutStatus) -> Vec<String> {
    let state = match (
        status.paused,
        status.canary,
        status.outdated + status.pending,
    ) {
        _ if status.held => "held".to_owned(),
        (true, ..) => "paused".to_owned(),
        _ if !status.groups.is_empty() => format!("a canary on {}", status.groups.join(" or ")),
        (false, None, 0) if status.wanted == 0 && status.away > 0 => {
            "waits for its nodes".to_owned()
        }
        (false, Some(slots), _) => format!("a canary of {slots}"),
        (false, None, 0) if status.failed == 0 => "complete".to_owned(),
        (false, None, _) if is_over(status) => "complete, except at the sites below".to_owned(),
        (false, None, _) if status.rollback => "rolling back".to_owned(),
        (false, None, _) => "under way".to_owned(),
    };
    let unit = if status.sites.is_empty() {
        "slots"
    } else {
        "sites"
    };
    let mut lines = vec![
        format!("{name}: {state}"),
        format!(
            "  {} of {} {unit} proven, {} on trial, {} failed, {} to go",
            status.proven, status.wanted, status.pending, status.failed, status.outdated
        ),
        format!("  revision {}", show::short(&status.revision)),
    ];
    for group in &status.sites {
        let revisions = Vec::from_iter(
            group
                .revisions
                .iter()
                .map(|revision| format!(" at {}", show::short(revision))),
        )
        .join(" and");
        let (some, more) = group.sites.split_at(group.sites.len().min(5));
        lines.push(format!(
            "  {} {}{revisions}: {}{}",
            group.sites.len(),
            group.stage,
            some.join(", "),
            if more.is_empty() { "" } else { ", …" }
        ));
    }
    if status.away > 0 && status.sites.is_empty() {
        lines.push(format!("  {} updated, {} away", status.proven, status.away));
    }
    if let Some(previous) = &status.previous {
        lines.push(format!("  replaces {}", show::short(previous)));
    }
    if let Some(reason) = &status.reason {
        let link = if Phrase::Asked.is_in(reason) {
            "asked for"
        } else {
            "because"
        };
        lines.push(format!("  {link} {reason}"));
    }
    lines
}

/// Whether only sites remain that do not take the update by themselves.
fn is_over(status: &RolloutStatus) -> bool {
    let is_final = |stage: &str| matches!(stage, "updated" | "away" | "held" | "went back");
    !status.sites.is_empty() && status.sites.iter().all(|group| is_final(&group.stage))
}

fn is_unknown(error: &ClientError) -> bool {
    matches!(error, ClientError::Answered(body) if body.code == ErrorCode::NoSuchService)
}

/// Brings back a removed object of that name; if there is none, fails with `nothing`.
async fn bring_back(
    args: &RollbackArgs,
    nothing: Option<Failure>,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let request = UndoRequest {
        name: match args.at {
            Some(_) => super::volume::history::volume(&args.service, context)
                .await?
                .to_string(),
            None => args.service.clone(),
        },
        copy: args.at.clone(),
        accept: args.risks.list(),
        namespace: context.namespace.clone(),
    };
    let undone = match context.client.undo(&request).await {
        Err(error) if is_unknown(&error) => return Err(nothing.unwrap_or(error.into())),
        undone => undone?,
    };
    let is_text = !context.json;
    for volume in undone.volumes.iter().filter(|_| is_text) {
        let text = format!("volume {volume} has its data again");
        context.line_of_data(text).await?;
    }
    for note in undone.notes.iter().filter(|_| is_text) {
        context.note_of_data(note).await?;
    }
    for item in undone.items.iter().filter(|_| is_text) {
        context.out.line(format!("{item} is back"))?;
    }
    if undone.services.is_empty() {
        if context.json {
            context.out.json(&undone)?;
        }
        return Ok(Exit::Ok);
    }
    let targets: Vec<Target> = undone.services.into_iter().map(Target::new).collect();
    progress::wait(&targets, &args.wait, context).await
}

/// A project is often named after its main service, and a copy of the project has that service too.
async fn check_no_removed_namesake(
    text: &str,
    key: &ServiceKey,
    context: &Context,
) -> Result<(), Failure> {
    if text.contains('/')
        || context.namespace.is_some()
        || deploy::namespace_here().is_some_and(|here| here == key.namespace())
    {
        return Ok(());
    }
    let known = context.client.projects().await.unwrap_or_default().projects;
    let Some(removed) = known.iter().find(|one| {
        one.removed_at.is_some()
            && one.project.name.eq_ignore_ascii_case(text)
            && one.project.namespace != key.namespace()
    }) else {
        return Ok(());
    };
    // Without such a service, the name means the project.
    if context.client.rollout(key).await.is_err() {
        return Ok(());
    }
    let message = format!("'{text}' is a removed project, and also the service {key}");
    let hint = format!(
        "`dunlin -n {} rollback {text}` brings back the project, and `dunlin rollback {key}` rolls the service back",
        removed.project.namespace
    );
    Err(ClientError::Answered(ErrorBody::new(ErrorCode::Ambiguous, message).with_hint(hint)).into())
}

pub async fn back(args: &RollbackArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.at.is_some() {
        return bring_back(args, None, context).await;
    }
    let key = match context.service(&args.service).await {
        // The name may be that of a volume, or of something that was removed.
        Err(nothing) if args.to.is_none() => {
            let is_volume =
                args.service.contains('/') && context.exact_volume(&args.service).is_ok();
            return bring_back(args, (!is_volume).then_some(nothing), context).await;
        }
        found => found?,
    };
    let Some(to) = &args.to else {
        check_no_removed_namesake(&args.service, &key, context).await?;
        let request = RolloutRequest {
            step: RolloutStep::Rollback,
            to: String::new(),
            accept: args.risks.list(),
            aborts: false,
        };
        match steer(&key, &request, context).await {
            // A plain name that matches no service means `default`, which the caller may not be allowed.
            Err(Failure::Client(error))
                if is_unknown(&error)
                    || (error.exit() == Exit::Forbidden && !args.service.contains('/')) =>
            {
                return bring_back(args, Some(error.into()), context).await;
            }
            steered => steered?,
        };
        let status = context.client.rollout(&key).await?;
        // An update that some sites had not proven is skipped, so the target may be older than the user expects.
        if !status.sites.is_empty() && !context.json {
            let image = context.client.inspect(&key).await?.spec.image.clone();
            let revision = show::short(&status.revision);
            context
                .out
                .note(format!("all sites return to revision {revision} {image}").trim_end())?;
        }
        let target = Target::new(key).of_revision(status.revision).of_rollback();
        return progress::wait(&[target], &args.wait, context).await;
    };
    let list = context.client.revisions(&key.template()).await?.revisions;
    let entry = diff::find(&list, to)?;
    let change = ServiceChange::Revision(entry.revision.clone());
    deploy::update(
        vec![key],
        change,
        Accepted::new(false, args.risks.list()),
        &args.wait,
        context,
    )
    .await
}
