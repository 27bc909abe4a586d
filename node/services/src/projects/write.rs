//! Writes a decided deploy, as a single change unless it is too large.

use dunlin_api::{
    AnswerChoice, DeployedItem, DeployedProject, DeployedService, ErrorCode, PlannedChange,
};
use dunlin_base::handle::{Assumed, Unanswered};
use dunlin_base::{Caller, Failure};
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, ServiceKey};

use super::decide::Decided;
use super::handing::{Pause, remove_orphans};
use crate::{Services, plan, scaling, services};

/// Maximum services, secrets and configs in one change. This many fit unless they are very large.
const MAX_PART: usize = 100;

pub(super) enum NotWritten {
    /// This service has changed since the deploy was decided; nothing was written.
    Outdated(ServiceKey),
    Failed(Failure),
}

impl From<Failure> for NotWritten {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Unanswered> for NotWritten {
    fn from(error: Unanswered) -> Self {
        match error {
            Unanswered::Outdated(service) => Self::Outdated(service),
            other => Self::Failed(other.into()),
        }
    }
}

/// Returns the deploy's plan without writing anything.
pub(super) async fn plan(
    context: &Services,
    caller: &Caller,
    decided: Decided,
) -> Result<DeployedProject, NotWritten> {
    let units = units(&decided, caller)?;
    let plan = plan::plan_of(context, caller, units.concat()).await?;
    let stops = |service: &ServiceKey| {
        let mut services = decided.deployment.request.services.iter();
        services.any(|one| one.service == *service && one.stopped)
    };
    let services = plan.services.iter();
    let services = services.filter(|planned| !stops(&planned.service));
    let services = services.map(|planned| DeployedService {
        service: planned.service.clone(),
        revision: planned.revision.clone(),
    });
    let mut changes = plan.services.iter().map(|planned| planned.change);
    let is_changed = changes.any(|change| change != PlannedChange::Unchanged);
    let services = services.collect();
    let mut answer = answer(decided, services);
    answer.changed |= is_changed;
    answer.plan = Some(plan);
    Ok(answer)
}

/// Writes the deploy, or nothing if it is refused.
pub(super) async fn write(
    context: &Services,
    caller: &Caller,
    decided: Decided,
    removes: bool,
) -> Result<DeployedProject, NotWritten> {
    let units = units(&decided, caller)?;
    let deployment = &decided.deployment;
    if !deployment.request.share_data {
        let checked = scaling::keep_apart(context, &units.concat()).await;
        checked.map_err(offer_sharing)?;
    }
    // Validate first, so that a refused deploy does not stop a running service.
    plan::plan_of(context, caller, units.concat()).await?;
    let pause = Pause::begin(context, caller, deployment).await?;
    let handed_on = pause.hand_on(&deployment.copies).await;
    let written = match handed_on {
        // Stopping a service does not change its revision, so `decided_on` still holds.
        Ok(()) => propose(context, caller, units, Assumed::by(&deployment.request)).await,
        Err(failure) => Err(failure.into()),
    };
    let changed = match written {
        Ok(changed) => changed,
        Err(error) => {
            pause.end().await?;
            return Err(error);
        }
    };
    let services = deployment.request.services.iter();
    let services = services.filter(|service| !service.stopped);
    let keys: Vec<ServiceKey> = services.map(|service| service.service.clone()).collect();
    let services = services::after_deploy(context, caller.clone(), keys).await?;
    sweep(context, caller, &deployment.outdated).await;
    if let Some(files) = decided.files.clone() {
        // The deploy has succeeded even if its files cannot be stored.
        let kept = context.engine.propose(caller, vec![files]);
        if let Err(error) = kept.await {
            tracing::warn!(%error, "the files of a project are not kept");
        }
    }
    let removes_orphans = removes && !deployment.orphans.is_empty();
    if removes_orphans {
        remove_orphans(context, caller, &deployment.orphans, &services).await?;
    }
    let mut answer = answer(decided, services);
    answer.changed |= changed;
    answer.removes_orphans = removes_orphans;
    Ok(answer)
}

/// Adds the choice that the command line offers as a question.
fn offer_sharing(mut failure: Failure) -> Failure {
    if failure.0.code == ErrorCode::SharedData {
        failure.0.choices.push(AnswerChoice {
            parameter: "yes".to_owned(),
            value: "true".to_owned(),
            meaning: "lets the replicas write to the same volume".to_owned(),
        });
    }
    failure
}

fn answer(decided: Decided, services: Vec<DeployedService>) -> DeployedProject {
    let Decided {
        deployment,
        is_changed,
        ..
    } = decided;
    let items = is_changed.into_iter();
    let items = items.map(|((kind, name), changed)| DeployedItem {
        kind,
        name,
        changed,
    });
    let items: Vec<DeployedItem> = items.collect();
    DeployedProject {
        project: deployment.project.name,
        namespace: deployment.project.namespace,
        changed: items.iter().any(|item| item.changed),
        services,
        items,
        orphans: deployment.orphans,
        removes_orphans: false,
        notes: deployment.notes,
        plan: None,
    }
}

/// The commands for each secret, config and service, in their order; fails if the caller lacks the rights.
fn units(decided: &Decided, caller: &Caller) -> Result<Vec<Vec<Command>>, Failure> {
    let services = &decided.deployment.request.services;
    let namespaces = services.iter().map(|service| service.service.namespace());
    let items = decided.items.iter().map(|(_, item, _)| item.namespace());
    for namespace in namespaces.chain(items) {
        caller.may_write(namespace)?;
    }
    let put = |(kind, item, new): &(ItemKind, ItemKey, NewItem)| {
        let (kind, item, new) = (*kind, item.clone(), new.clone());
        vec![Command::PutItem { kind, item, new }]
    };
    let items = decided.items.iter().map(put);
    let services = services.iter().cloned();
    let services = services.map(|service| services::commands_of(service).collect());
    Ok(items.chain(services).collect())
}

/// Proposes all units, split into several changes if one would be too large.
async fn propose(
    context: &Services,
    caller: &Caller,
    units: Vec<Vec<Command>>,
    decided_on: Assumed,
) -> Result<bool, NotWritten> {
    let all = units.len();
    // A stack: the last element is proposed next.
    let mut left: Vec<&[Vec<Command>]> = units.chunks(MAX_PART).rev().collect();
    let (mut changed, mut done) = (false, 0);
    while let Some(part) = left.pop() {
        // Only the first part is conditional. Once it is written, the rest must follow.
        let basis = match done {
            0 => decided_on.clone(),
            _ => Assumed::default(),
        };
        let proposed = context.engine.propose_on(caller, part.concat(), basis);
        match proposed.await.map_err(NotWritten::from) {
            Ok(now) => {
                changed |= now;
                done += part.len();
            }
            Err(NotWritten::Failed(failure))
                if failure.0.code == ErrorCode::TooLarge && part.len() > 1 =>
            {
                let (first, second) = part.split_at(part.len() / 2);
                left.extend([second, first]);
            }
            Err(NotWritten::Failed(mut failure)) if done > 0 => {
                let text =
                    format!("; {done} of {all} parts of the deploy are there, the others not");
                failure.0.message.push_str(&text);
                return Err(failure.into());
            }
            Err(error) => return Err(error),
        }
    }
    Ok(changed)
}

/// Removes unused configs. If a rollback has started to use one again in the meantime, its removal is refused.
async fn sweep(context: &Services, caller: &Caller, outdated: &[ItemKey]) {
    for item in outdated {
        let command = Command::RemoveItem {
            kind: ItemKind::Config,
            item: item.clone(),
        };
        if caller.may_write(item.namespace()).is_ok()
            && let Err(error) = context.engine.propose(caller, vec![command]).await
        {
            tracing::debug!(%item, %error, "an earlier content of a file stays");
        }
    }
}
