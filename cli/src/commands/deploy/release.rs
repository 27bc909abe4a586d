//! Follows a failed deploy on its way back, and says what has become of each service.

use std::time::Duration;

use dunlin_api::{DeployRequest, DeployedProject, Exit, RolloutStatus};
use dunlin_state::model::ProjectKey;
use tokio::time::{Instant, sleep};

use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Own, Target, WaitArgs, printable};

/// How long the cluster may take to act on a failure that the wait has already seen.
const DECISION_WITHIN: Duration = Duration::from_secs(5);

const ASK_EVERY: Duration = Duration::from_millis(200);

/// The services of a deploy after its failure. Those that another command has changed since are left out.
#[derive(Default)]
struct Aftermath {
    returned: Vec<RolloutStatus>,
    /// Those that the deploy has changed or added, and that still have that revision.
    kept: Vec<RolloutStatus>,
}

impl Aftermath {
    async fn read(project: &DeployedProject, request: &DeployRequest, context: &Context) -> Self {
        let mut found = Self::default();
        for deployed in &project.services {
            // The deploy has failed anyway, and the wait has said why.
            let Ok(status) = context.client.rollout(&deployed.service).await else {
                continue;
            };
            let before = request.decided_on.get(&deployed.service);
            let is_changed = before.and_then(Option::as_ref) != Some(&deployed.revision);
            if status.revision == deployed.revision {
                found
                    .kept
                    .extend((is_changed || status.paused).then_some(status));
            } else if status.rollback && status.previous.as_ref() == Some(&deployed.revision) {
                found.returned.push(status);
            }
        }
        found
    }

    fn is_undecided(&self) -> bool {
        let is_open = |one: &RolloutStatus| one.failed > 0 && one.previous.is_some() && !one.paused;
        self.returned.is_empty() && self.kept.iter().any(is_open)
    }
}

pub(super) async fn report(
    project: &DeployedProject,
    request: &DeployRequest,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<(), Failure> {
    // A first deploy has nothing to go back to.
    if request.decided_on.values().all(Option::is_none) {
        return Ok(());
    }
    let started = Instant::now();
    let mut found = Aftermath::read(project, request, context).await;
    while found.is_undecided() && started.elapsed() < DECISION_WITHIN {
        sleep(ASK_EVERY).await;
        found = Aftermath::read(project, request, context).await;
    }
    if found.returned.is_empty() {
        return report_halt(&found.kept, project, context).await;
    }
    let targets = found.returned.iter().map(|status| {
        let target = Target::new(status.service.clone());
        target.of_revision(status.revision.clone()).of_rollback()
    });
    let targets: Vec<Target> = targets.collect();
    let waited = progress::wait_with(Own::Result, &targets, wait, context).await?;
    let state = if waited == Exit::Ok {
        "rolled back"
    } else {
        "rolled back, but not ready"
    };
    let returned = names(&found.returned, context);
    context.out.note(format!("{state}: {returned}"))?;
    for status in &found.kept {
        let name = context.display(&status.service);
        let why = status.stays.as_deref();
        let why = printable(why.unwrap_or("it has not gone back with the others"));
        context
            .out
            .note(format!("{name} keeps the new version: {why}"))?;
    }
    let back = way_back(project, context).await;
    Ok(context.out.note(format!(
        "fix and deploy again; {back} returns the whole project to the earlier version"
    ))?)
}

/// Reports a failure after which nothing has gone back.
async fn report_halt(
    kept: &[RolloutStatus],
    project: &DeployedProject,
    context: &mut Context,
) -> Result<(), Failure> {
    for status in kept.iter().filter(|one| one.paused && one.failed > 0) {
        if let Some(why) = &status.stays {
            let name = context.display(&status.service);
            context
                .out
                .note(format!("{name} is not rolled back: {}", printable(why)))?;
        }
    }
    if kept.is_empty() {
        return Ok(());
    }
    let changed = names(kept, context);
    let back = way_back(project, context).await;
    Ok(context.out.note(format!(
        "the deploy stays in force for {changed}; {back} undoes it"
    ))?)
}

fn names(services: &[RolloutStatus], context: &Context) -> String {
    let names = services.iter().map(|one| context.display(&one.service));
    names.collect::<Vec<_>>().join(", ")
}

pub(super) fn key_of(project: &DeployedProject) -> ProjectKey {
    ProjectKey {
        namespace: project.namespace.clone(),
        name: project.project.clone(),
    }
}

async fn way_back(project: &DeployedProject, context: &Context) -> String {
    progress::project_way_back(&key_of(project), context).await
}
