//! Waits for the services of a written deploy, and says how it went.

use dunlin_api::{Decision, DeployRequest, DeployedProject, Exit, HaltedHook};
use dunlin_state::model::{ItemKind, ServiceKey};

use super::{DeployArgs, release, targets};
use crate::commands::{end, status, volume};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Own, WaitArgs};

/// Waits until the services are ready.
pub(in crate::commands) async fn wait(
    project: &DeployedProject,
    request: &DeployRequest,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let targets = targets(project.services.iter().cloned()).into_iter();
    let whole = request.project.as_ref().map(|_| release::key_of(project));
    let targets = targets.map(|one| one.new_unless_in(request).of_project(whole.clone()));
    let targets: Vec<_> = targets.collect();
    progress::wait_with(Own::Verdicts, &targets, wait, context).await
}

pub(super) async fn deployed(
    project: &DeployedProject,
    request: &DeployRequest,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let exit = wait(project, request, &args.wait, context).await;
    if project.services.is_empty() && !context.json {
        stored(project, context)?;
    }
    // After a failure, a renamed service stays and starts again.
    let is_renamed = request.services.iter().any(|one| one.stopped);
    let is_ok = matches!(exit, Ok(Exit::Ok));
    let removed = if !is_ok && (is_renamed || has_orphans(project, context).await) {
        Exit::Ok
    } else {
        orphans(project, &args.wait, context).await?
    };
    if matches!(exit, Ok(Exit::Failed)) {
        new_secrets(project, context)?;
    }
    let waited = (!args.wait.detach).then_some(exit?);
    let exit = status::report(request, waited, context).await?;
    if exit == Exit::Failed && request.project.is_some() {
        release::report(project, request, &args.wait, context).await?;
    }
    if exit != Exit::Ok {
        return Ok(exit);
    }
    if !args.wait.detach {
        volume::standby::report(request, args.wait.timeout(), context).await?;
        status::report_data_risks(request, context).await?;
    }
    Ok(removed)
}

pub(super) async fn halted(
    halted: &HaltedHook,
    decision: &Decision,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let (name, mut hooks) = (context.display(&halted.hook), decision.request.clone());
    context
        .out
        .note(format!("{name}: {}", progress::printable(&halted.why)))?;
    hooks
        .services
        .retain(|one| decision.hooks.contains(&one.service));
    let exit = if halted.is_late {
        Exit::TimedOut
    } else {
        Exit::Failed
    };
    status::report(&hooks, Some(exit), context).await?;
    let names = Vec::from_iter(decision.hooks.iter().map(ServiceKey::name)).join(", ");
    let text = format!(
        "only the hook {names} is deployed, and nothing else was changed; deploy again to go on"
    );
    match context.json {
        true if exit == Exit::Failed => Err(Failure::Ended(text)),
        _ => Ok(context.out.note(text).map(|()| exit)?),
    }
}

/// An orphan stays for as long as it serves the routes of a successor that does not work.
async fn has_orphans(project: &DeployedProject, context: &Context) -> bool {
    let query = dunlin_api::ServiceQuery::within(Some(project.namespace.clone()));
    let known = context.client.services(&query).await.unwrap_or_default();
    known
        .iter()
        .any(|one| project.orphans.contains(&one.service))
}

async fn orphans(
    project: &DeployedProject,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if !project.removes_orphans {
        return Ok(Exit::Ok);
    }
    let names = Vec::from_iter(project.orphans.iter().map(ServiceKey::name)).join(", ");
    context.out.note(format!(
        "removed, since the file does not name them: {names}"
    ))?;
    match wait.detach {
        true => Ok(Exit::Ok),
        false => end::report(
            &end::listed(&project.orphans, &context.client).await?,
            context,
        ),
    }
}

/// The result of a deploy without services.
fn stored(project: &DeployedProject, context: &mut Context) -> Result<(), Failure> {
    if project.items.is_empty() {
        context
            .out
            .line(format!("project {} is up to date", project.project))?;
    }
    for item in &project.items {
        context
            .out
            .line(format!("{} {} is up to date", item.kind, item.name))?;
    }
    Ok(())
}

/// Names the secrets that a failed deploy has changed, since the rollback of a service leaves them as they are.
fn new_secrets(project: &DeployedProject, context: &mut Context) -> Result<(), Failure> {
    let changed = project
        .items
        .iter()
        .filter(|item| item.kind == ItemKind::Secret && item.changed && !item.is_new);
    for secret in changed {
        let secret = &secret.name;
        context.out.note(format!(
            "warning: secret {secret} has its new value, also for replicas that are rolled back"
        ))?;
    }
    Ok(())
}
