//! `dunlin rollout`

use clap::{Args, Subcommand};
use dunlin_api::{Exit, RolloutRequest, RolloutStatus, RolloutStep};

use dunlin_state::model::{INSTANCE_MARK, Phrase, ServiceKey};

use super::sharing::{self, AcceptArgs, Accepted};
use super::{rollback, show};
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
    Undo(rollback::RollbackArgs),
}

/// The service of a rollout.
#[derive(Debug, Args)]
pub struct Service {
    /// The service, or all services at one site: shop--at-berlin
    pub service: String,
}

pub async fn run(args: &RolloutArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (mut accepted, mut group) = (&AcceptArgs::default(), "");
    let (service, step) = match &args.step {
        Step::Restart(args) => return super::restart::run(args, context).await,
        Step::Undo(args) => return rollback::run(args, context).await,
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
